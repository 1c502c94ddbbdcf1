package app

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A pod that writes to a host directory would find it empty on another node. So the rollout records the host node
// of each ordinal, or one for all replicas, and later pods run only there.

// inheritHostNodes returns the host nodes for the rollout after previous, with "" where a new one may be chosen. A node
// that was deleted, or that placement excludes, is given up only with a change of the spec, which admission refuses
// until a user has given up the data there.
func inheritHostNodes(previous *api.Rollout, app *api.App, nodes map[string]*api.Node) []string {
	names := slices.Clone(previous.HostNodes)
	for i, name := range names {
		if previous.Generation != app.Meta.Generation && !app.Effective.KeepsHostNode(nodes[name]) {
			names[i] = ""
		}
	}

	return names
}

// findHostNodes returns the host nodes of a rollout by ordinal. An ordinal that has none yet gets the node of its pod.
// Replicas without ordinals share index 0.
func findHostNodes(ro api.Rollout, app *api.App, s workload.State) []string {
	if !app.Effective.StaysWithHost() {
		return ro.HostNodes
	}

	for _, pod := range s.Pods {
		node := pod.Spec.Node
		ordinal := api.Deref(pod.Spec.Ordinal)

		// No node is recorded for two ordinals, because they would share its directory.
		isKnown := ro.HostNode(ordinal) != "" || slices.Contains(ro.HostNodes, node)
		if isKnown || pod.Spec.WritesHost() == "" || !app.Effective.KeepsHostNode(s.Nodes[node]) {
			continue
		}

		names := make([]string, max(len(ro.HostNodes), ordinal+1)) // snapshots share the previous list
		copy(names, ro.HostNodes)
		names[ordinal] = node
		ro.HostNodes = names
	}

	return ro.HostNodes
}

// findHostNode returns the only node on which a pod of the revision may run, or "".
func (r revision) findHostNode(ordinal int) string {
	if !r.staysWithHost {
		return ""
	}

	return r.rollout.HostNode(ordinal)
}

// awaitsHostNode reports whether further replicas must wait until one of the pods has chosen the node for all.
func (r revision) awaitsHostNode(pods []*api.Pod) bool {
	if !r.staysWithHost || r.findHostNode(0) != "" {
		return false
	}

	return slices.ContainsFunc(pods, func(pod *api.Pod) bool {
		return pod.Spec.Revision == r.name && pod.Spec.Node == "" && pod.Spec.HostNode == ""
	})
}
