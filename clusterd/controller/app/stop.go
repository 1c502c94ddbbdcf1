package app

import (
	"maps"
	"reflect"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// findKilledAtStop returns status.killed_at_stop. The pod that shows it is removed at once, so the app remembers it
// until its next rollout, which stops pods again.
func findKilledAtStop(g goal, pods []*api.Pod) string {
	if known := g.app.Status.KilledAtStop; known != "" && !g.startsRollout {
		return known
	}

	for _, pod := range pods {
		if !pod.Meta.IsDeleting() {
			continue
		}

		for _, name := range slices.Sorted(maps.Keys(pod.Status.Containers)) {
			if api.Deref(pod.Status.Containers[name].Last).KilledBy != api.KilledByGrace {
				continue
			}

			// The release that corrects these settings still has to kill the previous pods.
			had, has := pod.Spec.All()[name], g.app.Effective.All()[name]
			hasSameInit := api.Deref(had.InitProcess) == api.Deref(has.InitProcess)

			if hasSameInit && reflect.DeepEqual(pod.Spec.Stop, g.app.Effective.Stop) {
				return name
			}
		}
	}

	return ""
}
