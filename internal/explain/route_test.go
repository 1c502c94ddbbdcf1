package explain

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRoute(t *testing.T) {
	taken := []api.EdgeProblem{{Node: "w2", Reason: api.EdgePortUnavailable, Message: "port 443 is in use"}}
	serving := api.RouteEdges{Serving: []string{"w1"}}
	ready := api.ServiceStatus{Endpoints: 1}
	for _, c := range []struct {
		edges       api.RouteEdges
		service     api.ServiceStatus
		issuance    *api.Issuance
		state, text string
	}{
		{serving, ready, nil, api.StateHealthy, "serves https://shop.test at 203.0.113.1"},
		{api.RouteEdges{}, ready, nil, api.StateWaiting, "no node serves routes"},
		{
			api.RouteEdges{Failing: taken},
			ready,
			&api.Issuance{Reason: api.ReasonNoEdge},
			api.StateWaiting,
			"port 443 is in use",
		},
		{api.RouteEdges{Serving: serving.Serving, Failing: taken}, ready, nil, api.StateHealthy, "port 443 is in use"},
		{api.RouteEdges{Pending: []api.EdgeProblem{{Node: "w1"}}}, ready, nil, api.StateProgressing, "node w1"},
		{serving, api.ServiceStatus{}, nil, api.StateWaiting, "service web has no ready pod"},
		{serving, api.ServiceStatus{Reason: api.ReasonAppMissing}, nil, api.StateWaiting, "clusterd why service/web"},
		{serving, api.ServiceStatus{Reason: api.ReasonNoReplicas}, nil, api.StateHealthy, "has no endpoints"},
		{
			serving,
			ready,
			&api.Issuance{Reason: api.ReasonHostUnresolved},
			api.StateFailing,
			"DNS record that points to 203.0.113.1",
		},
	} {
		route := &api.Route{
			Effective: api.RouteSpec{Hosts: []string{"shop.test"}, Service: "web"},
			Status:    api.RouteStatus{Issuance: c.issuance},
		}
		web := &api.Service{
			Effective: api.ServiceSpec{Ports: map[string]api.ServicePort{"http": {Port: 80}}},
			Status:    c.service,
		}

		x := Route(route, RouteState{
			Edges:    c.edges,
			Services: map[string]*api.Service{"web": web},
		}, Dependencies{Node: func(string) *api.Node {
			return &api.Node{Status: api.NodeStatus{Address: "10.0.0.1", PublicAddress: "203.0.113.1"}}
		}})
		text := x.Summary
		if len(x.Causes) > 0 {
			text = x.Causes[0].Message + x.Causes[0].Fix
		}

		if x.State != c.state || !strings.Contains(text, c.text) {
			t.Errorf("got %s: %s, want %s: %s", x.State, text, c.state, c.text)
		}
	}
}

func TestRedirectLoops(t *testing.T) {
	for paths, want := range map[string]string{
		`"/": {"redirect": {"scheme": "https"}}`:                                            "redirects to itself",
		`"/": {"redirect": {"host": "shop.test"}}`:                                          "redirects to itself",
		`"/": {"redirect": {"path": "/app"}}`:                                               "redirects to itself",
		`"/a": {"redirect": {"prefix": "/a/v2"}}`:                                           "redirects to itself",
		`"/a": {"redirect": {"prefix": "/ab"}}`:                                             "",
		`"/": {"redirect": {"host": "new.test"}}`:                                           "",
		`"/": {"redirect": {"port": 8443}}`:                                                 "",
		`"/a": {"redirect": {"path": "/a/"}, "exact": true}`:                                "",
		`"/": {"redirect": {"path": "/a"}}, "/a": {"redirect": {"host": "new.test"}}`:       "",
		`"/": {"redirect": {"host": "shop.test"}, "when": {"headers": {"Host": "a.test"}}}`: "",
	} {
		spec := api.RouteSpec{Hosts: []string{"shop.test", "a.test"}}
		if err := json.Unmarshal([]byte("{"+paths+"}"), &spec.Paths); err != nil {
			t.Fatal(err)
		}

		checkWarning(
			t,
			Route(
				&api.Route{Effective: spec.WithDefaults()},
				RouteState{Edges: api.RouteEdges{Serving: []string{"w1"}}},
				noDependencies,
			),
			want,
		)
	}
}
