// Package app keeps the pods of apps as they are declared: it rolls out changes, rolls back failed
// ones, replaces failed and evicted pods, and scales.
//
// A pod that must leave its node is replaced like one of an old revision. So surge and min_available are enforced in
// one place, without an eviction API or disruption budgets.
//
// A rollout proves the version with one pod for healthy_for, and then moves in waves. Waiting for each pod would add
// healthy_for for every replica. Not waiting at all would replace every pod with a version that crashes after three
// seconds. Package gate can also hold or fail it, by what its pods answer through routes.
//
// The autoscaler asks agents and edges on demand, because stored metrics would outweigh all other writes. An app scales
// to zero in two steps, since a request may arrive at any time: its endpoints drain, and its pods stop only when all
// edges report no request. A silent edge counts as busy.
//
// Invariants: ComputePlan is pure, and a plan does not depend on messages. A plan may be applied
// completely, partly or not at all: the next one leads to the same result. Updates and evictions keep
// min_available pods ready. No two pods of an ordinal run at the same time.
package app

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/gate"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// Scheduler chooses nodes for pods before they are created.
type Scheduler interface {
	// AssignNodes sets the nodes of the pods. Pods that fit no node stay without one, and unfit counts
	// them. The caller must call done after it has tried to create the pods.
	AssignNodes(pods []*api.Pod) (unfit int, done func(created bool))
}

// maxNodePreconditions limits the nodes that one transaction checks, because the store limits its keys.
const maxNodePreconditions = 100

var (
	perNodeApps = reconcile.NewSubset(api.Apps, func(a *api.App) bool { return api.Deref(a.Effective.PerNode) })
	// appsWithoutPullSecret wait for the default pull secret of their namespace.
	appsWithoutPullSecret = reconcile.NewSubset(api.Apps, func(a *api.App) bool {
		return api.Deref(a.Status.Refused).Reason == api.ReasonMissingSecret
	})
	volumesByAttachment = reconcile.NewIndex(api.Volumes, func(v *api.Volume) []string {
		return v.Status.Driver.Nodes()
	})
)

type controller struct {
	scheduler  Scheduler // may be nil
	autoscaler *autoscaler
	demand     *demandMonitor
	gate       *gate.Monitors

	// roomFreedAt has the time at which the last stopping pod of an app has ended. It is zero while pods stop.
	// After that time, the plan gives the scheduler schedulingGrace to place waiting pods in the freed room.
	roomFreedAt sync.Map // api.Ref -> time.Time
}

// NewLoops returns the loops of the app controller. Without a scheduler, pods are created without nodes.
func NewLoops(scheduler Scheduler) []reconcile.Loop {
	plans := reconcile.NewTrigger()
	c := &controller{
		scheduler:  scheduler,
		autoscaler: &autoscaler{plans: plans},
		demand:     &demandMonitor{plans: plans},
		gate:       &gate.Monitors{Plans: plans, IsRouted: isRouted, MayStopFirst: mayStopFirst},
	}

	watch := slices.Concat(listSources(), workload.OnContents(listUsers), c.demand.sources())
	watch = append(watch, plans.Source())

	return append([]reconcile.Loop{
		{Name: "app", Workers: 4, Watch: watch, Reconcile: c.reconcile},
		c.autoscaler.newLoop(),
		c.demand.newLoop(),
	}, c.gate.NewLoops()...)
}

// listSources returns the changes that decide where the pods of an app run.
func listSources() []reconcile.Source {
	return []reconcile.Source{
		reconcile.Each(api.Apps),
		reconcile.OwnerOf(api.Pods, api.Apps, func(p *api.Pod) string { return p.Spec.App }),
		reconcile.OwnerOf(api.Volumes, api.Apps, func(v *api.Volume) string { return api.AppOfVolume(&v.Meta) }),
		reconcile.On(api.Volumes, listAppsOfMove),
		workload.OnNodes(listAppsOfNode),
		reconcile.OnChange(api.Namespaces, workload.SelectPolicy, listPerNodeApps),
		onPause,
	}
}

// listAppsOfNode returns the apps that a change of a node may affect: those that have pods there, and
// all per_node apps.
func listAppsOfNode(snap *reconcile.Snapshot, n *api.Node) []api.Ref {
	refs := reconcile.ListRefs(api.Apps, perNodeApps.List(snap, "")...)
	for _, pod := range reconcile.By(snap, api.Pods, "node", "", n.Meta.Name) {
		if pod.Spec.App != "" {
			refs = append(refs, api.Apps.Ref(pod.Meta.Namespace, pod.Spec.App))
		}
	}

	return refs
}

// listAppsOfMove returns the apps with pods that may stay on a drained node until a volume has moved.
func listAppsOfMove(snap *reconcile.Snapshot, v *api.Volume) (refs []api.Ref) {
	if v.Status.Move.Step == "" {
		return nil
	}

	for _, name := range v.Status.UsedBy {
		if pod := reconcile.Get(snap, api.Pods, v.Meta.Namespace, name); pod != nil && pod.Spec.App != "" {
			refs = append(refs, api.Apps.Ref(v.Meta.Namespace, pod.Spec.App))
		}
	}

	return refs
}

// listPerNodeApps returns the per_node apps of a namespace. Its policy decides which nodes get their pods.
func listPerNodeApps(snap *reconcile.Snapshot, namespace *api.Namespace) []api.Ref {
	return reconcile.ListRefs(api.Apps, perNodeApps.List(snap, namespace.Meta.Name)...)
}

// listUsers returns the apps that use a config or secret, or may wait for it.
func listUsers(snap *reconcile.Snapshot, namespace, content string) []api.Ref {
	users := append(appsWithoutPullSecret.List(snap, namespace),
		workload.AppsByContent.List(snap, namespace, content)...)

	return reconcile.ListRefs(api.Apps, users...)
}

func (c *controller) reconcile(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	snap := r.Snapshot
	app := reconcile.Get(snap, api.Apps, r.Ref.Namespace, r.Ref.Name)
	pods := reconcile.By(snap, api.Pods, "app", r.Ref.Namespace, r.Ref.Name)

	if app == nil {
		c.roomFreedAt.Delete(r.Ref)

		// The plan for a deleted app removes the pods that it has left.
		return 0, c.apply(ctx, r, nil, ComputePlan(nil, workload.State{Pods: pods}), nil)
	}

	contents := workload.NewContentSource(snap, app.Meta.Namespace)
	contents.App = app

	state := workload.NewState(r, pods, api.Now())
	state.Resolve = contents.Resolve
	state.IsHealthyElsewhere = func(content, version, earlier string) bool {
		return isHealthyElsewhere(snap, state, app, content, version, earlier)
	}
	state.ListServed = func(node string) []*api.Pod { return listServed(snap, node) }
	state.HasAttachment = func(node, driver string) bool { return hasAttachment(snap, node, driver) }
	state.RoomFreedAt = c.trackStoppingPods(r.Ref, pods, state.Now)
	state.IsRouted = isRouted(snap, app)
	state.Gate = c.gate.Read(app)
	c.demand.observe(snap, app, &state)

	if isAutoscaled(app) {
		state.Scaled = c.autoscaler.countReplicas(app, state)
		state.Metric = c.autoscaler.findApp(app).findMetric(app)
	}

	// Only applying a plan shows what the API refuses and what fits the nodes. The next plan works around that, so that
	// one refused pod does not block the status and all other changes.
	for replans := 0; ; replans++ {
		p := ComputePlan(app, state)
		workload.AddLog(ctx, r, p.failure)

		preconditions := append(requireNodes(snap, state, p), workload.RequireMembers(snap, p.Stop)...)

		err := c.apply(ctx, r, app, p, preconditions)
		if err == nil {
			return p.requeueAfter, nil
		}

		canReplan := recordObstacle(&state, app, p, err)
		if !canReplan || replans == batch.MaxReplans {
			return 0, err
		}
	}
}

// recordObstacle adds to the state why a plan could not be applied. It returns whether that leads to another plan.
func recordObstacle(state *workload.State, app *api.App, p Plan, err error) (canReplan bool) {
	if noRoom, ok := errors.AsType[noRoomError](err); ok {
		state.MaxSurge = noRoom.surge
		return true
	}

	// AddFrom adds the objects that the API has refused to state.Refused, which the search below reads.
	hasNewRefusal := state.Refused.AddFrom(err)

	// A refused rollback would pause the release, so it is first tried with its earlier number of pods.
	if ref := batch.RefOf(api.Apps, app); p.keepsScale && state.Refused[ref] != nil {
		delete(state.Refused, ref)
		state.IsScaleRefused = true
	}

	// The quota has room for the pods before the first one that it refuses. If it has refused none, room is -1, and the
	// surge stays as it is.
	room := slices.IndexFunc(p.Create, func(pod *api.Pod) bool {
		return api.Deref(state.Refused[batch.RefOf(api.Pods, pod)]).Reason == api.ReasonQuota
	})
	if surge, isSmaller := p.shrinkSurge(room); room >= 0 && isSmaller {
		state.MaxSurge = surge
	}

	return hasNewRefusal
}

// trackStoppingPods returns when the last stopping pod of an app has ended, or zero. That pod is deleted at once,
// so only the controller knows the time.
func (c *controller) trackStoppingPods(ref api.Ref, pods []*api.Pod, now time.Time) time.Time {
	if slices.ContainsFunc(pods, isStopping) {
		c.roomFreedAt.Store(ref, time.Time{})
	} else {
		c.roomFreedAt.CompareAndSwap(ref, time.Time{}, now) // only right after pods were stopping
	}

	stored, _ := c.roomFreedAt.Load(ref)
	freedAt, _ := stored.(time.Time)

	return freedAt
}

// isHealthyElsewhere reports whether another app has completed a rollout with a version of a config, and has
// made none since. Only keys count that have another value in the earlier version.
func isHealthyElsewhere(
	snap *reconcile.Snapshot, state workload.State, app *api.App, content, version, earlier string,
) bool {
	return slices.ContainsFunc(workload.AppsByContent.List(snap, app.Meta.Namespace, content),
		func(other *api.App) bool {
			healthy := other.Status.LastHealthy()

			// A rollout without pods completes with any version, so it proves nothing.
			return other.Meta.Name != app.Meta.Name && healthy != nil && healthy.Healthy > 0 &&
				healthy.Contents[content] == version &&
				state.UsesChangedKey(other.Effective.PodTemplate, content, version, earlier)
		})
}

// listServed returns the pods on a node that belong to no per_node app. The pods of per_node apps, such as a log
// collector, serve them, and leave a drained node after them.
func listServed(snap *reconcile.Snapshot, node string) []*api.Pod {
	return workload.Filter(reconcile.By(snap, api.Pods, "node", "", node), func(pod *api.Pod) bool {
		app := reconcile.Get(snap, api.Apps, pod.Meta.Namespace, pod.Spec.App)
		return app == nil || !api.Deref(app.Effective.PerNode)
	})
}

// hasAttachment reports whether a node may have a volume of a driver.
func hasAttachment(snap *reconcile.Snapshot, node, driver string) bool {
	return slices.ContainsFunc(volumesByAttachment.List(snap, "", node), func(v *api.Volume) bool {
		return api.Deref(v.Effective.Driver).Name == driver
	})
}

// requireNodes returns the preconditions that the nodes on which a plan relies are unchanged: drained and tainted
// nodes, and dead ones that may still run a pod. Their state lets the plan create or stop more pods than usual.
func requireNodes(snap *reconcile.Snapshot, s workload.State, p Plan) []api.BatchPrecondition {
	// A plan that neither creates nor stops pods does no harm if a node has changed.
	if len(p.Create)+len(p.Stop) == 0 {
		return nil
	}

	required := map[api.BatchPrecondition]bool{}
	for _, pod := range s.Pods {
		node := api.Nodes.Ref("", pod.Spec.Node)
		if mayRunOnDeadNode(pod, s.Nodes) {
			required[snap.RequireUnchanged(node)] = true
		} else if eviction, _ := s.EvictionOf(pod); eviction.IsForced {
			required[snap.RequireSameSpec(node)] = true // its status changes with each pod that leaves
		}
	}

	preconditions := slices.SortedFunc(maps.Keys(required), func(a, b api.BatchPrecondition) int {
		return strings.Compare(a.Ref.Name, b.Ref.Name)
	})

	// Nodes beyond the limit are not checked: for them, the plan relies on the snapshot alone.
	return preconditions[:min(len(preconditions), maxNodePreconditions)]
}

// apply writes a plan in one transaction. app is nil if it was deleted. New pods first get nodes from the scheduler:
//   - If some fit no node and the surge can shrink, apply writes nothing and returns a noRoomError.
//   - If the API refuses a transaction whose pods have nodes, apply repeats it once without nodes.
func (c *controller) apply(
	ctx context.Context, r *reconcile.Request, app *api.App, p Plan, preconditions []api.BatchPrecondition,
) error {
	if p.StartsRollout {
		// Snapshots lack the spec as the user wrote it. If the app has changed since the snapshot, this reads a newer
		// spec, but the transaction then fails.
		declared, err := client.Edit(r.Client, api.Apps).GetDeclared(ctx, r.Ref.Namespace, r.Ref.Name)
		if err != nil {
			return fmt.Errorf("read the declared spec of %s: %w", r.Ref, err)
		}

		// If the API refuses its pods, the same plan has already rolled the new rollout back.
		started := &p.Status.Rollout
		if started.IsRollback() {
			started = &p.Status.History[0]
		}

		started.Spec = declared.Spec
	}

	// A rollback may also restore earlier versions of configs, provided that these are unchanged.
	unchanged, restores, err := restoreContents(r.Snapshot, app, p.restores)
	if err != nil {
		return err
	}

	preconditions = append(preconditions, unchanged...)
	unfit, confirmNodes := 0, func(bool) {}

	// Pods with nodes are created from one template for each revision (batch.CreatePods). Stateful pods cannot share a
	// template, because each has its own ordinal and volumes. So they get their nodes after they have been created.
	if c.scheduler != nil && len(p.Create) > 0 && app.Effective.Stateful == nil {
		// The scheduler reserves room by UID, so the pods need theirs before the API has created them.
		for _, pod := range p.Create {
			pod.Meta.UID = api.NewUID()
		}

		p.createsWithNodes = true
		unfit, confirmNodes = c.scheduler.AssignNodes(p.Create)
	}

	// Not all new pods fit the nodes. Release their reservations, and let the caller plan again with a smaller surge.
	if surge, isSmaller := p.shrinkSurge(len(p.Create) - unfit); isSmaller {
		confirmNodes(false)
		return noRoomError{surge}
	}

	writes := append(p.Writes(r.Ref, app), restores...)
	if len(writes) == 0 {
		return nil // no pod is created, so there is nothing to confirm
	}

	r.LogPlan(p)

	err = batch.Apply(ctx, r, writes, preconditions...)
	confirmNodes(err == nil)

	if p.createsWithNodes && batch.IsRefusal(err) {
		// A pod may not fit its node any more, so the scheduler binds all pods later. If the API refuses
		// the pods themselves, the errors of single writes name them.
		r.Log.Info("API refused pods with nodes, creating them without", "ref", r.Ref, "error", err)

		p.createsWithNodes = false
		for _, pod := range p.Create {
			pod.Spec.Node = ""
		}

		err = batch.Apply(ctx, r, append(p.Writes(r.Ref, app), restores...), preconditions...)
	}

	if err != nil {
		return err
	}

	recordRestores(ctx, r.Client, app, p.restores)
	batch.RecordEvents(ctx, r, r.Ref, p.events)

	return nil
}
