package node

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A short outage of the network must not end a training run that has nowhere else to go.
func TestPodStaysOnTheOnlyNodeWithItsDevices(t *testing.T) {
	pod := &api.Pod{}
	pod.Spec.Devices = api.Devices{"nvidia.com/gpu": 2}

	dead := givenNode{Name: "w1", Verdict: api.VerdictDead}.build()
	other := givenNode{Name: "w2", Verdict: api.VerdictReady}.build()
	s := State{Nodes: []*api.Node{dead, other}, AppOf: func(_, _ string) *api.App { return nil }}

	for count, want := range []bool{true, true, false} {
		other.Status.Devices = api.Devices{"nvidia.com/gpu": count}

		if got := s.describePin(pod, dead) != ""; got != want {
			t.Errorf("the other node has %d GPUs: got pinned %t, want %t", count, got, want)
		}
	}
}
