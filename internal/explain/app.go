package explain

import (
	"cmp"
	"fmt"
	"maps"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// rollbackNote is how long a rollback that has ended well is mentioned.
const rollbackNote = 24 * time.Hour

func (d *diagnosis) diagnoseApp(a *api.App) {
	st := &a.Status
	d.pods = d.cluster.Objects.ListPods(d.object)

	if st.IsPaused() {
		d.setPaused()
		d.activity.Since = st.Pause.Since

		if st.ObservedGeneration < a.Meta.Generation {
			d.summary = fmt.Sprintf("generation %d has not rolled out, because %s", a.Meta.Generation, d.summary)
		}

		return
	}

	// The main problem covers the causes that come before it.
	d.addRollouts(a)
	d.addPrimary(a)
	d.addObstacles(st.Missing, st.Refused)
	d.addPods(d.pods)
	d.addWakeProblems(a)
	d.adviseOnStuckDrains(st)
	d.addFacts(d.pods)
	d.assessApp(a)

	d.addFailedRequests(a)
	d.addRollback(a)
	d.addCanary(a)
	d.addSecretWaits("the app", st.SecretWaits, isRunning(a))
	d.addMetricProblem(a)

	// Once the app lacks pods, that problem says more, unless it only waits for a node.
	d.addCannotHeal(st.CannotHeal, "pod", !isShortOfPods(d.main) || d.isCovered())

	if st.Unrouted {
		fix := api.NewNoRouteWarning(a).Message
		d.addWarnings(newCause(d.object, api.ReasonNoRoute, "no route leads to the app", fix))
	}

	d.addMajority(a)
	d.addWayBack(a)
	d.addSlowStop(a)
}

// isRunning reports whether an app should have pods. Otherwise nothing that concerns them needs a person.
func isRunning(a *api.App) bool { return api.Desired(a) > 0 && !a.Status.IsSleeping() }

// addRollouts sets the summary from the current rollout, and adds its cause if it has failed.
func (d *diagnosis) addRollouts(a *api.App) {
	st := &a.Status

	// An app that scales itself, or runs on each node, declares no number.
	wanted := cmp.Or(api.Deref(a.Effective.Replicas), st.Replicas)
	// After a scale to zero, st.Replicas may still count a stopping pod, which is not wanted.
	if a.Effective.CanSleep() {
		wanted = st.Desired
	}

	ready := fmt.Sprintf("%d of %d pods are ready", st.Ready, wanted)
	d.summary = ready
	d.isBusy = st.ObservedGeneration < a.Meta.Generation || st.Rollout.Phase == api.RolloutInProgress

	switch ro := st.Rollout; {
	case st.ObservedGeneration < a.Meta.Generation:
		// This comes before the phases, because the status still describes the previous rollout.
		d.setActivity(api.StateProgressing, st.Reason,
			fmt.Sprintf("the rollout of generation %d has not started yet", a.Meta.Generation))
	case ro.Phase == api.RolloutFailed || ro.Phase == api.RolloutPaused:
		failed := "failed"
		if ro.Phase == api.RolloutPaused {
			failed = "failed and is paused"
		}

		d.setActivity("", "", fmt.Sprintf("the rollout of generation %d %s. %s", ro.Generation, failed, ready))

		severity := api.StateFailing
		if hasRecovered(a) {
			severity = api.SeverityNotice
		}

		if ro.Cause != nil {
			d.addCause(severity, d.object, *ro.Cause, ro.EndedAt)
		}
	case ro.Phase == api.RolloutInProgress:
		progress := cmp.Or(st.Message, ready)
		if isHeld(a) { // the message advises to promote the canary, see addCanary
			progress = "its canary waits for a decision"
		}

		d.setActivity(api.StateProgressing, st.Reason, fmt.Sprintf("rolling out generation %d%s: %s",
			ro.Generation, describePreviousPods(d.pods, ro.Revision), progress))
	case st.IsSleeping():
		d.summary = st.Message
	case st.Ready < wanted:
		d.setActivity(api.StateProgressing, st.Reason, cmp.Or(st.Message, ready))
	case st.Reason == "" && st.Message != "":
		// A message without a reason is a remark about a healthy app, such as why it stays awake.
		d.addToSummary("The app %s", st.Message)
	}

	if metric := a.Effective.Metric(); metric != nil && st.MetricValue != nil && st.MetricProblem == nil {
		d.addToSummary("The metric %s is %.10g, and the target is %d per pod",
			metric.Name, st.MetricValue.Value, metric.PerPod)
	}
}

// describePreviousPods returns a clause that counts the ready pods of other revisions, or "" if there are none.
func describePreviousPods(pods []*api.Pod, revision string) string {
	n := 0

	for _, p := range pods {
		if api.AcceptsConnections(p) && p.Spec.Revision != revision {
			n++
		}
	}

	switch n {
	case 0:
		return ""
	case 1:
		return ", while 1 previous pod serves"
	}

	return fmt.Sprintf(", while %d previous pods serve", n)
}

// addPrimary names the primary of an app, or reports that it has none.
func (d *diagnosis) addPrimary(a *api.App) {
	if a.Status.Primary != "" {
		d.addToSummary("The primary is %s", a.Status.Primary)
	}

	if !a.Status.LacksPrimary {
		return
	}

	d.addToSummary("No member is the primary")
	d.isSummarized = true

	cause := newCause(d.object, api.ReasonNoPrimary, "no member passes health.primary", "")
	cause.Advice = advise(
		"The members elect the primary themselves, usually within a minute. To see why they do not: %s",
		act("logs", d.object),
	)
	d.add(api.StateWaiting, cause)
}

// isHeld reports whether the rollout of an app waits until a user promotes or aborts its canary.
func isHeld(a *api.App) bool {
	ro := a.Status.Rollout
	isManual := api.Deref(a.Effective.Update).AutoPromote == ""

	return ro.Phase == api.RolloutInProgress && !ro.HeldSince.IsZero() && isManual
}

// addCanary adds that a canary waits for a user, and what speaks against it. It follows the problems of the app.
func (d *diagnosis) addCanary(a *api.App) {
	ro := a.Status.Rollout
	if ro.HeldSince.IsZero() || ro.Phase != api.RolloutInProgress {
		return
	}

	promote, abort := act("rollout promote", d.object), act("rollout abort", d.object)

	if isHeld(a) {
		held := api.Finding{Object: d.object, Reason: api.ReasonCanaryHeld, Since: ro.HeldSince}
		held.Message = cmp.Or(a.Status.Message, "the canary is healthy and waits to be promoted")
		held.Advice = advise("Check the canary, then promote or abort it:\n  %s\n  %s", promote, abort)

		// The canary may be the cause of a failure, or its repair.
		if len(d.problems) > 0 {
			held.Message = "the canary waits to be promoted or aborted"
			held.Advice = advise("The app is failing. Promote the canary only if it repairs that. Otherwise: %s", abort)
		}

		d.add(api.StateWaiting, held)
	}

	for _, warning := range ListCheckWarnings(ro.Checks) {
		cause := newCause(d.object, api.ReasonCanaryHeld, warning, "")
		if !isHeld(a) { // otherwise the wait has the way out
			cause.Advice = advise("If that is not intended: %s", abort)
		}

		d.addWarnings(cause)
	}
}

// addRollback adds that the last change has failed, and the previous version runs again.
func (d *diagnosis) addRollback(a *api.App) {
	st := &a.Status
	if !st.HasRolledBack() {
		return
	}

	failed := &st.History[0]
	cause := api.Deref(failed.Cause)

	if cause.Reason == api.ReasonAborted {
		d.addToSummary("Generation %d was aborted and rolled back", failed.Generation)
	} else {
		d.addToSummary("Generation %d failed and was rolled back", failed.Generation)
	}

	// The cause is about a version that no longer runs, so it does not belong into the summary.
	d.isSummarized = d.isSummarized || len(d.causes) == 0

	if failed.Cause != nil && cause.Reason != api.ReasonAborted {
		d.addCause(api.SeverityNotice, d.object, cause, failed.EndedAt)
	}

	f := api.Finding{
		Reason:    api.ReasonRolledBack,
		RootCause: cause.Reason,
		Since:     failed.EndedAt,
		Message:   fmt.Sprintf("was rolled back, because generation %d has failed", failed.Generation),
	}

	switch outdated := describeOutdatedSecrets(&st.Rollout); {
	case cause.Reason == api.ReasonAborted && outdated == "": // a user has asked for it
	case d.main.Reason != "": // the previous version does not work either, which says more
	case isBehindAfterRollback(st) && isRunning(a):
		if outdated != "" {
			f.Message += ", and " + outdated
		}

		d.addProblem(f)
		d.isSummarized = true
	case !isBehindAfterRollback(st) && clock.Since(failed.EndedAt, d.cluster.Now) < rollbackNote:
		f.Detail = cause.Message
		f.Fix = "If your configuration still has that change, the next apply tries it again. Otherwise nothing is left " +
			"to do. This note ends with the next rollout, or after a day. For the cause: " + whyCommand(
			d.object,
		)
		d.addNote(nameRootCause(f))
		d.nameStoppedDependency(&d.notes[0], cause.Facts)
	}
}

// isBehindAfterRollback reports whether a rollback has left an app behind a config or secret that stays declared. Its
// pods may then be ready with a password that no longer works.
//
// Otherwise the cluster runs what is stored again. It cannot learn when a user reverts the file too, because that plan
// is empty. So clusterd status has only a note (see Report.Rollbacks).
func isBehindAfterRollback(st *api.AppStatus) bool {
	failed, rollback := &st.History[0], &st.Rollout

	// ContentsHash covers the declared versions, and Contents has those that the pods use.
	isBehind := rollback.ContentsHash == failed.ContentsHash && !maps.Equal(rollback.Contents, failed.Contents)

	return isBehind || len(rollback.OutdatedSecrets) > 0
}

// MetricFix is the way out for an app whose scale.metric has no value.
const MetricFix = "Correct app, name or labels of scale.metric, or repair the exporter. " +
	"The exporter must report the gauge even when its value is 0."

// addMetricProblem adds that an app no longer follows its gauge. That matters most while it has no pod.
func (d *diagnosis) addMetricProblem(a *api.App) {
	p := a.Status.MetricProblem
	if p == nil {
		return
	}

	cause := api.Cause{Reason: api.ReasonMetricUnavailable, Message: "scale.metric has no value: " + p.Message}
	d.addCause(api.SeverityNotice, d.object, cause, p.Since)

	isOwnOutage := d.main.Reason == api.ReasonAppUnavailable && api.MetricSource(a) == a.Meta.Name
	if p.IsLasting(d.cluster.Now) && !isOwnOutage {
		d.addProblem(api.Finding{Reason: cause.Reason, Since: p.Since, Message: "cannot scale by its metric"})
	}
}

// addMajority warns if one node has most members of a stateful app.
func (d *diagnosis) addMajority(a *api.App) {
	desired := api.Desired(a)
	members := map[string]int{} // by node

	for _, p := range d.pods {
		// A member without a node will return to its data. Ordinals from desired on are being scaled down.
		node := cmp.Or(p.Spec.Node, p.Status.DataNode)
		if p.Spec.Ordinal != nil && *p.Spec.Ordinal < desired && node != "" && !p.Status.Phase.HasEnded() {
			members[node]++
		}
	}

	for node, n := range members {
		// An app with a single member gets no warning, because it has nothing to spread.
		if n > 1 && 2*n > desired {
			d.addWarnings(newCause(
				api.Nodes.Ref("", node),
				api.ReasonMajorityOnNode,
				fmt.Sprintf("node %s has the majority of the members (%d of %d), so they lose their quorum if it fails",
					node, n, desired),
				"Add nodes until each member can have its own, and drain "+node+". "+
					`To keep members apart, set placement.one_per = "node".`,
			))
		}
	}
}

// addSlowStop notes that a container has ignored its stop signal.
func (d *diagnosis) addSlowStop(a *api.App) {
	container := a.Status.KilledAtStop
	if container == "" {
		return
	}

	// The kernel gives process 1 no default action for a signal, so a program without a handler never ends.
	fix := "If it has no handler for the signal, set init_process = true. If it needs more time, raise stop.grace_period."
	if api.Deref(a.Effective.All()[container].InitProcess) {
		fix = "Let the program exit on the signal, or raise stop.grace_period."
	}

	message := "stops slowly: container " + container + " still ran at the end of the grace period after its stop " +
		"signal, and was killed"
	d.addNote(api.Finding{Reason: api.ReasonNotStopping, Message: message, Fix: fix})
}
