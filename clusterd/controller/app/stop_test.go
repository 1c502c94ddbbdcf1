package app

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestKillAtStopIsRememberedUntilNextRollout(t *testing.T) {
	killed := []*api.Pod{{Meta: api.Meta{DeletedAt: new(api.Now())}, Status: api.PodStatus{
		Containers: map[string]api.ContainerStatus{"main": {Last: &api.Exit{KilledBy: api.KilledByGrace}}},
	}}}

	known := &api.App{Status: api.AppStatus{KilledAtStop: "main"}}
	corrected := &api.App{}
	corrected.Effective.InitProcess = new(true)

	for name, c := range map[string]struct {
		goal goal
		pods []*api.Pod
		want string
	}{
		"killed":             {goal{app: &api.App{}}, killed, "main"},
		"the pod is gone":    {goal{app: known}, nil, "main"},
		"the next rollout":   {goal{app: known, startsRollout: true}, nil, ""},
		"the fix is applied": {goal{app: corrected}, killed, ""},
	} {
		if got := findKilledAtStop(c.goal, c.pods); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
