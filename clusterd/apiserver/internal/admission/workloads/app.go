package workloads

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/volumes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// AppRules are the admission rules of apps. When Terraform replaces the resource of an app, Replace sets
// status.intent.restart, so that the app gets new pods.
var AppRules = admission.Rules{
	Admit:   admitApp,
	Replace: func(t *admission.Txn, o *state.Object) error { return restartWorkload(o, t.Now, "intent", "restart") },
	Charge:  chargeApp,
	Observe: observeWorkload,
	Plan:    planWorkload,

	CheckDeletion: checkWorkloadDeletion,
	Workload: &admission.WorkloadRules{
		PodIndex: "app",
		PlanPods: planAppPods,
		GetTemplates: func(o api.Any) (declared, effective api.PodTemplate) {
			app := o.(*api.App)
			return app.Spec.PodTemplate, app.Effective.PodTemplate
		},
		ApplyDefaults: applyAppDefaults,
	},
}

// applyAppDefaults gives an app the current defaults of its namespace only if its pods are replaced anyway. Otherwise
// a change of replicas would restart it, which no plan could foresee if the same apply changes the defaults.
//
// It starts with the current defaults. Those of a restored rollout replace them, or else the previous ones if the pods
// stay.
func applyAppDefaults(o api.Any, old *state.Object, in *admission.Write, defaults *api.Defaults) {
	app := o.(*api.App)

	// The nil is the image digests, which admitApp adds.
	app.Effective = app.Spec.Resolve(defaults, nil)

	// A new app keeps the current defaults. So does one whose Terraform resource is replaced, which restarts it.
	previous := state.View[*api.App](old)
	if previous == nil || in.Takeover.IsReplacement() {
		return
	}

	// A rollback takes the defaults of its rollout. With the current ones, it could start other pods than it had.
	if restored := previous.Status.RolloutOfNumber(in.RestoreRollout); in.RestoreRollout != 0 && restored != nil {
		app.Effective = previous.Resolve(app.Spec, &restored.Defaults)
		return
	}

	// Try the new spec with the previous defaults and digests. If the pods would stay, so do the defaults.
	declared := previous.Spec.PodTemplate
	effective := previous.Effective.PodTemplate
	kept := previous.Resolve(app.Spec, new(api.DefaultsOf(declared, effective)))
	revision := kept.Pinned(api.DigestsOf(declared, effective)).TemplateRevision()

	// A container that no longer declares its cpu or memory has no previous default to keep.
	if revision == previous.Effective.TemplateRevision() && !app.Spec.NeedsNewDefaults(declared) {
		app.Effective = kept
	} else {
		app.Effective = previous.Resolve(app.Spec, defaults)
	}
}

func admitApp(t *admission.Txn, old, o *state.Object, in *admission.Write) error {
	digests, err := admitPodTemplate(t, old, o, in)
	if err != nil {
		return err
	}

	app := in.Typed.(*api.App)
	app.Effective = app.Effective.Pinned(digests)

	if err := checkOwnMetric(app); err != nil {
		return err
	}

	// A plan only records these rejections and goes on, because a change of another object may resolve them.
	if err := t.PostponeBlocked(volumes.CheckAppWriters(t, app)); err != nil {
		return err
	}

	if err := t.PostponeBlocked(volumes.CheckOwners(t, app)); err != nil {
		return err
	}

	err = admission.CheckWorkloadPolicy(t, app.Ref(), app.Effective.PodTemplate, app.Spec.Access)
	if err := t.PostponeBlocked(err); err != nil {
		return err
	}

	return checkData(t, old, o, app, in.RestoreRollout != 0)
}

func chargeApp(t *admission.Txn, quota *api.Quota, old *state.Object, typed api.Any, r *admission.QuotaRequest) {
	previous := state.View[*api.App](old)

	app := typed.(*api.App)
	r.Before = addExpected(t, quota, previous, r.Before)
	r.After = addExpected(t, quota, app, r.After)
	r.PerPod = app.Effective.ChargePod()
	r.Surge = app.Effective.CountChargedSurge()
}

// addExpected returns the charge c of an app with what its controller will request next: the volumes of its
// ordinals, or the first pod with per_node. These are charged when they are created. Counting them before refuses
// the app, and so its plan, and not only a write in the middle of a rollout. app may be nil.
func addExpected(t *admission.Txn, quota *api.Quota, app *api.App, c api.Charge) api.Charge {
	switch {
	case app == nil:
		return c
	case app.Effective.Elastic(): // per_node
		return c.Max(app.Effective.ChargePod())
	case app.Effective.Stateful != nil:
		return c.Plus(chargeOrdinalVolumes(t, quota, app))
	}

	return c
}

// chargeOrdinalVolumes returns what the volumes of a stateful app will use in addition, once its controller has
// created and resized them.
func chargeOrdinalVolumes(t *admission.Txn, quota *api.Quota, app *api.App) (sum api.Charge) {
	sizes := map[string]api.Memory{}
	app.Effective.EachMount(func(_, _ string, m api.Mount) {
		if m.Size.Bytes() > sizes[m.Volume].Bytes() {
			sizes[m.Volume] = m.Size
		}
	})

	namespace := admission.ReadNamespace(t, app.Meta.Namespace) // the quota is from it
	mostObjects := quota.Limit(api.QuotaObjects)
	for ordinal := range app.Effective.MostReplicas() {
		for name, size := range sizes {
			spec := api.VolumeSpec{Size: size, Backup: namespace.Backup}

			o := t.Peek(state.Volumes.Key(app.Meta.Namespace, api.VolumeOfOrdinal(name, ordinal)))
			if existing := state.View[*api.Volume](o); existing != nil {
				spec.Backup = existing.Effective.Backup
			}

			missing := spec.Charge()
			missing[api.QuotaObjects] = 1

			if o != nil {
				missing = missing.Minus(o.Charge).Max(api.Charge{})
			}

			sum = sum.Plus(missing)
		}

		if sum[api.QuotaObjects] > mostObjects { // bounds the work for a hostile spec
			break
		}
	}

	return sum
}

// planAppPods adds the rollout and its warnings to p. It returns the field that declares the number of pods, or "".
func planAppPods(run *admission.DryRun, next api.Any, p *admission.Plan) (countField string) {
	old := state.View[*api.App](run.Old)

	app := next.(*api.App)
	warnUnrouted(p, run.Base, old, app)
	warnAboutMetricSource(p, run.Base, app)
	warnAboutData(p, run.Base, app)

	addRollout(p, old, app)
	warnDriverUpdate(p, old)

	switch {
	case app.Spec.Scale != nil:
		countField = "spec.scale.min"
	case api.Deref(app.Spec.PerNode):
		countField = "spec.per_node"
	case app.Spec.Replicas != nil:
		countField = "spec.replicas"
	}

	return countField
}

// addRollout adds how the change of an app replaces its current pods, and warns if all of them may be
// down at once. It adds nothing if the pods stay. Parameter old is nil for a new app.
func addRollout(p *admission.Plan, old, next *api.App) {
	if old == nil || old.Status.Replicas == 0 {
		return
	}

	if old.Effective.TemplateRevision() == next.Effective.TemplateRevision() {
		return
	}

	update := api.Deref(next.Effective.Update)
	mayStopAll := update.Surge.IsNone() && update.MinAvailable != nil && *update.MinAvailable == 0

	// An app that scales itself, or runs on each node, declares no replicas. Its status has the number.
	p.Rolls = &api.Rolls{
		Pods:        old.Status.Replicas,
		MaxParallel: update.CountParallel(*cmp.Or(next.Effective.Replicas, &old.Status.Desired)),
		Strategy:    update.Strategy,
		Outage:      update.Strategy == api.StrategyRecreate || mayStopAll,
	}
	if !p.Rolls.Outage {
		return
	}

	p.Warn(api.PlanWarning{
		Reason:  api.WarnOutage,
		Path:    "spec.update",
		Summary: p.Rolls.String(),
		Message: "The app is unavailable until new pods are ready. " + describeHold() + describeOutageAdvice(old, next),
	})
}

// describeHold returns a sentence on what clients notice of an outage, with a space after it.
func describeHold() string {
	return fmt.Sprintf("Its clients get errors, except that a route holds requests for %.0f seconds. ",
		api.DefaultHold.Seconds())
}

// describeOutageAdvice returns how to avoid the outage during a rollout, or why that is not possible.
func describeOutageAdvice(old, next *api.App) string {
	switch volume := next.Effective.Writes(); {
	case next.Spec.Stateful != nil && old.Status.Replicas == 1:
		return "The old pod always stops before its replacement starts, and the app has only one."
	case next.Spec.Stateful != nil || api.Deref(next.Spec.PerNode):
		return "An old pod always stops before its replacement starts. " +
			"To keep other pods running, set max_parallel below the number of pods."
	case volume != "":
		return "The old pod stops before the new one starts, because it writes to volume " + volume + ". " +
			`If both may write at once, set writers = "node" for the volume, and surge = 1 with strategy = "rolling".`
	case next.Effective.WritesHost() != "":
		return "The old pod stops before the new one starts, because it can write to " + next.Effective.WritesHost() +
			" on its node. If it only reads, set read_only = true. If both may write at once, set surge = 1."
	}

	return "To avoid this, set strategy = \"rolling\" and surge = 1: then new pods are ready before old ones stop."
}

// warnDriverUpdate adds a warning if the write replaces the pods of a driver that mounts volumes. old may be nil.
func warnDriverUpdate(p *admission.Plan, old *api.App) {
	// A new app has no p.Rolls, so old is only read if it is not nil.
	if p.Rolls == nil || !old.Effective.Driver.ServesNode() {
		return
	}

	p.Warn(api.PlanWarning{
		Reason:  api.WarnDriverUpdate,
		Path:    "spec.driver",
		Summary: "The pods of driver " + old.Effective.Driver.Name + " are replaced",
		Message: "Mounts that a process of the driver serves, as with FUSE, end with its pod. " +
			"The pods that use them then fail and are replaced. To avoid that, drain the nodes first.",
	})
}

// warnUnrouted warns if a changed app scales by requests, and no route leads to it. A new app gets no warning: its
// route refers to it, so the same plan creates that route afterwards. Parameter old may be nil.
func warnUnrouted(p *admission.Plan, snap *state.Snapshot, old, app *api.App) {
	if old == nil || !app.Effective.NeedsRoute() {
		return
	}

	if !hasRoute(snap, app) {
		p.Warn(api.NewNoRouteWarning(app))
	}
}

// hasRoute reports whether a route leads to a service of an app.
func hasRoute(snap *state.Snapshot, app *api.App) bool {
	isOwn := map[api.Ref]bool{}

	snap.EachWhereIn(state.Services, app.Meta.Namespace, "app", app.Meta.Name, func(o *state.Object) bool {
		isOwn[o.Ref()] = true
		return true
	})

	routes := state.Search(snap, api.Routes, state.UsersOf(app.Meta.Namespace))

	return slices.ContainsFunc(routes, func(r *api.Route) bool {
		return slices.ContainsFunc(api.ListWokenServices(r), func(service api.Ref) bool { return isOwn[service] })
	})
}

// WakeApp asks the controller to end the sleep of the app behind a service. It writes at most once for each sleep,
// and does nothing if there is no sleeping app. The caller authorizes the request.
func WakeApp(t *admission.Txn, service api.Ref) (err error) {
	svc := state.View[*api.Service](t.Peek(state.Services.Key(service.Namespace, service.Name)))
	if svc == nil {
		return nil
	}

	old := t.Read(state.Apps.Key(svc.Meta.Namespace, svc.Effective.App))

	app := state.View[*api.App](old)
	if app == nil {
		return nil
	}

	// status.wake names the sleep to end by its start time. If they are equal, the request was already written.
	status := &app.Status
	if !status.IsSleeping() || status.Wake.Equal(status.Sleep.Since) {
		return nil
	}

	o := old.Copy()

	o.Status, err = admission.SetField(old.Status, status.Sleep.Since, "wake")
	if err != nil {
		return fmt.Errorf("wake %s: %w", old.Ref(), err)
	}

	return t.Put(o)
}
