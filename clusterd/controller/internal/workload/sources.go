package workload

import (
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// OnNodes is like reconcile.On, but ignores the routine reports of nodes: free disk space, keys, and the progress
// within a phase of a drain. It is for plans that read many objects, and none of those fields.
func OnNodes(refs func(*reconcile.Snapshot, *api.Node) []api.Ref) reconcile.Source {
	return reconcile.OnChange(api.Nodes, func(n *api.Node) any {
		status := n.Status
		status.Volumes.Free = ""
		status.Keys = api.KeyIDs{}

		if drain := status.Drain; drain != nil {
			status.Drain = &api.DrainStatus{Phase: drain.Phase, StartedAt: drain.StartedAt, StopsAt: drain.StopsAt}
		}

		return []any{n.Meta.Generation, n.Meta.Labels, n.Meta.IsDeleting(), n.Effective, status}
	}, refs)
}

// SelectPolicy is for reconcile.OnChange. It leaves out the usage of a namespace, which each run of a job changes.
func SelectPolicy(ns *api.Namespace) any { return []any{ns.Effective, ns.Meta.IsDeleting()} }

// SelectEnd is for reconcile.OnChange, if a plan depends only on which pods exist and have not ended.
func SelectEnd(pod *api.Pod) any { return pod.Status.Phase.HasEnded() }
