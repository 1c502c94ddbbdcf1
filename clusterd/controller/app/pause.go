package app

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The namespace controller decides when each app of a paused namespace stops and starts (decision 138). A paused app
// keeps its rollout and its number of pods as they were. So nothing can fail or roll back meanwhile, and the first
// plan after the resume starts the rollout of whatever has changed.

// maxResumeWait is how long an app that is not ready delays the next ones. Its deadline can be a day, for a first
// restore, and a database that lacks the room for one member may serve all that time.
const maxResumeWait = 5 * time.Minute

// onPause enqueues the apps of a namespace when its pause lets others run.
var onPause = reconcile.OnChange(api.Namespaces,
	func(ns *api.Namespace) any { return []any{ns.Status.Pause.Phase == "", ns.Status.Pause.Running} },
	func(snap *reconcile.Snapshot, ns *api.Namespace) []api.Ref {
		// This also gets the previous state of the namespace, which covers the end of a pause.
		if ns.Status.Pause.Phase == "" {
			return nil
		}

		return reconcile.ListRefs(api.Apps, reconcile.List(snap, api.Apps, ns.Meta.Name)...)
	})

// planPause stops the pods of a paused app.
func planPause(app *api.App, s workload.State) (p Plan) {
	sets := newPodSets(s.Pods, app.Status.Rollout.Revision)
	p.Finalize = sets.ended

	// Members stop together, because the last ones could not leave without a quorum. Ordered ones stop in the reverse
	// order of their start: many programs want the member that stopped last to start first.
	stopped := sets.running()
	if api.Deref(app.Effective.Stateful).Order == api.OrderOrdered && len(stopped) > 0 {
		stopped = []*api.Pod{slices.MinFunc(stopped, compareLastFirst)}

		if slices.ContainsFunc(sets.stopping, func(pod *api.Pod) bool { return !mayRunOnDeadNode(pod, s.Nodes) }) {
			stopped = nil
		}
	}

	for _, pod := range stopped {
		p.stopPod(pod, api.ReasonPaused, "the namespace is paused")
	}

	p.Volumes = withVolumeProtection(nil, app, s)

	p.Status = app.Status
	p.countPods(sets.after(p.changes))
	p.Status.Reason = api.ReasonPaused
	p.Status.Message = api.DescribePause(app.Meta.Namespace)

	// These describe pods, so they would report a problem for the whole pause.
	p.Status.Primary = ""
	p.Status.LacksPrimary = false
	p.Status.Failures = 0
	p.Status.Refused = nil
	p.Status.MetricProblem = nil

	if !app.Status.IsPaused() {
		p.Status.Pause = api.AppPause{Since: s.Now}
		p.addEvent(api.ReasonPaused, "paused with its namespace")
	}

	return p
}

// planResume is ComputePlan from the end of an app's pause until its pods are back.
func planResume(app *api.App, s workload.State) Plan {
	next := *app

	if app.Status.IsPaused() {
		next.Status.Pause = api.AppPause{ResumedAt: s.Now}

		// The pause must not count towards the deadline of a rollout, or the delay of auto_promote.
		if ro := &next.Status.Rollout; ro.Phase == api.RolloutInProgress {
			ro.ProgressAt = s.Now
			ro.HeldSince = time.Time{}
		}
	}

	p := planRunning(&next, s)
	if app.Status.IsPaused() {
		p.addEvent(api.ReasonResumed, "resumed with its namespace")
	}

	st := &p.Status
	left := min(api.Deref(app.Effective.Update).Deadline.D(), maxResumeWait) - s.Age(st.Pause.ResumedAt)

	isRolling := st.Rollout.Phase == api.RolloutInProgress && st.Rollout.HeldSince.IsZero() // it has its own deadline
	isReady := st.Ready >= st.Desired && (!st.LacksPrimary || st.Desired == 0)
	hasFailed := st.Failures > 0 || (st.LastHealthy() == nil && st.Rollout.Phase == api.RolloutFailed)

	// The next apps wait for this one. If it is broken, it must not keep them paused forever.
	if !isRolling && (isReady || hasFailed || left <= 0) {
		st.Pause = api.AppPause{}
	} else {
		p.requeue(left)
	}

	return p
}
