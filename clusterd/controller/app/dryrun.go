package app

import (
	"cmp"
	"encoding/json"
	"reflect"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// NewPlanner returns the app controller for a dry run. Nothing is measured there, so an app keeps its number of pods,
// and no request fails its rollout. countUnfit returns how many of the new pods of an app would get no node.
func NewPlanner(countUnfit func([]*api.Pod) int) workload.Planner {
	c := new(controller)

	plan := func(snap *reconcile.Snapshot, ref api.Ref, now time.Time) workload.Step {
		app := reconcile.Get(snap, api.Apps, ref.Namespace, ref.Name)
		pods := reconcile.By(snap, api.Pods, "app", ref.Namespace, ref.Name)

		state := workload.ReadState(snap, ref.Namespace, pods, now)
		state.Resolve = func(t api.PodTemplate) api.ResolvedContents { return assumeContents(app, t) }
		state.ListServed = func(node string) []*api.Pod { return listServed(snap, node) }
		state.RoomFreedAt = c.trackStoppingPods(ref, pods, now)

		p := ComputePlan(app, state)

		// Like apply, plan again with a smaller surge if the nodes have no room for all of it.
		if _, canShrink := p.shrinkSurge(0); canShrink {
			if surge, isSmaller := p.shrinkSurge(len(p.Create) - countUnfit(p.Create)); isSmaller {
				state.MaxSurge = surge
				p = ComputePlan(app, state)
			}
		}

		return p.toStep(app)
	}

	return workload.Planner{Watch: listSources(), Plan: plan}
}

// assumeContents returns the versions of configs and secrets that an app has now. Those that a new spec adds count as
// existing, because the same apply may create them.
func assumeContents(app *api.App, t api.PodTemplate) api.ResolvedContents {
	rollout := &app.Status.Rollout
	if rollout.Generation == app.Meta.Generation {
		return api.ResolvedContents{Contents: rollout.Contents}
	}

	contents := map[string]string{}
	for of := range t.UsedContents() {
		contents[of] = cmp.Or(rollout.Contents[of], "planned")
	}

	return api.ResolvedContents{Contents: contents}
}

// toStep is Writes for a dry run. app is nil if it does not exist.
func (p Plan) toStep(app *api.App) workload.Step {
	step := workload.Step{Stop: p.Stop, Finalize: p.Finalize, RequeueAfter: p.requeueAfter}

	for _, v := range p.Volumes {
		step.Put = append(step.Put, v.WithKind(api.Volumes.Name))
	}

	for _, pod := range p.Create {
		step.Put = append(step.Put, pod.WithKind(api.Pods.Name))
	}

	if app == nil {
		return step
	}

	p.Status.Rollout.Metric = app.Effective.Metric().ID() // as if its gauge had been read

	if reflect.DeepEqual(p.Status, app.Status) {
		return step
	}

	next := *app
	next.Status = p.Status

	switch rollout := &next.Status.Rollout; {
	case p.Rollback != nil:
		next.Meta.Generation = rollout.Generation
		next.Effective, _ = app.ReadSpec(rollout) // the plan has read it, too
	case p.StartsRollout:
		rollout.Spec, _ = json.Marshal(app.Spec) // it was decoded from JSON
	}

	step.Put = append(step.Put, next.WithKind(api.Apps.Name))

	return step
}
