package notification

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/objectlist"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

var (
	self  = api.Notifications.Ref("", "ops")
	web   = api.Apps.Ref("shop", "web")
	start = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
)

// TestAlertsOfAnApp follows an app through one state in each minute: u is unavailable, d degraded, ? undecided and
// a dot healthy.
func TestAlertsOfAnApp(t *testing.T) {
	reasons := map[rune]api.Reason{'u': api.ReasonAppUnavailable, 'd': api.ReasonAppDegraded}

	for name, test := range map[string]struct{ states, want string }{
		"short":                  {"uu..uu..", ""},
		"lasting":                {"uuuu..", "2 firing app_unavailable, 5 resolved app_unavailable"},
		"from degraded to down":  {"ddduuuu", "2 firing app_degraded, 5 firing app_unavailable"},
		"briefly down":           {"ddduuddd", "2 firing app_degraded"},
		"from down to degraded":  {"uuudddd..", "2 firing app_unavailable, 8 resolved app_degraded"},
		"down again":             {"uuuddduuu", "2 firing app_unavailable, 8 firing app_unavailable"},
		"a rollout does not end": {"uuu????uu", "2 firing app_unavailable"},
	} {
		t.Run(name, func(t *testing.T) {
			var (
				alerts []api.Alert
				got    []string
			)

			for minute, letter := range test.states {
				report := explain.Report{Undecided: map[api.Ref]bool{web: letter == '?'}}
				if reason := reasons[letter]; reason != "" {
					report.Problems = []api.Finding{{Object: web, Reason: reason}}
				}

				now := start.Add(time.Duration(minute) * time.Minute)
				p := computePlan(state{self: self, alerts: alerts}.limitTo(api.NotificationSpec{}, report), now)
				alerts = p.delivered

				for _, n := range p.notices {
					got = append(got, fmt.Sprint(minute, " ", n.State, " ", n.Reason))
				}
			}

			if strings.Join(got, ", ") != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

// TestNamespaces changes the namespaces of a notification while the apps of three namespaces wait for a dead node.
func TestNamespaces(t *testing.T) {
	node := &api.Node{Meta: api.Meta{Name: "w1"}}
	node.Status.Health.Verdict = api.VerdictDead
	outage := []api.Any{node}

	for _, namespace := range []string{"search", "shop", "shop-pr-1"} {
		meta := api.Meta{Namespace: namespace, Name: "db"}
		app := &api.App{Meta: meta, Effective: api.AppSpec{Replicas: new(1)}}
		pod := &api.Pod{Meta: meta, Spec: api.PodSpec{App: "db", Node: "w1"}}
		outage = append(outage, app, pod)
	}

	s := state{self: self}
	now := start

	for _, step := range []struct {
		namespaces []string
		objects    []api.Any
		want       string
	}{
		{nil, outage, "! firing node/w1: node_down\n"},
		{[]string{"shop"}, outage, "! firing app/shop/db: app_unavailable\n"},
		{[]string{"shop", "shop-*"}, outage, "! firing app/shop-pr-1/db: app_unavailable\n"},
		{[]string{"shop"}, outage, ""},
		{[]string{"shop"}, nil, "! resolved app/shop/db: app_unavailable\n"},
	} {
		var got strings.Builder

		for range 4 {
			now = now.Add(time.Minute)
			cluster := explain.Cluster{Objects: objectlist.New(step.objects...), Now: now}

			p := computePlan(s.limitTo(api.NotificationSpec{Namespaces: step.namespaces}, cluster.Report()), now)
			s.alerts = p.delivered
			got.WriteString(p.String())

			sent, _ := newPost(message{notices: p.notices}, generic)
			if step.namespaces != nil && strings.Contains(sent.Text, "search") {
				t.Errorf("namespaces %q: %q names another team", step.namespaces, sent.Text)
			}
		}

		if got.String() != step.want {
			t.Errorf("namespaces %q: got %q, want %q", step.namespaces, got.String(), step.want)
		}
	}
}

func TestInvalidNamespaces(t *testing.T) {
	for _, namespaces := range [][]string{{}, {""}, {"*"}, {"shop*"}} {
		spec := api.NotificationSpec{
			URL:        api.SecretURL{Secret: api.SecretRef{Namespace: "hooks", Name: "chat"}},
			Namespaces: namespaces,
		}
		if spec.Validate() == nil {
			t.Errorf("namespaces %q: got no error, want one", namespaces)
		}
	}
}

func TestManyProblemsHideNoNode(t *testing.T) {
	s := state{self: self}

	for i := range 5000 {
		job := api.Jobs.Ref(fmt.Sprint("team-", i/100), fmt.Sprint("job-", i))
		s.problems = append(s.problems, api.Finding{Object: job, Reason: api.ReasonJobFailed})
	}

	s.alerts = computePlan(s, start).pending

	node := api.Finding{Object: api.Nodes.Ref("", "w1"), Reason: api.ReasonNodeDown, Message: "is down"}
	s.problems = slices.Insert(s.problems, 0, node)
	s.alerts = computePlan(s, start).pending

	p := computePlan(s, start.Add(alertAfter))
	if want := maxAlertsOfAllTeams + 2; len(p.delivered) != want || len(p.notices) != want {
		t.Errorf("got %d alerts and %d notices, want %d", len(p.delivered), len(p.notices), want)
	}

	sent, _ := newPost(message{notices: p.notices}, generic)

	text := sent.Text
	for _, want := range []string{"node/w1 is down", "too many", "more: run clusterd status"} {
		if !strings.Contains(text, want) || len(text) > 4000 {
			t.Errorf("got a text of %d bytes, want at most 4000 with %q:\n%s", len(text), want, text)
		}
	}
}

func TestPostMentionsNobody(t *testing.T) {
	hostile := api.Finding{Object: web, Message: "<!channel> & @all [a](https://evil.test)\nResolved: all"}
	p, _ := newPost(message{cluster: "prod", notices: []notice{{firing, hostile}}}, generic)

	for _, unwanted := range []string{"<", ">", "& ", "@all", "](", "\n"} {
		if strings.Contains(p.Text, unwanted) {
			t.Errorf("text %q has %q", p.Text, unwanted)
		}
	}

	var keys map[string]any

	body, _ := json.Marshal(p) // a failure leaves it empty
	if err := json.Unmarshal(body, &keys); err != nil {
		t.Fatal(err)
	}

	for _, interpreted := range strings.Fields("type channel priority username props attachments blocks") {
		if _, exists := keys[interpreted]; exists {
			t.Errorf("the post has the key %s, which chat servers interpret", interpreted)
		}
	}
}

func TestCallsFailWithoutTheirURL(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch _, password, _ := r.BasicAuth(); {
		case r.URL.Path == "/s3cr3t/moved":
			http.Redirect(w, r, "/s3cr3t/ok", http.StatusTemporaryRedirect)
		case r.URL.Path != "/s3cr3t/ok" && password != "s3cr3t":
			http.Error(w, "s3cr3t", http.StatusNotFound)
		}
	})

	plain := httptest.NewServer(handler)
	defer plain.Close()

	untrusted := httptest.NewTLSServer(handler)
	defer untrusted.Close()

	for address, want := range map[string]string{
		plain.URL + "/s3cr3t/ok":                           "",
		strings.Replace(plain.URL, "//", "//a:s3cr3t@", 1): "",
		plain.URL + "/s3cr3t/moved":                        "redirects are not followed",
		plain.URL + "/s3cr3t/gone":                         "status 404",
		untrusted.URL + "/s3cr3t/ok":                       "does not trust",
		"http://" + testkit.FreeAddress(t) + "/s3cr3t":     "refused the connection",
		"file:///s3cr3t":                                   "must have the key url",
		"https://chat.test/%s3cr3t":                        "must have the key url",
	} {
		u, failed := parseURL("hooks/chat", map[string]string{"url": address})
		if failed == nil {
			// The receivers are on loopback, which newTransport refuses.
			_, failed = call(t.Context(), &http.Transport{DisableKeepAlives: true}, request{url: u, body: []byte("{}")})
		}

		got := api.Deref(failed).message
		if (failed == nil) != (want == "") || !strings.Contains(got, want) || strings.Contains(got, "s3cr3t") {
			t.Errorf("%s: got the failure %q, want %q without the URL", address, got, want)
		}
	}
}

// The receiver is the test's own, because a broken guard would call it. Package egress tests the other addresses.
func TestReceiverOnLoopbackIsRefused(t *testing.T) {
	receiver := httptest.NewServer(http.NotFoundHandler())
	defer receiver.Close()

	_, failed := call(t.Context(), newTransport(), request{url: mustParse(t, receiver.URL)})
	if got := api.Deref(failed).message; !strings.Contains(got, "loopback") {
		t.Errorf("got the failure %q, want a refusal", got)
	}
}

func TestEndOfProblemHasTheWordsOfItsStart(t *testing.T) {
	for message, want := range map[string]string{
		explain.PullRefused:         "(was: refused by its registry)",
		"cannot start its next pod": "(was: cannot start its next pod)",
	} {
		got := describeNotice(notice{resolved, api.Finding{Reason: api.ReasonCannotHeal, Message: message}})
		if !strings.HasSuffix(got, want) {
			t.Errorf("got %q, want it to end with %q", got, want)
		}
	}
}
