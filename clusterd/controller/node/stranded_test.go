package node

import (
	"cmp"
	"fmt"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestPodsLeaveANodeThatCannotStartThem checks that only pods are replaced that wait for their node, and that can run
// elsewhere.
func TestPodsLeaveANodeThatCannotStartThem(t *testing.T) {
	var pods []*api.Pod

	for _, pod := range []plantest.Pod{
		{Name: "down", Reason: api.ReasonNodeRebooted},
		{Name: "unknown"},
		{Name: "new", Phase: api.PhasePending},
		{Name: "starting", Phase: api.PhaseStarting},
		{Name: "old", Deleting: new(5.0)},
		{Name: "with-volume", Reason: api.ReasonNodeRebooted, Writes: "data"},
		{Name: "per-node", Reason: api.ReasonNodeRebooted, Target: "w1"},
	} {
		pod.Node = "w1"
		pod.Phase = cmp.Or(pod.Phase, api.PhaseRunning)
		pods = append(pods, pod.Build("web", "r"))
	}

	bound := plantest.Pod{Name: "bound", Node: "w1"}.Build("web", "r")
	bound.Status = api.PodStatus{} // a pod that gets its node at once has no phase until that reports one
	pods = append(pods, bound)

	apps := map[string]*api.App{"web": {}, "single": {}}
	apps["single"].Effective.Update = &api.Update{Strategy: api.StrategyRecreate}

	for _, app := range []string{"single", ""} { // the second is the pod of a job
		for _, given := range []plantest.Pod{
			{Name: "must-stop", Node: "w1", Phase: api.PhaseRunning, Deleting: new(5.0)},
			{Name: "may-start", Node: "w1", Phase: api.PhaseStarting},
		} {
			pod := given.Build("web", "r")
			pod.Spec.App = app
			pods = append(pods, pod)
		}
	}

	listLost := func(reason api.Reason) string {
		return fmt.Sprintf("- down lost: %[1]s\n- new lost: %[1]s\n- starting lost: %[1]s\n- old lost: %[1]s\n"+
			"- bound lost: %[1]s\n", string(reason))
	}

	for _, c := range []struct {
		seconds float64
		reason  api.Reason
		want    string
	}{
		{20, api.ReasonRuntimeUnavailable, "requeue after 10s\n"},
		{31, api.ReasonRuntimeUnavailable, listLost(api.ReasonRuntimeUnavailable)},
		{31, api.ReasonDiskUnwritable, listLost(api.ReasonDiskUnwritable)},
		{31, api.ReasonClockSkew, ""},
	} {
		seconds, want := c.seconds, c.want
		node := givenNode{
			Name:      "w1",
			Verdict:   api.VerdictNotReady,
			For:       seconds,
			Reason:    c.reason,
			Problems:  []api.NodeProblem{{Reason: c.reason}},
			Gossip:    health.GossipAlive,
			Connected: &seconds,
		}

		plan := ComputePlan(State{
			Nodes:     []*api.Node{node.build()},
			PodsOf:    func(string) []*api.Pod { return pods },
			AppOf:     func(_, name string) *api.App { return apps[name] },
			Signals:   map[string]health.Signals{"w1": node.signals(plantest.Ago(600))},
			StartedAt: plantest.Ago(600),
			Now:       plantest.Now,
		})
		if got := plan.String(); got != want {
			t.Errorf("after %vs: got\n%swant\n%s", seconds, got, want)
		}
	}
}
