package pool

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestTemplateKeepsDevicesAndDriversOfEqualMachines(t *testing.T) {
	n := &api.Node{Status: api.NodeStatus{
		Capacity: api.Resources{CPU: "2", Memory: "8000Mi"},
		Devices:  api.Devices{api.NvidiaGPU: 1},
		Drivers:  []api.NodeDriver{{Name: "ebs"}},
	}}
	previous := newTemplate(n, nil, api.NodeStatus{})

	for memory, want := range map[api.Memory]int{"7990Mi": 1, "4000Mi": 0} {
		n.Status = api.NodeStatus{Capacity: api.Resources{CPU: "2", Memory: memory}}
		if got := newTemplate(n, nil, *previous); len(got.Devices) != want || len(got.Drivers) != want {
			t.Errorf("%s: got %v and %v, want %d of each", memory, got.Devices, got.Drivers, want)
		}
	}
}

func TestScaleInWaitsForWork(t *testing.T) {
	now := api.Now()
	early := now.Add(-2 * quietWait)

	for name, test := range map[string]struct {
		app      string
		meta     api.Meta
		wantWait bool
	}{
		"running app":      {"web", api.Meta{CreatedAt: early}, false},
		"stopping worker":  {"web", api.Meta{DeletedAt: &early}, true},
		"job":              {"", api.Meta{CreatedAt: early}, true},
		"jobs without end": {"", api.Meta{CreatedAt: now}, false},
	} {
		pool := api.NodePools.Make()
		pool.Meta.Name = "a"
		pool.Spec.MaxNodes = 2
		pool.Status = api.NodePoolStatus{Ready: 1, Needed: 2, SurplusSince: early.Add(-time.Minute)}

		n := api.AsNodeOf(pool, *api.Nodes.Make())
		n.Meta.Name = "x"
		n.Status.Health.Verdict = api.VerdictReady

		pod := api.Pods.Make()
		pod.Meta = test.meta
		pod.Spec = api.PodSpec{App: test.app, Node: "x"}

		// Without a write, the delay does not start again either.
		if writes, _ := planSizes(newSnapshot(t, pool, n, pod), now); (len(writes) == 0) != test.wantWait {
			t.Errorf("%s: got %d writes, want a wait: %t", name, len(writes), test.wantWait)
		}
	}
}
