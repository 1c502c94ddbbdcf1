// Package move moves volumes to other nodes: those whose node was changed, and those of drained nodes. It chooses
// the target, stops the pods when the copy is ready, and commits. The source node copies.
//
// Invariants: computePlan is pure. Volumes that one pod mounts move together, and are committed in one transaction.
// Before the commit the source has the volume, and after it the target. An attempt that has ended is never resumed.
package move

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// Scheduler chooses the targets of moves.
type Scheduler interface {
	// FindMoveTarget returns the best of the allowed nodes that has room for volumes and all their pods, or why
	// there is none.
	FindMoveTarget(volumes []*api.Volume, pods []*api.Pod, isAllowed func(node string) bool) (target, problem string)
	// IsSynced reports whether FindMoveTarget knows the whole cluster.
	IsSynced() bool
}

// syncDelay is how soon a plan follows while the scheduler of a new leader starts.
const syncDelay = 50 * time.Millisecond

// byMove is the index of the volumes that have a move, or may need one without a drain. Its only value is hasMove.
const byMove, hasMove = "move", "true"

type controller struct {
	client    *client.Client
	caches    *reconcile.Caches
	scheduler Scheduler
	log       hclog.Logger

	// Revisions of the last writes. There is one worker, so each choice of a target knows the previous ones.
	wroteVolumes int64
	wrotePods    int64
}

// NewLoop returns the controller of moves. It plans all moves of a namespace together.
func NewLoop(c *client.Client, caches *reconcile.Caches, scheduler Scheduler, log hclog.Logger) reconcile.Loop {
	ctrl := &controller{client: c, caches: caches, scheduler: scheduler, log: log.Named("move")}

	caches.Volumes.AddIndex(byMove, func(v *api.Volume) []string {
		if v.Status.Move.Step == "" && !api.IsMisplaced(v) {
			return nil
		}

		return []string{hasMove}
	})

	return reconcile.Loop{
		Name: "move",
		Watch: []reconcile.Source{
			caches.Volumes.Refs(ctrl.listByVolume),
			caches.Nodes.Refs(ctrl.listByNode),
			caches.Pods.Refs(ctrl.listByPod),
		},
		Reconcile: ctrl.reconcile,
	}
}

func namespaceOf(m *api.Meta) []api.Ref { return []api.Ref{api.Namespaces.Ref("", m.Namespace)} }

func (c *controller) listByVolume(v *api.Volume) []api.Ref {
	n := c.caches.Nodes.Get("", v.Status.Node)
	isDrained := n != nil && n.Effective.Drain != nil

	if v.Status.Move.Step == "" && !api.IsMisplaced(v) && !isDrained {
		return nil
	}

	return namespaceOf(&v.Meta)
}

func (c *controller) listByNode(n *api.Node) (refs []api.Ref) {
	volumes := c.caches.Volumes.By(byMove, "", hasMove)
	if n.Effective.Drain != nil {
		volumes = append(volumes, c.caches.Volumes.By("node", "", n.Meta.Name)...)
	}

	for _, v := range volumes {
		refs = append(refs, namespaceOf(&v.Meta)...)
	}

	return refs
}

func (c *controller) listByPod(pod *api.Pod) []api.Ref {
	if len(c.caches.Volumes.By(byMove, pod.Meta.Namespace, hasMove)) == 0 {
		return nil
	}

	return namespaceOf(&pod.Meta)
}

func (c *controller) reconcile(ctx context.Context, ref api.Ref) (requeueAfter time.Duration, err error) {
	if !c.scheduler.IsSynced() {
		return syncDelay, nil
	}

	if err := c.caches.Volumes.WaitForRevision(ctx, c.wroteVolumes); err != nil {
		return 0, err
	}

	if err := c.caches.Pods.WaitForRevision(ctx, c.wrotePods); err != nil {
		return 0, err
	}

	s := state{
		volumes:    listIn(c.caches.Volumes, ref.Name),
		pods:       listIn(c.caches.Pods, ref.Name),
		apps:       listIn(c.caches.Apps, ref.Name),
		jobs:       listIn(c.caches.Jobs, ref.Name),
		nodes:      c.caches.Nodes.ByName(),
		findTarget: c.scheduler.FindMoveTarget,
		newID:      api.NewUID(),
		now:        api.Now(),
	}

	p := computePlan(s)
	if len(p.changes) == 0 && len(p.stop) == 0 {
		return p.requeueAfter, nil
	}

	if c.log.IsDebug() {
		c.log.Debug("plan", "ref", ref, "plan", p.String())
	}

	if err := c.apply(ctx, p); err != nil {
		return 0, fmt.Errorf("write the moves of %s: %w", ref, err)
	}

	return p.requeueAfter, nil
}

// listIn returns the objects of a namespace, sorted by name.
func listIn[O api.Any](cache *reconcile.Cache[O], namespace string) (objects []O) {
	for o := range cache.All() {
		if o.GetMeta().Namespace == namespace {
			objects = append(objects, o)
		}
	}

	slices.SortFunc(objects, func(a, b O) int { return strings.Compare(a.GetMeta().Name, b.GetMeta().Name) })

	return objects
}

// apply writes a plan in one transaction, which requires that its volumes have not changed.
func (c *controller) apply(ctx context.Context, p plan) error {
	var (
		unchanged []api.BatchPrecondition
		writes    []batch.Write
	)

	for _, change := range p.changes {
		next := *change.volume
		next.Status.Node = change.node
		next.Status.Move = change.move

		write := batch.PutStatus(api.Volumes, &next)
		writes = append(writes, write)
		unchanged = append(unchanged, api.BatchPrecondition{Ref: write.Ref, Revision: next.Meta.Revision})
	}

	writes = append(writes, workload.DeletePods(nil, p.stop)...)

	err := batch.Apply(ctx, c.client, unchanged, writes, func(ref api.Ref, at int64) {
		if ref.Kind == api.Pods.Name {
			c.wrotePods = at
		} else {
			c.wroteVolumes = at
		}
	})
	if err != nil {
		return err
	}

	for _, change := range p.changes {
		batch.RecordEvents(ctx, c.client, c.log, batch.RefOf(api.Volumes, change.volume), change.listEvents())
	}

	for _, stop := range p.stop {
		batch.RecordEvents(ctx, c.client, c.log, batch.RefOf(api.Pods, stop.Pod), []api.Event{{
			Reason:  stop.Reason,
			Message: stop.Pod.Meta.Name + " is stopped: " + stop.Message,
			By:      eventSource,
		}})
	}

	return nil
}
