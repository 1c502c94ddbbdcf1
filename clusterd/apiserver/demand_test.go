package apiserver

import (
	"encoding/json"
	"net/http"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	sleepyApp  = `{"image":"nginx:1","scale":{"min":0,"max":1}}`
	webService = `{"spec":{"app":"web","ports":{"http":{"port":80}}}}`
)

// TestDemand checks whose requests a server adds up, and which silent nodes count as busy.
func TestDemand(t *testing.T) { bubble(t, testDemand) }

func testDemand(t *testing.T, s *Server, c *client.Client) {
	tunnels := &fakeTunnels{nodes: map[string]*http.Client{}}
	s.nodes.Tunnels = tunnels

	put(t, s, "/v1/networks/"+api.NetworkName, `{"spec":{"edge":{"nodes":{"role":"edge"}}}}`, 201)
	put(t, s, "/v1/namespaces/default/services/web", webService, 201)
	put(t, s, "/v1/nodes/inner", `{}`, 201)

	nodes := client.Of(c, api.Nodes)
	longAgo := time.Now().Add(-2 * time.Hour)

	for name, health := range map[string]api.NodeHealth{
		"honest":    {Verdict: api.VerdictReady},
		"hostile":   {Verdict: api.VerdictReady},
		"silent":    {Verdict: api.VerdictReady, Since: longAgo},
		"dead":      {Verdict: api.VerdictDead, Since: time.Now()},
		"down":      {Verdict: api.VerdictAgentDown, Since: time.Now()},
		"long-down": {Verdict: api.VerdictAgentDown, Since: longAgo},
	} {
		meta := api.Meta{Name: name, Labels: map[string]string{"role": "edge"}}
		node := must(nodes.Create(t.Context(), &api.Node{Meta: meta}))(t)
		node.Status.Health = health
		must(nodes.PutPart(t.Context(), node, "health"))(t)
	}

	for node, report := range map[string][]api.Demand{
		"honest": {{Namespace: "default", Service: "web", Open: 2, Average: 1500, HasPods: true}},
		"inner":  {{Namespace: "default", Service: "web", Open: 100}},
		"hostile": {
			{Namespace: "default", Service: "web", Open: -2, Average: -1500, IdleSeconds: 1 << 30},
			{Service: "default/web"},
			{Namespace: "default", Service: "invented"},
		},
	} {
		tunnels.connectInProcess(node, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_ = json.NewEncoder(w).Encode(api.DemandAnswer{Items: report})
		}))
	}

	want := api.DemandAnswer{
		Items:       []api.Demand{{Namespace: "default", Service: "web", Open: 2, Average: 1500, HasPods: true}},
		Unreachable: []string{"down", "silent"},
	}

	var got api.DemandAnswer

	err := c.Call(t.Context(), http.MethodGet, "/v1/demand", nil, nil, &got)
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v (%v), want %+v", got, err, want)
	}
}

func TestWakeIsWrittenOnceForEachSleep(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		put(t, s, "/v1/nodes/w1", `{}`, 201)
		put(t, s, "/v1/namespaces/default/services/front", webService, 201)
		put(t, s, "/v1/namespaces/default/apps/web", `{"spec":`+sleepyApp+`}`, 201)

		apps := client.Of(c, api.Apps)
		node := client.InProcess(s.InProcess(Identity{Role: RoleNode, Name: "w1"}))
		front := api.Services.Ref("default", "front")
		request := api.WakeRequest{Services: []api.Ref{front, api.Services.Ref("default", "none"), front}}

		wake := func() *api.App {
			if err := node.Call(t.Context(), http.MethodPost, "/v1/nodes/w1/wake", nil, request, nil); err != nil {
				t.Fatal(err)
			}

			return must(apps.Get(t.Context(), "default", "web"))(t)
		}

		app := wake()
		if !app.Status.Wake.IsZero() {
			t.Errorf("an app that is awake has got the wake %s", app.Status.Wake)
		}

		app.Status.Sleep.Since = api.Now()
		must(apps.PutStatus(t.Context(), app))(t)

		woken := wake()
		must(apps.PutStatus(t.Context(), app))(t) // the controller has not seen the wake

		if again := wake(); !again.Status.Wake.Equal(app.Status.Sleep.Since) ||
			again.Meta.Revision != woken.Meta.Revision {
			t.Errorf("got the wake %s at revision %d, want %s at %d",
				again.Status.Wake, again.Meta.Revision, app.Status.Sleep.Since, woken.Meta.Revision)
		}
	})
}

func TestPlanWarnsIfNoRouteWakesApp(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		expect := func(when, spec string, want bool) {
			warnings := planApp(t, c, spec).Warnings
			if slices.ContainsFunc(
				warnings,
				func(w api.PlanWarning) bool { return w.Reason == api.WarnNoRoute },
			) != want {
				t.Errorf("%s: got the warnings %+v, want one about the route: %v", when, warnings, want)
			}
		}

		expect("new app, whose route comes after it", sleepyApp, false)

		put(t, s, "/v1/namespaces/default/apps/web", `{"spec":{"image":"nginx:1"}}`, 201)
		put(t, s, "/v1/namespaces/default/services/front", webService, 201)
		expect("only a service", sleepyApp, true)
		expect("scale by requests", `{"image":"nginx:1","scale":{"max":2,"requests":5}}`, true)
		expect("scale by cpu", `{"image":"nginx:1","scale":{"max":2,"cpu_percent":50}}`, false)

		put(t, s, "/v1/namespaces/default/routes/site", `{"spec":{"service":"front","hosts":["shop.test"]}}`, 201)
		expect("with a route", sleepyApp, false)
	})
}
