package node

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestPodsLeaveANodeThatBootedWithoutRuntime checks that only pods are replaced that certainly do not
// run, and that can run elsewhere.
func TestPodsLeaveANodeThatBootedWithoutRuntime(t *testing.T) {
	var pods []*api.Pod

	for _, pod := range []plantest.Pod{
		{Name: "down", Reason: api.ReasonNodeRebooted},
		{Name: "unknown"},
		{Name: "with-volume", Reason: api.ReasonNodeRebooted, Writes: "data"},
		{Name: "per-node", Reason: api.ReasonNodeRebooted, Target: "w1"},
	} {
		pod.Node = "w1"
		pod.Phase = api.PhaseRunning
		pods = append(pods, pod.Build("web", "r"))
	}

	for seconds, want := range map[float64]string{
		20: "requeue after 40s\n",
		61: "- down lost: runtime_unavailable\n",
	} {
		node := givenNode{
			Name:      "w1",
			Verdict:   api.VerdictNotReady,
			For:       seconds,
			Reason:    api.ReasonRuntimeUnavailable,
			Problems:  []api.NodeProblem{{Reason: api.ReasonRuntimeUnavailable}},
			Gossip:    health.GossipAlive,
			Connected: &seconds,
		}

		plan := ComputePlan(State{
			Nodes:     []*api.Node{node.build()},
			PodsOf:    func(string) []*api.Pod { return pods },
			Signals:   map[string]health.Signals{"w1": node.signals(plantest.Ago(600))},
			StartedAt: plantest.Ago(600),
			Now:       plantest.Now,
		})
		if got := plan.String(); got != want {
			t.Errorf("after %vs: got\n%swant\n%s", seconds, got, want)
		}
	}
}
