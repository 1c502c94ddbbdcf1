package app

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// uncheckedStartTime is how long a pod without a health check may still be starting, although it is ready.
const uncheckedStartTime = 5 * time.Second

// judgeStops returns status.killed_at_stop and status.stopped_in_time. The pods that show them are removed at once, so
// the app remembers both until its next rollout, which stops pods again. One pod that stops in time shows that the
// program handles its signal, also if another is killed later.
func judgeStops(g goal, pods []*api.Pod) (killed string, isInTime bool) {
	if !g.startsRollout {
		killed, isInTime = g.app.Status.KilledAtStop, g.app.Status.StoppedInTime
	}

	for _, pod := range pods {
		if !wasStoppedAfterStart(pod) {
			continue
		}

		name := findKilledContainer(pod)
		if name == "" {
			exit := api.Deref(pod.Status.Containers[api.MainContainer].Last)
			hasEnded := pod.Status.Phase.HasEnded() && pod.Status.Phase != api.PhaseLost
			isInTime = isInTime || (hasEnded && exit.At.After(pod.Status.ReadyAt))

			continue
		}

		// The release that corrects these settings still has to kill the previous pods.
		had, has := pod.Spec.All()[name], g.app.Effective.All()[name]
		hasSameInit := api.Deref(had.InitProcess) == api.Deref(has.InitProcess)

		if hasSameInit && reflect.DeepEqual(pod.Spec.Stop, g.app.Effective.Stop) {
			killed = cmp.Or(killed, name)
		}
	}

	if isInTime {
		return "", true
	}

	return killed, false
}

// wasStoppedAfterStart reports whether a pod was told to stop after its program had started. Before that, the program
// may have no handler for the signal yet.
func wasStoppedAfterStart(pod *api.Pod) bool {
	readyAt := pod.Status.ReadyAt
	if !pod.Meta.IsDeleting() || readyAt.IsZero() {
		return false
	}

	return pod.Spec.Health != nil || pod.Meta.DeletedAt.Sub(readyAt) >= uncheckedStartTime
}

// findKilledContainer returns a container of the pod that was killed at the end of the grace period, or "".
func findKilledContainer(pod *api.Pod) string {
	for _, name := range slices.Sorted(maps.Keys(pod.Status.Containers)) {
		if api.Deref(pod.Status.Containers[name].Last).KilledBy == api.KilledByGrace {
			return name
		}
	}

	return ""
}
