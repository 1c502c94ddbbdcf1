package explain

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRoute(t *testing.T) {
	taken := []api.EdgeProblem{{Node: "w2", Reason: api.ReasonEdgePortUnavailable, Message: "port 443 is in use"}}
	serving := api.RouteEdges{Serving: []string{"w1"}}
	ready := api.ServiceStatus{Endpoints: 1}
	for name, c := range map[string]struct {
		edges       api.RouteEdges
		service     api.ServiceStatus
		issuance    *api.Issuance
		state, text string
	}{
		"healthy": {serving, ready, nil, api.StateHealthy, "serves https://shop.test at 203.0.113.1 from app web"},
		"no edge": {api.RouteEdges{}, ready, nil, api.StateWaiting, "no node serves routes"},
		"all edges fail": {
			edges:    api.RouteEdges{Failing: taken},
			service:  ready,
			issuance: &api.Issuance{Reason: api.ReasonNoEdge},
			state:    api.StateFailing,
			text:     "port 443 is in use",
		},
		"one edge fails": {
			edges:   api.RouteEdges{Serving: serving.Serving, Failing: taken},
			service: ready,
			state:   api.StateHealthy,
			text:    "port 443 is in use",
		},
		"edge is pending": {
			edges:   api.RouteEdges{Pending: []api.EdgeProblem{{Node: "w1"}}},
			service: ready,
			state:   api.StateProgressing,
			text:    "node w1",
		},
		"no ready pod": {edges: serving, state: api.StateWaiting, text: "service web has no ready pod"},
		"app is missing": {
			edges:   serving,
			service: api.ServiceStatus{Reason: api.ReasonAppMissing},
			state:   api.StateFailing,
			text:    "clusterd why service/web",
		},
		"no replicas": {
			edges:   serving,
			service: api.ServiceStatus{Reason: api.ReasonNoReplicas},
			state:   api.StateWaiting,
			text:    "has no endpoints",
		},
		"host is unresolved": {
			edges:    serving,
			service:  ready,
			issuance: &api.Issuance{Reason: api.ReasonHostUnresolved},
			state:    api.StateFailing,
			text:     "DNS record that points to 203.0.113.1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			route := &api.Route{
				Effective: api.RouteSpec{Hosts: []string{"shop.test"}, Service: "web"},
				Status:    api.RouteStatus{Issuance: c.issuance},
			}
			web := &api.Service{
				Meta:      api.Meta{Name: "web"},
				Spec:      api.ServiceSpec{App: "web"},
				Effective: api.ServiceSpec{Ports: map[string]api.ServicePort{"http": {Port: 80}}},
				Status:    c.service,
			}

			inquiry := newInquiry()
			inquiry.Edges = c.edges
			node := &api.Node{
				Meta:   api.Meta{Name: "w1"},
				Status: api.NodeStatus{Address: "10.0.0.1", PublicAddress: "203.0.113.1"},
			}
			x := ask(inquiry, route, web, node)

			text := x.Summary
			if len(x.Causes) > 0 {
				text = x.Causes[0].Message + x.Causes[0].Fix
			}

			if x.State != c.state || !strings.Contains(text, c.text) {
				t.Errorf("got %s: %s, want %s: %s", x.State, text, c.state, c.text)
			}
		})
	}
}

func TestAdviceForDNSAsksForAPublicAddress(t *testing.T) {
	route := &api.Route{
		Effective: api.RouteSpec{Hosts: []string{"shop.test"}},
		Status:    api.RouteStatus{Issuance: &api.Issuance{Reason: api.ReasonHostUnresolved}},
	}
	node := &api.Node{Meta: api.Meta{Name: "w1"}, Status: api.NodeStatus{Address: "10.0.0.1"}}

	x := why(route, node)

	const want = "points to the public address that leads to 10.0.0.1"
	if len(x.Causes) == 0 || !strings.Contains(x.Causes[0].Fix, want) {
		t.Errorf("got %+v, want a fix that %s", x.Causes, want)
	}
}

func TestRedirectLoops(t *testing.T) {
	const loop = "redirects to itself"

	for name, test := range map[string]struct{ paths, want string }{
		"scheme only":   {`"/": {"redirect": {"scheme": "https"}}`, loop},
		"own host":      {`"/": {"redirect": {"host": "shop.test"}}`, loop},
		"path below":    {`"/": {"redirect": {"path": "/app"}}`, loop},
		"prefix below":  {`"/a": {"redirect": {"prefix": "/a/v2"}}`, loop},
		"prefix beside": {`"/a": {"redirect": {"prefix": "/ab"}}`, ""},
		"other host":    {`"/": {"redirect": {"host": "new.test"}}`, ""},
		"other port":    {`"/": {"redirect": {"port": 8443}}`, ""},
		"exact path":    {`"/a": {"redirect": {"path": "/a/"}, "exact": true}`, ""},
		"other rule":    {`"/": {"redirect": {"path": "/a"}}, "/a": {"redirect": {"host": "new.test"}}`, ""},
		"condition":     {`"/": {"redirect": {"host": "shop.test"}, "when": {"headers": {"Host": "a.test"}}}`, ""},
	} {
		t.Run(name, func(t *testing.T) {
			spec := api.RouteSpec{Hosts: []string{"shop.test", "a.test"}}
			if err := json.Unmarshal([]byte("{"+test.paths+"}"), &spec.Paths); err != nil {
				t.Fatal(err)
			}

			route := &api.Route{Effective: spec.WithDefaults()}
			checkWarning(t, why(route), test.want)
		})
	}
}

func TestRouteWarnsOfAnEdgeThatGetsNoChanges(t *testing.T) {
	for verdict, want := range map[api.Verdict]string{
		api.VerdictReady:     "",
		api.VerdictDead:      "",
		api.VerdictAgentDown: "may serve the route with previous rules",
	} {
		t.Run(string(verdict), func(t *testing.T) {
			node := &api.Node{Meta: api.Meta{Name: "w2"}}
			node.Status.Health.Verdict = verdict

			route := &api.Route{Effective: api.RouteSpec{Hosts: []string{"shop.test"}}}
			checkWarning(t, why(route, node), want)
		})
	}
}
