package app

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestAutoIsolationStopsOnlyPodsThatCanMove(t *testing.T) {
	gpu := api.Devices{"nvidia.com/gpu": 1}
	withGPU := &api.Node{Status: api.NodeStatus{Devices: gpu}}
	inPool := api.AsNodeOf(&api.NodePool{Meta: api.Meta{Name: "gpu"}}, *withGPU)

	app := &api.App{}
	app.Effective.Stateful = &api.Stateful{OnIsolation: api.AutoIsolated}
	app.Effective.Devices = gpu

	for name, test := range map[string]struct {
		w1, w2 *api.Node
		want   string
	}{
		"one node has a GPU":        {withGPU, &api.Node{}, api.KeepIsolated},
		"two have one":              {withGPU, withGPU, api.StopIsolated},
		"the only one is in a pool": {inPool, &api.Node{}, api.StopIsolated},
	} {
		s := workload.State{Nodes: map[string]*api.Node{"w1": test.w1, "w2": test.w2}}
		if got := chooseIsolation(app, app.Effective.PodTemplate, s); got != test.want {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
	}
}
