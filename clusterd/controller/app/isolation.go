package app

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A node is isolated while it reaches no server, so it cannot renew its run lease: its time-limited permission to run
// stateful pods. Such a pod either stops when the lease ends, so that another node can take over its ordinal, or keeps
// running and is not replaced. See decisions 37 and 61.

// chooseIsolation returns on_isolation of a new pod with the template. With auto, a pod depends on the run lease
// only if a replacement could run on another node.
func chooseIsolation(app *api.App, t api.PodTemplate, s workload.State) string {
	if declared := app.Effective.Stateful.OnIsolation; declared != api.AutoIsolated {
		return declared
	}

	if hasLocalData(t, s) {
		return api.KeepIsolated
	}

	want := api.Deref(t.Placement)
	needs := app.Effective.Needs(s.Policy)

	// Count the nodes that could run the pod. Bad health and cordons are ignored, because they are temporary.
	candidates := 0
	for _, n := range s.Nodes {
		isSelected := api.SelectsAll(want.Require, api.PlacementLabels(n)) &&
			api.Untolerated(n.Spec.Taints, want.Tolerate) == ""
		if !isSelected || !workload.IsCapable(n, needs, t.Devices) {
			continue
		}

		// The cloud replaces the machine of a pool, and nobody confirms that the old one is off.
		if api.PoolOf(n) != "" {
			return api.StopIsolated
		}

		candidates++
	}

	if candidates == 1 {
		return api.KeepIsolated
	}

	return api.StopIsolated
}

// hasLocalData reports whether a pod writes to a host directory, or has a volume that is on one node or does not
// exist yet.
func hasLocalData(t api.PodTemplate, s workload.State) bool {
	return t.WritesHost() != "" || slices.ContainsFunc(t.Uses(), func(use api.VolumeUse) bool {
		return api.Deref(s.Volumes[use.Name]).Effective.Driver == nil
	})
}

// hasDeclaredIsolation reports whether a pod reacts to an isolated node as its app declares. Nodes that join or
// leave do not change that, because they must not restart pods.
func hasDeclaredIsolation(app *api.App, pod *api.Pod, s workload.State) bool {
	isAuto := app.Effective.Stateful.OnIsolation == api.AutoIsolated
	dependsOnNodes := isAuto && !hasLocalData(pod.Spec.PodTemplate, s)

	return dependsOnNodes || pod.Spec.OnIsolation == chooseIsolation(app, pod.Spec.PodTemplate, s)
}
