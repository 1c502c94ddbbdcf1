// Package pool gives the nodes of pools their labels and taints, and removes the dead ones. It computes how many nodes
// each pool needs, and drains and names those that it does not. See decision 129.
//
// Invariants: a removal never makes the cluster give up data, a disk or a pod for which it would wait otherwise. A
// removable machine has no pod, and gets none until returnDelay after it was last listed.
package pool

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// recheckInterval is how often a dead node is checked. That saves watching all pods, volumes, images and apps.
const recheckInterval = 5 * time.Second

var (
	nodesByPool = reconcile.NewIndex(api.Nodes, func(n *api.Node) []string {
		if api.PoolOf(n) == "" {
			return nil
		}

		return []string{api.PoolOf(n)}
	})
	nodesByAddress    = reconcile.NewIndex(api.Nodes, func(n *api.Node) []string { return []string{n.Status.Address} })
	appsByHostNode    = reconcile.NewIndex(api.Apps, func(a *api.App) []string { return a.Status.Rollout.HostNodes })
	imagesByLastNode  = reconcile.NewIndex(api.Images, func(i *api.Image) []string { return i.Status.LastNodes })
	imagesByFirstNode = reconcile.NewIndex(api.Images, func(i *api.Image) []string {
		return i.Status.Nodes[:min(len(i.Status.Nodes), 1)]
	})
	volumesByUser = reconcile.NewIndex(api.Volumes, func(v *api.Volume) (nodes []string) {
		for _, a := range v.Status.Driver.Attachments {
			nodes = append(nodes, a.Node)
		}

		return nodes
	})
)

// NewNodeLoop returns the controller that updates and removes the nodes of pools.
func NewNodeLoop() reconcile.Loop {
	selectDeclared := func(p *api.NodePool) any { return []any{p.Meta.Labels, p.Effective, p.Status.Surplus} }

	return reconcile.Loop{
		Name: "pool-node",
		Watch: []reconcile.Source{
			reconcile.On(api.Nodes, func(_ *reconcile.Snapshot, n *api.Node) []api.Ref {
				return reconcile.If(api.PoolOf(n) != "", n.Ref())
			}),
			reconcile.OnChange(api.NodePools, selectDeclared, func(s *reconcile.Snapshot, p *api.NodePool) []api.Ref {
				return reconcile.ListRefs(api.Nodes, nodesByPool.List(s, "", p.Meta.Name)...)
			}),
		},
		Reconcile: reconcileNode,
	}
}

func reconcileNode(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	n := reconcile.Get(r.Snapshot, api.Nodes, "", r.Ref.Name)
	if n == nil || api.PoolOf(n) == "" {
		return 0, nil
	}

	pool := reconcile.Get(r.Snapshot, api.NodePools, "", api.PoolOf(n))
	if next := followPool(pool, n); !api.HasSameLabelsAndTaints(n, next) || next.Spec.Drain != n.Spec.Drain {
		// With an older status of the pool, this could open a node that is listed as removable by now.
		unchanged := r.Snapshot.RequireUnchanged(api.NodePools.Ref("", api.PoolOf(n)))
		return 0, batch.Apply(ctx, r, []batch.Write{batch.Put(api.Nodes, next)}, unchanged)
	}

	next := *n
	next.Status.Kept = ""

	// A machine that ends right after its join is never declared dead.
	if health := n.Status.Health; !health.IsLive() || health.Verdict == api.VerdictJoining {
		requeueAfter = recheckInterval

		// A machine cannot come back while no server leads, so that time does not count.
		deadFor := min(clock.Since(health.Since, api.Now()), time.Since(r.ResumedAt()))

		var isRemoved bool
		if isRemoved, next.Status.Kept = planRemoval(r.Snapshot, pool, n, deadFor); isRemoved {
			r.Log.Info("removing dead node of a pool", "ref", r.Ref, "pool", api.PoolOf(n), "since", health.Since)
			return 0, batch.Apply(ctx, r, []batch.Write{batch.Delete(r.Ref, n.Meta.UID)})
		}
	}

	if next.Status.Kept != n.Status.Kept {
		_, err = client.Of(r.Client, api.Nodes).PutPart(ctx, &next, "kept")
	}

	return requeueAfter, err
}

// followPool returns a node with the labels, the taints and the drain that its pool gives it. That is nil if it was
// deleted. A drain of a person stays.
func followPool(pool *api.NodePool, n *api.Node) *api.Node {
	next := new(*n)

	var step api.SurplusStep
	if pool != nil {
		next = api.AsNodeOf(pool, *n)
		step = pool.Status.FindSurplus(n.Meta.Name).Step
	}

	switch isLeaving := step != "" && step != api.SurplusWaiting; {
	case isLeaving && n.Spec.Drain == nil:
		next.Spec.Drain = api.NewSurplusDrain()
	case !isLeaving && isSurplusDrain(n):
		next.Spec.Drain = nil
	}

	return next
}

// planRemoval decides whether to remove a dead node now. kept is why it needs a person, or "". The pool is nil if it
// was deleted.
func planRemoval(
	snap *reconcile.Snapshot, pool *api.NodePool, n *api.Node, deadFor time.Duration,
) (isRemoved bool, kept string) {
	// The machines of a restored cluster may still be with the original.
	if data := describeData(snap, n); data != "" || snap.IsPassive() {
		return false, data
	}

	spec := api.Deref(pool).Spec.WithDefaults()
	use := describeUse(snap, n)

	if deadFor >= spec.RemoveAfter.D() {
		return use == "", use
	}

	// Dead nodes must not keep their replacements out. The other controllers first get time to note what they had.
	isCrowded := pool != nil && len(nodesByPool.List(snap, "", pool.Meta.Name)) >= spec.MaxWithDead()

	return isCrowded && use == "" && !n.Status.Health.IsLive() && deadFor >= recheckInterval, ""
}

// describeData returns which data only the node has, or "".
func describeData(snap *reconcile.Snapshot, n *api.Node) string {
	name := n.Meta.Name

	for _, index := range []string{"node", "source"} {
		if volumes := reconcile.By(snap, api.Volumes, index, "", name); len(volumes) > 0 {
			return fmt.Sprint("it has the data of ", volumes[0].Ref())
		}
	}

	if apps := appsByHostNode.List(snap, "", name); len(apps) > 0 {
		return fmt.Sprint("it has a host directory of ", apps[0].Ref())
	}

	// A job records no host node, so only the pods of the runs that it keeps tell where its data is.
	for _, pod := range reconcile.By(snap, api.Pods, "node", "", name) {
		if pod.Spec.Job != "" && pod.Spec.Target == "" && pod.Spec.WritesHost() != "" {
			return fmt.Sprint("it has a host directory of ", api.WorkloadOf(pod))
		}
	}

	if images := imagesByLastNode.List(snap, "", name); len(images) > 0 {
		return "it has the last copy of image " + api.ShortImage(images[0].Spec.Reference())
	}

	if len(n.Status.Volumes.Orphaned) > 0 {
		return "it has data that belongs to no volume"
	}

	return ""
}

// describeUse returns what the node may still run or mount, or "". That usually ends by itself, as with a run lease.
func describeUse(snap *reconcile.Snapshot, n *api.Node) string {
	for _, pod := range reconcile.By(snap, api.Pods, "node", "", n.Meta.Name) {
		endsWithNode := pod.Spec.Target != "" && pod.Spec.OnIsolation == ""
		if !pod.Status.Phase.HasEnded() && !endsWithNode {
			return fmt.Sprint("it may still run ", pod.Ref())
		}
	}

	// The CSI controller takes the deletion of a node for proof that it no longer writes to its disks.
	if volumes := volumesByUser.List(snap, "", n.Meta.Name); len(volumes) > 0 {
		return fmt.Sprint("it may still have mounted ", volumes[0].Ref())
	}

	return ""
}
