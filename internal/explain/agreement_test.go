package explain

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// faults has the statuses from which TestViewsAgreeUnderSeveralFaults chooses. The first of each kind is healthy.
// NODE and APP stand for a random node and app. PRIVATE is text from a workload or a node.
var faults = map[string][]string{
	"server": {`"role":"leader"`, `"role":"dead"`, `"role":"voter","clock_skew":true`, `"store_used":9`},
	"node": {
		`"health":{"verdict":"ready"}`,
		`"health":{"verdict":"dead","message":"PRIVATE"}`,
		`"health":{"verdict":"left"}`,
		`"health":{"verdict":"partitioned","reason":"mass_failure"}`,
		`"health":{"verdict":"agent_down","reason":"agent_silent"}`,
		`"health":{"verdict":"not_ready","reason":"clock_skew"}`,
		`"health":{"verdict":"not_ready","reason":"disk_full"}`,
		`"health":{"verdict":"ready"},"edge_failure":"PRIVATE","volumes":{"free":"1Mi"}`,
	},
	"volume": {
		`"phase":"bound","node":"NODE"`,
		`"phase":"lost","node":"NODE","reason":"node_dead","message":"PRIVATE"`,
		`"phase":"lost","node":"NODE","reason":"data_missing","message":"PRIVATE"`,
		`"phase":"bound","node":"NODE","reason":"restoring"`,
		`"phase":"bound","node":"NODE","reason":"volume_full","data":{"space_percent":97}`,
		`"phase":"pending","reason":"not_mounted"`,
	},
	"app": {
		`"ready":2`,
		`"ready":1,"message":"PRIVATE"`,
		`"ready":0`,
		`"ready":1,"rollout":{"phase":"in_progress"}`,
		`"ready":2,"rollout":{"phase":"in_progress","held_since":"2026-03-02T11:00:00Z"}`,
		`"ready":2,"rollout":{"phase":"paused","cause":{"reason":"crash_loop","message":"PRIVATE"}}`,
		`"ready":2,"history":[{"phase":"rolled_back","ended_at":"2026-03-02T11:59:00Z","cause":{"reason":"exited"}}]`,
		`"ready":2,"cannot_heal":{"reason":"quota","message":"PRIVATE"}`,
		`"ready":2,"metric_problem":{"message":"PRIVATE","since":"2026-03-01T00:00:00Z"}`,
		`"ready":1,"reason":"quota","refused":{"reason":"quota","message":"PRIVATE"}`,
		`"ready":1,"failures":2,"failed_at":"2026-03-02T11:59:00Z"`,
		`"pause":{"since":"2026-03-01T00:00:00Z"}`,
	},
	"pod": {
		`"phase":"running","ready":true`,
		`"phase":"starting","reason":"pulling"`,
		`"phase":"running","fatal":{"reason":"crash_loop","message":"PRIVATE","log":["PRIVATE"]}`,
		`"phase":"running","containers":{"main":{"state":"waiting","last":{"code":1}}}`,
		`"phase":"running","reason":"unhealthy","ready_at":"2026-03-02T11:00:00Z","failing":{"since":"2026-03-02T11:50:00Z"}`,
		`"phase":"running","ready":true,"containers":{"main":{"state":"running","last":{"at":"2026-03-02T11:59:00Z"}}}`,
		`"phase":"running","ready":true,"facts":{"closed_ports":[80],"listeners":["0.0.0.0:81"]}`,
		`"phase":"running","ready":true,"facts":{"limits":[{"resource":"cpu"}]}`,
		`"phase":"running","ready":true,"facts":{"connections":[{"failure":"refused","name":"PRIVATE"}]}`,
	},
	"job": {
		`"runs":[{"name":"r","phase":"succeeded"}]`,
		`"reason":"run_in_progress","runs":[{"name":"r","phase":"running"}]`,
		`"reason":"run_failed","runs":[{"name":"r","phase":"failed","cause":{"reason":"exited","message":"PRIVATE"}}]`,
		`"reason":"suspend","runs":[{"name":"r","phase":"failed","cause":{"reason":"exited","message":"PRIVATE"}}]`,
		`"reason":"paused"`,
	},
	"service": {
		`"endpoints":2`, `"reason":"pods_not_ready"`, `"reason":"paused"`, `"reason":"no_replicas"`,
		`"reason":"app_missing"`,
	},
	"route": {
		``,
		`"failure":{"since":"2026-03-02T11:00:00Z","app":"APP","message":"PRIVATE"}`,
		`"failure":{"since":"2026-03-02T11:00:00Z","app":"APP","reason":"no_ready_pods"}`,
		`"issuance":{"reason":"host_unresolved","message":"PRIVATE"}`,
		`"issuance":{"reason":"issuing"}`,
		`"certificate":{"issuer":"secret","not_after":"2026-03-01T00:00:00Z"}`,
	},
}

// newFaultyCluster returns three machines and three products, in which about a third of the objects have a fault.
func newFaultyCluster(t *testing.T, random *rand.Rand) (objects []api.Any) {
	t.Helper()

	add := func(kind, name, fields string) {
		status := faults[kind][0]
		if random.IntN(3) == 0 {
			status = faults[kind][random.IntN(len(faults[kind]))]
		}

		names := strings.NewReplacer("NODE", fmt.Sprint("w", random.IntN(3)), "APP", fmt.Sprint("a", random.IntN(3)))
		objects = append(
			objects,
			parseProblemObject(t, names.Replace(kind+" "+name+" "+fields+`"status":{`+status+`}`)),
		)
	}

	for i := range 3 {
		name := fmt.Sprint("a", i)
		mounts := `"mounts":{"/data":{"volume":"` + name + `"}}`
		service := `{"app":"` + name + `","ports":{"http":{"port":80}}},`

		add("server", fmt.Sprint("s", i), "")
		add("node", fmt.Sprint("w", i), "")
		add("volume", name, "")
		add("app", name, `"effective":{"replicas":2},`)
		add("pod", name+"-1", `"spec":{"app":"`+name+`","node":"NODE",`+mounts+`},`)
		add("pod", name+"-2", `"spec":{"app":"`+name+`","node":"NODE"},`)
		add("job", name, "")
		add("pod", name+"-r", `"spec":{"job":"`+name+`","run":"r","node":"NODE"},`)
		add("service", name, `"spec":`+service+`"effective":`+service)
		add("route", name, `"effective":{"service":"`+name+`","paths":{"/b":{"path":"/b","service":"APP"}}},`)
	}

	return objects
}

func TestViewsAgreeUnderSeveralFaults(t *testing.T) {
	for seed := range uint64(500) {
		checkViewsAgree(t, newFaultyCluster(t, rand.New(rand.NewPCG(seed, 0))))

		if t.Failed() {
			t.Fatalf("with the seed %d", seed)
		}
	}
}

// checkViewsAgree compares what why and status say about each object, and its state in get and the console.
func checkViewsAgree(t *testing.T, objects []api.Any) {
	t.Helper()

	cluster := newCluster(problemTime, objects...)
	report := cluster.Report()
	problems := checkCovers(t, report)

	states := map[api.Ref]api.ObjectState{}
	for _, s := range report.States {
		states[s.Object] = s
	}

	for _, o := range objects {
		ref := o.Ref()
		state, isListed := states[ref]
		isOwn := func(p api.Finding) bool { return p.Object == ref }

		if hasProblem := slices.ContainsFunc(report.Problems, isOwn); hasProblem != (state.State == api.StateFailing) {
			t.Errorf("%s has the state %q, and a problem: %t", ref, state.State, hasProblem)
		}

		if !IsSupported(ref.Kind) || ref.Kind == api.Pods.Name {
			continue
		}

		x := cluster.Explain(o, newInquiry())
		if (x.State != api.StateHealthy || isListed) && (x.State != state.State || x.Activity != state.Activity) {
			t.Errorf(
				"%s: why says %s (%s), and get says %s (%s)",
				ref,
				x.State,
				x.Activity,
				state.State,
				state.Activity,
			)
		}

		checkCauses(t, x, problems)
	}
}

// checkCovers requires that an administrator and a team each get every problem that they may read, or one that covers
// it. It returns the problems by ID.
func checkCovers(t *testing.T, report Report) map[api.FindingID]api.Finding {
	t.Helper()

	problems := map[api.FindingID]api.Finding{}

	for _, p := range report.Problems {
		if _, exists := problems[p.ID()]; exists || strings.Contains(p.Message, "PRIVATE") {
			t.Errorf("got %+v, want it once, and without text of a workload in its message", p)
		}

		problems[p.ID()] = p
	}

	for reader, isShown := range map[string]func(api.Ref) bool{
		"an administrator": func(api.Ref) bool { return true },
		"a team":           func(ref api.Ref) bool { return ref.Namespace != "" },
	} {
		listed := map[api.FindingID]bool{}
		for _, p := range report.SelectProblems(isShown) {
			listed[p.ID()] = true
		}

		for _, p := range report.Problems {
			// Covers form no circle, so a chain is no longer than the list.
			cover := p
			for range report.Problems {
				if !listed[cover.ID()] {
					cover = problems[cover.CoveredBy]
				}
			}

			if isShown(p.Object) && !listed[cover.ID()] {
				t.Errorf("%s gets neither %v nor its cover %v", reader, p.ID(), p.CoveredBy)
			}
		}
	}

	return problems
}

// checkCauses requires that an explanation has the problems of its object, and no other failure.
func checkCauses(t *testing.T, x api.Explanation, problems map[api.FindingID]api.Finding) {
	t.Helper()

	covers := map[api.FindingID]bool{}

	for _, c := range x.Causes {
		covers[c.CoveredBy] = true

		if _, exists := problems[c.CoveredBy]; !exists && (c.CoveredBy.Reason != "" || c.Severity == api.StateFailing) {
			t.Errorf("%s has the cause %+v, whose cover is no problem", x.Object, c)
		}

		for _, action := range c.Actions {
			if !strings.Contains(c.Fix, action.String()) {
				t.Errorf("%s has the fix %q, want the command %q in it", x.Object, c.Fix, action)
			}
		}
	}

	for id := range problems {
		if id.Object == x.Object && !covers[id] && len(x.Causes) < maxCauses {
			t.Errorf("status has %v, but why has only %+v", id, x.Causes)
		}
	}
}
