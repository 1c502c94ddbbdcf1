package image

import (
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestCopiesInAPoolAreNotEnough(t *testing.T) {
	ready := api.Node{Status: api.NodeStatus{Arch: "amd64", Health: api.NodeHealth{Verdict: api.VerdictReady}}}
	ofPool := api.AsNodeOf(&api.NodePool{Meta: api.Meta{Name: "web"}}, ready)
	nodes := map[string]*api.Node{"a": ofPool, "b": ofPool, "c": ofPool, "d": ofPool, "w1": &ready}

	image := newImage(1, "1")
	image.Status.Nodes = []string{"a", "b", "c"}

	if got := chooseTargets(image, nil, image.Status.Nodes, nodes); !slices.Equal(got, []string{"w1"}) {
		t.Errorf("got the targets %v, want only w1", got)
	}

	ofPool.Status.Health.Verdict = api.VerdictDead

	lost := computePlan([]*api.Image{image}, nil, nodes, nil, plantest.Now).update
	if got := lost[0].Status.LastNodes; !slices.Equal(got, image.Status.Nodes) {
		t.Errorf("got the last nodes %v, want %v", got, image.Status.Nodes)
	}

	if next := computePlan(lost, nil, nodes, nil, plantest.Now); len(next.update) > 0 {
		t.Errorf("got the second plan\n%swant an empty one", next)
	}
}
