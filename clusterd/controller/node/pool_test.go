package node

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A machine that answers probes is dead only if a newer node has its address.
func TestAddressOfPoolNodeIsReused(t *testing.T) {
	for _, test := range []struct {
		address   string // of the newer node
		probe     health.MachineState
		silentFor float64
		want      api.Verdict
	}{
		{"a:1", health.MachineOpen, 60, api.VerdictDead},
		{"b:1", health.MachineOpen, 60, api.VerdictAgentDown},
		{"a:1", health.MachineOpen, 30, api.VerdictAgentDown},
		{"a:1", health.MachineRefused, 600, api.VerdictAgentDown}, // the newer node lies
	} {
		s := State{Now: plantest.Now, Signals: map[string]health.Signals{
			"w1": {Machine: health.Machine{State: test.probe}, Since: plantest.Ago(test.silentFor)},
			"w2": {Connected: true},
		}}

		for i, name := range []string{"w1", "w2"} {
			n := givenNode{Name: name, Verdict: api.VerdictReady}.build()
			n.Meta.CreatedAt = plantest.Now.Add(time.Duration(i))
			n.Status.Gossip = []string{"a:1", test.address}[i]
			s.Nodes = append(s.Nodes, api.AsNodeOf(&api.NodePool{Meta: api.Meta{Name: "web"}}, *n))
		}

		healths := []api.NodeHealth{
			{Verdict: api.VerdictAgentDown, Reason: api.ReasonNodeagentStopped},
			{Verdict: api.VerdictReady},
		}
		s.markEndedMachines(healths)

		if healths[0].Verdict != test.want {
			t.Errorf("%+v: got %s, want %s", test, healths[0].Verdict, test.want)
		}
	}
}

type deniedLeases map[string]bool

func (d deniedLeases) AllowLeases(node string) { delete(d, node) }

func (d deniedLeases) DenyLeases(node string) time.Duration {
	d[node] = true
	return 0
}

func TestDeniedLeaseEndsWithTheLastPodOfADeletedNode(t *testing.T) {
	denied := deniedLeases{}
	c := &controller{leases: denied}
	pod := &api.Pod{Spec: api.PodSpec{Node: "x", OnIsolation: "stop"}}

	for _, orphans := range [][]*api.Pod{{pod}, {pod}, nil} {
		if c.withholdLeases(nil, nil, orphans); len(denied) != len(orphans) {
			t.Errorf("got the denied nodes %v, want %d", denied, len(orphans))
		}
	}
}
