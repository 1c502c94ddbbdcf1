package provider

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestPoolsThatLoseMachinesAreJudgedTogether(t *testing.T) {
	newPool := func(name string, nodes int) *api.NodePool {
		return &api.NodePool{Meta: api.Meta{Name: name}, Spec: api.NodePoolSpec{MaxNodes: nodes}}
	}

	var changes nodeChanges

	changes.combine(&proposal{}, newPool("shrinks", 3), newPool("shrinks", 1))
	changes.combine(&proposal{}, newPool("grows", 3), newPool("grows", 5))
	changes.combine(&proposal{}, &api.App{}, nil)

	last := &proposal{}
	if changes.combine(last, newPool("deleted", 3), nil); len(last.given) != 1 {
		t.Errorf("got %d given changes, want only that of the pool that shrinks", len(last.given))
	}
}
