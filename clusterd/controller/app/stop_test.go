package app

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestKillAtStopCountsOnlyIfNoPodStopsInTime(t *testing.T) {
	now := api.Now()
	stopped := func(readyAt time.Time, by api.Killer) []*api.Pod {
		return []*api.Pod{{Meta: api.Meta{DeletedAt: &now}, Status: api.PodStatus{
			Phase:      api.PhaseSucceeded,
			ReadyAt:    readyAt,
			Containers: map[string]api.ContainerStatus{"main": {Last: &api.Exit{At: now, KilledBy: by}}},
		}}}
	}

	killed := stopped(now.Add(-time.Hour), api.KilledByGrace)
	known := &api.App{Status: api.AppStatus{KilledAtStop: "main"}}
	proven := &api.App{Status: api.AppStatus{StoppedInTime: true}}
	corrected := &api.App{}
	corrected.Effective.InitProcess = new(true)

	for name, c := range map[string]struct {
		goal     goal
		pods     []*api.Pod
		want     string
		isInTime bool
	}{
		"killed":                    {goal{app: &api.App{}}, killed, "main", false},
		"the pod is gone":           {goal{app: known}, nil, "main", false},
		"the next rollout":          {goal{app: known, startsRollout: true}, nil, "", false},
		"the fix is applied":        {goal{app: corrected}, killed, "", false},
		"never ready":               {goal{app: &api.App{}}, stopped(time.Time{}, api.KilledByGrace), "", false},
		"just started":              {goal{app: &api.App{}}, stopped(now, api.KilledByGrace), "", false},
		"a later pod is in time":    {goal{app: known}, stopped(now.Add(-time.Hour), ""), "", true},
		"an earlier one was":        {goal{app: proven}, killed, "", true},
		"but in an earlier rollout": {goal{app: proven, startsRollout: true}, killed, "main", false},
	} {
		if got, isInTime := judgeStops(c.goal, c.pods); got != c.want || isInTime != c.isInTime {
			t.Errorf("%s: got %q and %t, want %q and %t", name, got, isInTime, c.want, c.isInTime)
		}
	}
}
