package apiserver

import (
	"context"
	"net/http"
	"net/url"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// fakeRebalancer is a planner that moves the given pods, and one that no longer exists.
type fakeRebalancer struct {
	fakePlanner
	pods []*api.Pod
}

func (m *fakeRebalancer) Rebalance(_ context.Context, movable func(*api.Pod) bool) (*api.Rebalance, error) {
	p := &api.Rebalance{Moves: []api.PodMove{{Namespace: "default", Pod: "gone-1", UID: "gone"}}}
	for _, pod := range m.pods {
		if movable(pod) {
			p.Moves = append(p.Moves, api.PodMove{Namespace: pod.Meta.Namespace, Pod: pod.Meta.Name, UID: pod.Meta.UID})
		}
	}

	return p, nil
}

// TestRebalanceRequestsMoves checks that a rebalance requests a move once for each pod whose app is
// not being rolled out. A dry run requests nothing, and a status from the agent does not remove the
// request.
func TestRebalanceRequestsMoves(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		apps := client.Of(c, api.Apps)

		pods := client.Of(c, api.Pods)
		m := &fakeRebalancer{}
		s.objects.Planner = m
		for _, name := range []string{"web", "new"} {
			a := must(apps.Create(t.Context(), newApp(name)))(t)
			a.Status.ObservedGeneration = a.Meta.Generation
			a.Status.Rollout.Phase = api.RolloutComplete
			if name == "new" {
				a.Status.Rollout.Phase = api.RolloutInProgress
			}

			must(apps.PutStatus(t.Context(), a))(t)
			pod := makePod(t, c, name+"-1", "100m", "64Mi")
			pod.Spec.App = name
			m.pods = append(m.pods, must(pods.Put(t.Context(), pod))(t))
		}

		rebalance := func(query url.Values) (p api.Rebalance) {
			t.Helper()

			if err := c.Call(t.Context(), http.MethodPost, "/v1/rebalance", query, nil, &p); err != nil {
				t.Fatal(err)
			}

			return p
		}
		hasMove := func(name string) bool { return must(pods.Get(t.Context(), "default", name))(t).Status.Move != nil }
		if p := rebalance(url.Values{"dry_run": {"1"}}); len(p.Moves) != 2 || hasMove("web-1") {
			t.Errorf("dry run: got %+v, want two moves, and no request", p)
		}

		if p := rebalance(url.Values{"namespace": {"shop"}}); len(p.Moves) != 1 || hasMove("web-1") {
			t.Errorf("rebalance of another namespace: got %+v, want no move of web-1", p)
		}

		if p := rebalance(nil); len(p.Moves) != 2 || !hasMove("web-1") || hasMove("new-1") {
			t.Errorf("rebalance: got %+v, want a move of web-1 only", p)
		}

		pod := must(pods.Get(t.Context(), "default", "web-1"))(t)
		pod.Status.Phase = api.PhaseRunning
		pod.Status.Move = nil
		must(pods.PutStatus(t.Context(), pod))(t)

		if !hasMove("web-1") {
			t.Error("the status from the agent removed the requested move")
		}

		m.pods[0] = must(pods.Get(t.Context(), "default", "web-1"))(t)
		if p := rebalance(nil); len(p.Moves) != 1 {
			t.Errorf("second rebalance: got %+v, want no second move of web-1", p)
		}

		makeNode(t, c, "w1", "1", "1Gi")
		node := client.InProcess(s.InProcess(state.Identity{Role: state.RoleNode, Name: "w1"}))
		wantCode(t, node.Call(t.Context(), http.MethodPost, "/v1/rebalance", nil, nil, nil), api.Denied)
	})
}
