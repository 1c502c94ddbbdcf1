package pod

import (
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/probe"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// measuredRuntime has the same counters for every container.
type measuredRuntime struct {
	runtime.Runtime
	counters *runtime.LimitCounters
}

func (r measuredRuntime) OpenLimits(int) (runtime.LimitReader, error) {
	return func() (runtime.LimitCounters, error) { return *r.counters, nil }, nil
}

// lateNetwork knows of a failed lookup only once the container has exited.
type lateNetwork struct {
	Network
	name string
}

func (lateNetwork) RecordStart(string) {}

func (n lateNetwork) ReadConnectionFacts(_ string, hasExited bool) ([]api.FailedConnection, []api.LimitHit) {
	if !hasExited {
		return nil, nil
	}

	return []api.FailedConnection{{Failure: api.ConnectionUnknown, Name: n.name}}, nil
}

// wrongPort finds every pod listening on port 3000.
type wrongPort struct{ probe.Prober }

func (wrongPort) ListListeners(int) ([]netip.AddrPort, error) {
	return []netip.AddrPort{netip.MustParseAddrPort("0.0.0.0:3000")}, nil
}

func TestNamesRevealNoSecrets(t *testing.T) {
	for name, want := range map[string]string{
		"db.example.com":      "db.example.com",
		"hunter22.example":    "(secret).example",
		`ter22\@db.example`:   "(secret)@db.example",
		`app:n\@ter22\@db:80`: "(secret)@db:80",
	} {
		if got := redactName(name, []string{"postgres://app:x@db.example.com", "Hunter22"}); got != want {
			t.Errorf("got %q for %q, want %q", got, name, want)
		}
	}
}

func TestNamesRevealNoCredentialsOfURLs(t *testing.T) {
	for _, c := range []struct{ secret, name, want string }{
		{"postgres://user:pw@db.example/shop", "db.example", "db.example"},
		{"postgres://postgres:pw@postgres/shop", "postgres", "postgres"},
		{"postgres://api:pw@db/shop", "api.example", "api.example"},
		{"postgres://user:p@ss/word@db/shop", "db", "db"},
		{"postgres://Admin:pass/word@db/shop", "admin", "(secret)"},
		{"postgres://admin:pass#word@db/shop", "admin.corp.example", "(secret)"},
		{"postgres://admin:p@Ss.1#word@db/shop", "ss.1", "(secret)"},
		{"postgres://admin:p@s!s?word@db/shop", "s!s", "(secret)"},
		{"postgres://admin:p@a@ss/word@db/shop", `a\@ss`, "(secret)"},
		{"postgres://admin:p%40ss%2Fword@db/shop", "ss", "(secret)"},
		{"postgres://admin:p@süß/word@db/shop", "xn--s-qfa0g", "(secret)"},
		{"postgres://admin:p@süß/word@db/shop", `s\195\188\195\159`, "(secret)"},
		{"p@ss/word", "ss", "(secret)"},
	} {
		if got := redactName(c.name, listSpellings(c.secret)); got != c.want {
			t.Errorf("%s: got %q for %q, want %q", c.secret, got, c.name, c.want)
		}
	}
}

func TestPortsRevealNoDigitsOfPasswords(t *testing.T) {
	for secret, want := range map[string]int{
		"postgres://api:48213/word@db/shop":       0,
		"postgres://api:048213#word@api/shop":     0,
		"postgres://api:p@db:48213?word@db/shop":  0,
		"48213/word":                              0,
		"postgres://api:word@db:48213/shop":       48213,
		"postgres://api:148213/word@db:48213/one": 48213,
		"redis://cache:48213/0":                   48213,
	} {
		if got := redactPort(48213, listSpellings(secret)); got != want {
			t.Errorf("%s: got the port %d, want %d", secret, got, want)
		}
	}
}

func TestCauseHasTheFactsAtTheExit(t *testing.T) {
	counters := &runtime.LimitCounters{}
	cfg := &Config{
		Runtime:  measuredRuntime{counters: counters},
		Network:  lateNetwork{name: "hunter22@db"},
		Prober:   wrongPort{},
		Contents: fakeContents{values: content.Values{"secret/db": {"password": {Text: "hunter22"}}}},
		Log:      hclog.NewNullLogger(),
	}

	pod := api.Pod{Meta: api.Meta{UID: "u"}}
	pod.Spec.FailsFast = true

	w := newWorker(cfg, nil, pod, plan.Record{})
	w.observed.Unknown = false
	w.sampler.targets = []int{80}

	run := runtime.Status{
		ID:        plan.RunID("u", api.MainContainer, 0),
		Labels:    map[string]string{plan.LabelContainer: api.MainContainer, plan.LabelAttempt: "0"},
		State:     runtime.Running,
		StartedAt: time.Now().Add(-5 * time.Second),
	}
	w.setRun(run)
	w.sampleFacts(time.Now())

	counters.RefusedForks = 1
	run.State = runtime.Exited
	run.Exit = runtime.Exit{Code: 1, At: time.Now()}
	w.setRun(run)

	if !w.sampler.isDue {
		t.Fatal("no sample is due after the exit")
	}

	w.sampleFacts(time.Now())

	status := plan.Compute(&w.pod, w.record, w.observed, time.Now()).Record.Status
	want := api.PodFacts{
		ClosedPorts: []int{80},
		Listeners:   []string{"0.0.0.0:3000"},
		Limits:      []api.LimitHit{{Resource: api.LimitProcesses, Container: api.MainContainer}},
		Connections: []api.FailedConnection{{Failure: api.ConnectionUnknown, Name: "(secret)@db"}},
	}

	for name, got := range map[string]api.PodFacts{"status": status.Facts, "cause": api.Deref(status.Fatal).Facts} {
		if diff := cmp.Diff(want, got, cmpopts.IgnoreTypes(time.Time{})); diff != "" {
			t.Errorf("facts of the %s (-want +got):\n%s", name, diff)
		}
	}
}
