package dryrun

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// evacuationTime is shorter than the deadline of the drain, at which unready pods would stop without a replacement.
const evacuationTime = time.Hour

var pendingPods = reconcile.NewSubset(api.Pods, func(pod *api.Pod) bool {
	return pod.Spec.Node == "" && pod.Spec.Target == "" && !workload.HasEnded(pod)
})

// Close cordons nodes, so that no evacuation moves pods there.
func (r *Run) Close(nodes []*api.Node) {
	var writes []api.ObjectWrite

	for _, n := range nodes {
		next := *n
		next.Spec.Cordoned = true
		next.Effective.Cordoned = true
		writes = append(writes, put(&next))
	}

	r.write(writes...)
}

// Evacuate drains a node, and reports whether all its pods then run on other nodes, without a new node, a preemption
// or an outage. If not, it undoes the drain, and all that has followed from it.
func (r *Run) Evacuate(ctx context.Context, name string) bool {
	if r.work > maxWork {
		return false
	}

	before, now, disruptions := r.snap, r.now, r.disruptions
	clear(r.replaced)
	clear(r.due) // what still polls has waited in vain before

	n := *reconcile.Get(r.snap, api.Nodes, "", name)
	n.Meta.WrittenAt = r.now
	n.Spec.Drain = api.NewSurplusDrain()
	n.Effective.Drain = n.Spec.Drain
	writes := []api.ObjectWrite{put(&n)}

	// A real job runs to its end. Without room for it elsewhere, the next one would need this node again.
	for _, pod := range r.listStaying(name) {
		if pod.Spec.App == "" {
			writes = append(writes, r.stop(pod))
		}
	}

	r.write(writes...)
	hasRoom := func() bool { return len(pendingPods.List(r.snap, "")) <= len(pendingPods.List(before, "")) }

	// Most nodes are needed, which the first seconds show.
	if r.settle(ctx, time.Second, false); hasRoom() {
		r.settle(ctx, evacuationTime, false)
	}

	if len(r.listStaying(name)) == 0 && hasRoom() && r.disruptions == disruptions && ctx.Err() == nil {
		return true
	}

	r.restore(before)
	r.now = now

	return false
}

// listStaying returns the pods of a node that neither stop nor belong to a per_node app.
func (r *Run) listStaying(node string) []*api.Pod {
	return slices.DeleteFunc(reconcile.By(r.snap, api.Pods, "node", "", node), func(pod *api.Pod) bool {
		return pod.Spec.Target != "" || pod.Meta.IsDeleting() || pod.Status.Phase.HasEnded()
	})
}

// restore undoes the writes since a snapshot. Pods are removed first, because the scheduler expects that none loses
// its node.
func (r *Run) restore(before *reconcile.Snapshot) {
	var removals, writes []api.ObjectWrite

	for _, ref := range slices.SortedFunc(maps.Keys(r.replaced), compareRefs) {
		if ref.Kind == api.Pods.Name {
			removals = append(removals, api.ObjectWrite{Ref: ref})
		}

		writes = append(writes, api.ObjectWrite{Ref: ref, Object: before.Find(ref)})
	}

	r.write(removals...)
	r.write(writes...)
}
