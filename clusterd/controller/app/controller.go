// Package app keeps the pods of apps as they are declared: it rolls out changes, rolls back failed
// ones, replaces failed and evicted pods, and scales.
//
// Invariants: ComputePlan is pure, and a plan does not depend on messages. A plan may be applied
// completely, partly or not at all: the next one leads to the same result. Updates and evictions keep
// min_available pods ready. No two pods of an ordinal run at the same time.
package app

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// Scheduler chooses nodes for pods before they are created.
type Scheduler interface {
	// AssignNodes sets the nodes of the pods. Pods that fit no node stay without one, and unfit counts
	// them. The caller must call done after it has tried to create the pods.
	AssignNodes(pods []*api.Pod) (unfit int, done func(created bool))
}

type controller struct {
	client     *client.Client
	apps       *client.Kind[*api.App]
	caches     *reconcile.Caches
	scheduler  Scheduler // may be nil
	autoscaler *autoscaler
	demand     *demandMonitor
	log        hclog.Logger

	wroteApp     reconcile.Written
	wrotePods    reconcile.Written
	wroteConfigs reconcile.Written
	wroteSecrets reconcile.Written

	// uncertain has the stateful apps for which the last transaction may or may not have been committed.
	uncertain sync.Map // api.Ref -> bool
	// roomFreedAt has the time at which the last stopping pod of an app has ended. It is zero while pods stop.
	roomFreedAt sync.Map // api.Ref -> time.Time
}

// NewLoops returns the loops of the app controller. Without a scheduler, pods are created without nodes.
func NewLoops(c *client.Client, caches *reconcile.Caches, scheduler Scheduler, log hclog.Logger) []reconcile.Loop {
	ctrl := &controller{
		client:     c,
		apps:       client.Of(c, api.Apps),
		caches:     caches,
		scheduler:  scheduler,
		autoscaler: newAutoscaler(c),
		demand:     newDemandMonitor(c, caches),
		log:        log.Named("app"),
	}

	caches.Apps.AddIndex(workload.ByRefusal, func(a *api.App) []string {
		return workload.ListRefusal(a.Status.Refused)
	})

	apps := reconcile.Loop{
		Name:    "app",
		Workers: 4,
		Watch: []reconcile.Source{
			caches.Apps.Each(),
			caches.Pods.Refs(func(p *api.Pod) []api.Ref {
				if p.Spec.App == "" {
					return nil
				}

				return []api.Ref{api.Apps.Ref(p.Meta.Namespace, p.Spec.App)}
			}),
			caches.Volumes.Refs(func(v *api.Volume) []api.Ref {
				if api.AppOfVolume(&v.Meta) == "" {
					return nil
				}

				return []api.Ref{api.Apps.Ref(v.Meta.Namespace, api.AppOfVolume(&v.Meta))}
			}),
			caches.Volumes.Refs(ctrl.listAppsOfMove),
			caches.Nodes.Refs(ctrl.listAppsOfNode),
			caches.Namespaces.Refs(ctrl.listPerNodeApps),
			caches.Configs.Refs(func(c *api.Config) []api.Ref {
				return ctrl.listUsers(c.Meta.Namespace, "config/"+c.Meta.Name)
			}),
			caches.Secrets.Refs(func(s *api.Secret) []api.Ref {
				return ctrl.listUsers(s.Meta.Namespace, "secret/"+s.Meta.Name)
			}),
			caches.Contents.Refs(func(c *api.Content) []api.Ref { return ctrl.listUsers(c.Meta.Namespace, c.Spec.Of) }),
		},
		Reconcile: ctrl.reconcile,
	}
	apps.Watch = append(apps.Watch, ctrl.demand.sources()...)

	return []reconcile.Loop{apps, ctrl.demand.newLoop()}
}

// listAppsOfNode returns the apps that a change of a node may affect: those that have pods there, and
// all per_node apps.
func (c *controller) listAppsOfNode(n *api.Node) (refs []api.Ref) {
	for _, app := range c.caches.Apps.List() {
		if api.Deref(app.Effective.PerNode) {
			refs = append(refs, batch.RefOf(api.Apps, app))
		}
	}

	for _, pod := range c.caches.Pods.By("node", "", n.Meta.Name) {
		if pod.Spec.App != "" {
			refs = append(refs, api.Apps.Ref(pod.Meta.Namespace, pod.Spec.App))
		}
	}

	return refs
}

// listAppsOfMove returns the apps with pods that may stay on a drained node until a volume has moved.
func (c *controller) listAppsOfMove(v *api.Volume) (refs []api.Ref) {
	if v.Status.Move.Step == "" {
		return nil
	}

	for _, name := range v.Status.UsedBy {
		if pod := c.caches.Pods.Get(v.Meta.Namespace, name); pod != nil && pod.Spec.App != "" {
			refs = append(refs, api.Apps.Ref(v.Meta.Namespace, pod.Spec.App))
		}
	}

	return refs
}

// listPerNodeApps returns the per_node apps of a namespace. Its powers decide which nodes get their pods.
func (c *controller) listPerNodeApps(namespace *api.Namespace) (refs []api.Ref) {
	for _, app := range c.caches.Apps.List() {
		if app.Meta.Namespace == namespace.Meta.Name && api.Deref(app.Effective.PerNode) {
			refs = append(refs, batch.RefOf(api.Apps, app))
		}
	}

	return refs
}

// listUsers returns the apps that use a config or secret, and those that wait for the default pull
// secret of the namespace.
func (c *controller) listUsers(namespace, of string) (refs []api.Ref) {
	for _, app := range c.caches.Apps.By(workload.ByRefusal, namespace, string(api.MissingSecret)) {
		refs = append(refs, batch.RefOf(api.Apps, app))
	}

	for _, app := range c.caches.Apps.By(workload.ByContent, namespace, of) {
		refs = append(refs, batch.RefOf(api.Apps, app))
	}

	return refs
}

func (c *controller) reconcile(ctx context.Context, ref api.Ref) (requeueAfter time.Duration, err error) {
	if err := c.awaitWrites(ctx, ref); err != nil {
		return 0, err
	}

	app := c.caches.Apps.Get(ref.Namespace, ref.Name)
	pods := c.caches.Pods.By("app", ref.Namespace, ref.Name)

	if app == nil {
		return 0, c.removeOrphans(ctx, ref, pods)
	}

	if _, isUncertain := c.uncertain.Load(ref); isUncertain {
		return 0, c.resolveUncertainty(ctx, ref)
	}

	if isRolloutRequested(app) {
		if err := workload.AwaitContents(ctx, c.caches, ref.Namespace, app.Effective.PodTemplate); err != nil {
			return 0, err
		}
	}

	err = workload.CheckVersionsCached(ctx, c.client, c.caches, ref.Namespace, app.Effective.PodTemplate)
	if err != nil {
		return 0, err
	}

	state := workload.NewState(c.caches, ref.Namespace, pods, api.Now())
	state.Resolve = workload.NewResolver(c.caches, ref.Namespace, listVersions(app))
	state.IsHealthyElsewhere = func(of, version string) bool { return c.isHealthyElsewhere(app, of, version) }
	state.ListServed = c.listServed
	state.HasAttachment = c.hasAttachment
	state.RoomFreedAt = c.trackStoppingPods(ref, pods, state.Now)
	c.demand.observe(app, &state)

	var nextScale time.Duration
	if app.Effective.Scale != nil && !app.Meta.IsDeleting() && !app.Status.IsSleeping() {
		state.Scaled, nextScale = c.autoscaler.countReplicas(ctx, app, pods, state.Demand)
	}

	for replans := 0; ; replans++ {
		p := ComputePlan(app, state)

		err := c.apply(ctx, ref, app, p)
		if err == nil {
			return workload.Earlier(p.requeueAfter, nextScale), nil
		}

		canReplan := recordObstacle(&state, p, err)
		if !canReplan || replans == batch.MaxReplans {
			return 0, err
		}
	}
}

// recordObstacle adds to the state why a plan could not be applied. It returns whether that leads to another plan.
func recordObstacle(state *workload.State, p Plan, err error) bool {
	if noRoom, ok := errors.AsType[noRoomError](err); ok {
		state.MaxSurge = noRoom.surge
		return true
	}

	hasNewRefusal := state.Refused.AddFrom(err)

	if surge, isSmaller := p.shrinkSurge(p.countWithinQuota(state.Refused)); isSmaller {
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
		c.roomFreedAt.CompareAndSwap(ref, time.Time{}, now)
	}

	stored, _ := c.roomFreedAt.Load(ref)
	freedAt, _ := stored.(time.Time)

	return freedAt
}

// removeOrphans removes the pods of an app that is missing in the cache, if the API does not have it either.
func (c *controller) removeOrphans(ctx context.Context, ref api.Ref, pods []*api.Pod) error {
	if len(pods) == 0 {
		c.forget(ref)
		return nil
	}

	if err := batch.CheckAbsent(ctx, c.apps, ref.Namespace, ref.Name); err != nil {
		return err
	}

	return c.apply(ctx, ref, nil, ComputePlan(nil, workload.State{Pods: pods}))
}

// isHealthyElsewhere reports whether another app has completed a rollout with a version of a config or
// secret, and has made none since.
func (c *controller) isHealthyElsewhere(app *api.App, of, version string) bool {
	return slices.ContainsFunc(c.caches.Apps.By(workload.ByContent, app.Meta.Namespace, of), func(other *api.App) bool {
		healthy := other.Status.LastHealthy()

		return other.Meta.Name != app.Meta.Name && healthy != nil && healthy.Healthy > 0 &&
			healthy.Contents[of] == version
	})
}

// listServed returns the pods on a node that belong to no per_node app.
func (c *controller) listServed(node string) []*api.Pod {
	return workload.Filter(c.caches.Pods.By("node", "", node), func(pod *api.Pod) bool {
		app := c.caches.Apps.Get(pod.Meta.Namespace, pod.Spec.App)
		return app == nil || !api.Deref(app.Effective.PerNode)
	})
}

// hasAttachment reports whether a node may have a volume of a driver.
func (c *controller) hasAttachment(node, driver string) bool {
	return slices.ContainsFunc(c.caches.Volumes.List(), func(v *api.Volume) bool {
		return api.Deref(v.Effective.Driver).Name == driver && v.Status.Driver.FindAttachment(node) != nil
	})
}

// awaitWrites waits until the caches show everything that the controller has written for the app. If
// a restored config were seen in its previous version, it would be rolled out again.
func (c *controller) awaitWrites(ctx context.Context, ref api.Ref) error {
	if err := c.caches.Apps.WaitForRevision(ctx, c.wroteApp.Of(ref)); err != nil {
		return err
	}

	if err := c.caches.Pods.WaitForRevision(ctx, c.wrotePods.Of(ref)); err != nil {
		return err
	}

	if err := c.caches.Configs.WaitForRevision(ctx, c.wroteConfigs.Of(ref)); err != nil {
		return err
	}

	return c.caches.Secrets.WaitForRevision(ctx, c.wroteSecrets.Of(ref))
}

// forget releases what the controller remembers about an app that does not exist any more.
func (c *controller) forget(ref api.Ref) {
	c.autoscaler.retainApps(c.caches.Apps.List())
	c.roomFreedAt.Delete(ref)

	for _, w := range []*reconcile.Written{&c.wroteApp, &c.wrotePods, &c.wroteConfigs, &c.wroteSecrets} {
		w.Forget(ref)
	}
}

// resolveUncertainty lets the next plan wait until the caches show the result of a transaction that may
// have been committed. Otherwise the plan could create a second pod of an ordinal.
func (c *controller) resolveUncertainty(ctx context.Context, ref api.Ref) error {
	app, err := c.apps.Get(ctx, ref.Namespace, ref.Name)
	if err != nil && !api.Is(err, api.NotFound) {
		return fmt.Errorf("read %s after a write without an answer: %w", ref, err)
	}

	if err == nil {
		c.wroteApp.Note(ref, app.Meta.Revision)
		c.wrotePods.Note(ref, app.Meta.Revision)
	}

	c.uncertain.Delete(ref)

	return batch.ErrStale
}

// apply writes a plan in one transaction. The transaction fails if the app has changed since the plan
// was computed.
func (c *controller) apply(ctx context.Context, ref api.Ref, app *api.App, p Plan) error {
	if p.StartsRollout {
		spec, err := c.readDeclaredSpec(ctx, ref, app.Meta.Generation)
		if err != nil {
			return err
		}

		p.Status.Rollout.Spec = spec
	}

	unchanged, restores, err := c.restoreContents(app, p.restores)
	if err != nil {
		return err
	}

	preconditions := append(requireUnchanged(ref, app), unchanged...)
	unfit, confirmNodes := c.assignNodes(app, &p)

	if surge, isSmaller := p.shrinkSurge(len(p.Create) - unfit); isSmaller {
		confirmNodes(false)
		return noRoomError{surge}
	}

	writes := append(p.Writes(ref, app), restores...)
	if len(writes) == 0 {
		return nil
	}

	if c.log.IsDebug() {
		c.log.Debug("plan", "ref", ref, "plan", p.String())
	}

	if app != nil && app.Effective.Stateful != nil {
		c.uncertain.Store(ref, true)
	}

	err = c.write(ctx, ref, preconditions, writes)
	confirmNodes(err == nil)

	if p.createsWithNodes && batch.IsRefusal(err) {
		// A pod may not fit its node any more, so the scheduler binds all pods later. If the API refuses
		// the pods themselves, the errors of single writes name them.
		c.log.Info("API refused pods with nodes, creating them without", "ref", ref, "error", err)

		p.createsWithNodes = false
		for _, pod := range p.Create {
			pod.Spec.Node = ""
		}

		err = c.write(ctx, ref, preconditions, append(p.Writes(ref, app), restores...))
	}

	if err != nil {
		return err
	}

	c.uncertain.Delete(ref)
	c.recordRestores(ctx, app, p.restores)
	batch.RecordEvents(ctx, c.client, c.log, ref, p.events)

	return nil
}

// requireUnchanged returns the precondition that an app is still as observed, or none for a nil app.
func requireUnchanged(ref api.Ref, app *api.App) []api.BatchPrecondition {
	if app == nil {
		return nil
	}

	// The generation is not enough, because intents, wakes and epochs are in the status.
	return []api.BatchPrecondition{{Ref: ref, UID: app.Meta.UID, Revision: app.Meta.Revision}}
}

// readDeclaredSpec returns the spec of an app as the user wrote it. It returns batch.ErrStale if the app has
// another generation by now.
func (c *controller) readDeclaredSpec(ctx context.Context, ref api.Ref, generation int64) (json.RawMessage, error) {
	declared, err := c.apps.GetDeclared(ctx, ref.Namespace, ref.Name)
	if err != nil {
		return nil, fmt.Errorf("read the declared spec of %s: %w", ref, err)
	}

	if declared.Meta.Generation != generation {
		return nil, batch.ErrStale
	}

	return declared.Spec, nil
}

// assignNodes lets the scheduler choose the nodes of new pods. Pods of stateful apps get theirs after
// they have been created. The caller must call done after it has tried to create the pods.
func (c *controller) assignNodes(app *api.App, p *Plan) (unfit int, done func(created bool)) {
	if c.scheduler == nil || len(p.Create) == 0 || app.Effective.Stateful != nil {
		return 0, func(bool) {}
	}

	for _, pod := range p.Create {
		pod.Meta.UID = api.NewUID()
	}

	p.createsWithNodes = true

	return c.scheduler.AssignNodes(p.Create)
}

// write sends the writes of a plan, and stores their revisions for awaitWrites.
func (c *controller) write(
	ctx context.Context, ref api.Ref, preconditions []api.BatchPrecondition, writes []batch.Write,
) error {
	return batch.Apply(ctx, c.client, preconditions, writes, func(written api.Ref, revision int64) {
		switch written.Kind {
		case api.Pods.Name:
			c.wrotePods.Note(ref, revision)
		case api.Configs.Name:
			c.wroteConfigs.Note(ref, revision)
		case api.Secrets.Name:
			c.wroteSecrets.Note(ref, revision)
		case api.Apps.Name:
			c.wroteApp.Note(ref, revision)
		}
	})
}
