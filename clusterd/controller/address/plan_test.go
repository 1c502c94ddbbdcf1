package address

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestComputePlan changes a cluster in which w1 holds an address. w2 is in the same network, and
// w3 in another.
func TestComputePlan(t *testing.T) {
	now := time.Unix(1000, 0)

	silent := func(r api.Reason, d time.Duration) api.NodeHealth {
		return api.NodeHealth{Verdict: api.VerdictAgentDown, Reason: r, Since: now.Add(-d)}
	}
	dead := api.NodeHealth{Verdict: api.VerdictDead}
	const stays, moves = "w1 ", "w2 not_announced"

	for name, c := range map[string]struct {
		change func(r *request, w1, w2 *api.Node)
		want   string
	}{
		"nothing":     {func(*request, *api.Node, *api.Node) {}, stays},
		"holder dead": {func(_ *request, w1, _ *api.Node) { w1.Status.Health = dead }, moves},
		"all dead": {
			func(_ *request, w1, w2 *api.Node) {
				w1.Status.Health = dead
				w2.Status.Health = dead
			},
			"w1 no_holder",
		},
		"not ready": {func(_ *request, w1, _ *api.Node) { w1.Status.Health.Verdict = api.VerdictNotReady }, moves},
		"cordoned":  {func(_ *request, w1, _ *api.Node) { w1.Spec.Cordoned = true }, stays},
		"drain":     {func(_ *request, w1, _ *api.Node) { w1.Spec.Drain = &api.Drain{} }, moves},
		"drain of last": {func(_ *request, w1, w2 *api.Node) {
			w1.Spec.Drain = &api.Drain{}
			w2.Status.Health = dead
		}, stays},
		"tainted":   {func(_ *request, w1, _ *api.Node) { w1.Spec.Taints = map[string]string{"a": "b"} }, moves},
		"link down": {func(_ *request, w1, _ *api.Node) { w1.Status.Networks = nil }, moves},
		"agent restarts": {
			func(_ *request, w1, _ *api.Node) { w1.Status.Health = silent(api.ReasonAgentSilent, time.Second) },
			stays,
		},
		"agent is gone": {
			func(_ *request, w1, _ *api.Node) { w1.Status.Health = silent(api.ReasonAgentSilent, agentGrace) },
			moves,
		},
		"mass failure":  {func(_ *request, w1, _ *api.Node) { w1.Status.Health = silent(api.ReasonMassFailure, 0) }, moves},
		"no IPv6 link":  {func(r *request, _, _ *api.Node) { r.spec.ExternalIPv6 = "fd00::1" }, " no_holder"},
		"released":      {func(r *request, _, _ *api.Node) { r.spec = api.ExternalSpec{} }, " "},
		"pod elsewhere": {func(r *request, _, _ *api.Node) { r.podNodes = map[string]bool{"w2": true} }, moves},
		"pod off link":  {func(r *request, _, _ *api.Node) { r.podNodes = map[string]bool{"w3": true} }, stays},
		"pod draining": {
			func(r *request, _, _ *api.Node) { r.podNodes = map[string]bool{"w1": false, "w2": true} },
			stays,
		},
		"edge stopped": {func(r *request, w1, _ *api.Node) {
			r.network = &api.NetworkSpec{}
			w1.Status.Health = silent(api.ReasonNodeagentStopped, 0)
		}, moves},
		"edge fails": {func(r *request, w1, _ *api.Node) {
			r.network = &api.NetworkSpec{}
			w1.Status.EdgeFailure = "crash"
		}, moves},
		"edge not needed": {func(_ *request, w1, _ *api.Node) { w1.Status.EdgeFailure = "crash" }, stays},
		"all edges fail": {func(r *request, w1, w2 *api.Node) {
			r.network = &api.NetworkSpec{}
			w1.Status.EdgeFailure = "crash"
			w2.Status.EdgeFailure = "crash"
		}, "w1 no_holder"},
		"no edge": {func(r *request, _, w2 *api.Node) {
			w2.Meta.Labels = map[string]string{"edge": "yes"}
			r.network = &api.NetworkSpec{Edge: &api.Edge{Nodes: w2.Meta.Labels}}
		}, moves},
	} {
		t.Run(name, func(t *testing.T) {
			nodes := newNodes()
			nodes[0].Status.ExternalAddresses = []string{"10.0.0.100"}
			r := request{
				spec:   api.ExternalSpec{ExternalIP: "10.0.0.100"},
				status: api.ExternalStatus{IP: "10.0.0.100", Node: "w1"},
			}
			c.change(&r, nodes[0], nodes[1])

			for _, ch := range computePlan([]request{r}, nodes, now).changes {
				r.status = ch.to
			}

			if got := r.status.Node + " " + string(r.status.Reason); got != c.want {
				t.Errorf("node and reason = %q, want %q", got, c.want)
			}

			if again := computePlan([]request{r}, nodes, now); len(again.changes) > 0 {
				t.Errorf("second plan = %s, want none", again)
			}
		})
	}
}

func TestAddressesAreSpread(t *testing.T) {
	var requests []request
	for i := range 3 {
		requests = append(requests, request{
			owner: api.Services.Ref("shop", fmt.Sprint("s", i)),
			spec:  api.ExternalSpec{ExternalIP: fmt.Sprint("10.0.0.10", i)},
		})
	}

	const want = `~ service/shop/s0 [10.0.0.100] "" -> "w1" not_announced
~ service/shop/s1 [10.0.0.101] "" -> "w2" not_announced
~ service/shop/s2 [10.0.0.102] "" -> "w1" not_announced
`
	if got := computePlan(requests, newNodes(), time.Time{}).String(); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func newNodes() (all []*api.Node) {
	for i, network := range []string{"10.0.0.1/24", "10.0.0.2/24", "10.0.1.3/24"} {
		all = append(all, &api.Node{
			Meta:   api.Meta{Name: fmt.Sprint("w", i+1)},
			Status: api.NodeStatus{Networks: []string{network}, Health: api.NodeHealth{Verdict: api.VerdictReady}},
		})
	}

	return all
}

func TestHolderLearnsWhetherTheClusterIsPassive(t *testing.T) {
	r := request{spec: api.ExternalSpec{ExternalIP: "10.0.0.100"}}

	for _, r.isPassive = range []bool{true, false} {
		r.status = computePlan([]request{r}, newNodes(), time.Unix(1000, 0)).changes[0].to
		if r.status.Node == "" || r.status.Passive != r.isPassive {
			t.Errorf("got %+v, want a holder, and passive = %t", r.status, r.isPassive)
		}
	}
}
