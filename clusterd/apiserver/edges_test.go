package apiserver

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestRouteEdges checks which nodes are asked for a route, and that the request waits only for pending ones.
func TestRouteEdges(t *testing.T) { bubble(t, testRouteEdges) }

func testRouteEdges(t *testing.T, s *Server, c *client.Client) {
	tunnels := &fakeTunnels{nodes: map[string]*http.Client{}}
	s.nodes.Tunnels = tunnels

	ctx := t.Context()
	edge := map[string]string{"role": "edge"}
	must(client.Of(c, api.Networks).Create(ctx, &api.Network{
		Meta: api.Meta{Name: api.NetworkName},
		Spec: api.NetworkSpec{Edge: &api.Edge{Nodes: edge}},
	}))(t)

	route := must(client.Of(c, api.Routes).Create(ctx, &api.Route{
		Meta: api.Meta{Namespace: "default", Name: "shop"},
		Spec: api.RouteSpec{Hosts: []string{"shop.example.com"}, Service: "web"},
	}))(t)
	setHealth := func(node string, v api.Verdict) {
		must(client.Of(c, api.Nodes).PutPart(ctx,
			&api.Node{Meta: api.Meta{Name: node}, Status: api.NodeStatus{Health: api.NodeHealth{Verdict: v}}},
			"health"))(t)
	}
	for name, labels := range map[string]map[string]string{
		"fast":   edge,
		"slow":   edge,
		"taken":  edge,
		"silent": edge,
		"inner":  nil,
	} {
		must(client.Of(c, api.Nodes).Create(ctx, &api.Node{Meta: api.Meta{Name: name, Labels: labels}}))(t)
		setHealth(name, api.VerdictReady)
	}

	// The agent gives the reasons in order, and repeats the last one.
	connect := func(node string, reasons ...api.Reason) {
		var requests atomic.Int64
		tunnels.connectInProcess(node, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/v1/routes/default/shop" || r.FormValue("revision") != fmt.Sprint(route.Meta.Revision) {
				t.Errorf("node %s got the request %s, want one for the revision of route shop", node, r.URL)
			}

			_ = json.NewEncoder(w).Encode(api.EdgeProblem{
				Node:   "forged",
				Reason: reasons[min(int(requests.Add(1)), len(reasons))-1],
			})
		}))
	}
	connect("fast", "")
	connect("inner", "")
	connect("slow", api.ReasonEdgeOutdated, api.ReasonEdgeOutdated, "")
	connect("taken", api.ReasonEdgePortUnavailable)

	check := func(wait time.Duration, want ...string) {
		t.Helper()

		edges := must(c.RouteEdges(ctx, "default", "shop", wait))(t)
		got := edges.Serving
		for _, p := range edges.Pending {
			got = append(got, p.Node+" pending: "+string(p.Reason))
		}

		for _, node := range edges.Disconnected {
			got = append(got, node+" disconnected")
		}

		for _, p := range edges.Failing {
			got = append(got, p.Node+" failing: "+string(p.Reason))
		}

		want = append(want, "taken failing: port_unavailable")
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	check(0, "fast", "silent pending: edge_unreachable", "slow pending: edge_outdated")
	setHealth("silent", api.VerdictDead)
	check(20*time.Second, "fast", "slow")
	setHealth("silent", api.VerdictAgentDown)
	check(20*time.Second, "fast", "slow", "silent disconnected")
}
