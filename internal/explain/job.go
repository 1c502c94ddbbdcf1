package explain

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

func (d *diagnosis) diagnoseJob(j *api.Job) {
	st := &j.Status
	run := st.LastRun()
	d.pods = d.cluster.Objects.ListPods(d.object)

	switch {
	case st.Reason == api.ReasonPaused: // it cannot run, so nothing could end a problem
		d.setPaused()
		d.addUnsuccessfulRun(j)

		return
	case run.Phase == api.RunRunning:
		d.setActivity(api.StateProgressing, st.Reason,
			fmt.Sprintf("run %s is in progress: %d of %d pods succeeded", run.Name, run.Succeeded, run.Completions))

		if waiting := api.DescribeWaitingChange(j); waiting != "" {
			d.addToSummary("%s", human.Capitalize(waiting))
		}

		if run.Cause != nil { // of an attempt that is repeated
			d.addCause(api.StateDegraded, d.object, *run.Cause, run.StartedAt)
		}
	case run.Phase == api.RunFailed:
		d.setActivity("", "", fmt.Sprintf("run %s failed: %s", run.Name, cmp.Or(run.Message, string(run.Reason))))
	case run.Name == "":
		d.summary = cmp.Or(st.Message, "the job has not run yet")
	default:
		d.summary = fmt.Sprintf("run %s %s", run.Name, run.Phase)
	}

	// Such as a schedule that is suspended, or a run that waits for a secret.
	if d.activity.State == "" && st.Reason != "" && st.Reason != api.ReasonRunFailed {
		d.activity = api.ObjectState{State: api.StateWaiting, Reason: st.Reason}
	}

	d.isBusy = run.Phase == api.RunRunning || st.Reason == api.ReasonSkippedSuspend

	failed := d.addUnsuccessfulRun(j)
	isOverdue := d.addOverdueRun(st.Runs)

	switch hasMissed := j.Spec.Schedule != "" && (isOverdue || failed.Name != ""); {
	case hasMissed && st.LastSuccess.IsZero():
		d.addToSummary("No run has succeeded yet")
	case hasMissed:
		d.addToSummary("The last success was at %s", st.LastSuccess.UTC().Format(time.RFC3339))
	}

	if !st.Next.IsZero() {
		d.addToSummary("The next run is at %s", st.Next.UTC().Format(time.RFC3339))
	}

	// The run's cause covers pods that ended, or other pods have replaced them.
	isCovered := func(p *api.Pod) bool { return p.Status.Phase.HasEnded() || p.Spec.Run != run.Name }

	d.addObstacles(st.Missing, st.Refused)
	d.addPods(slices.DeleteFunc(slices.Clone(d.pods), isCovered))
	d.addFacts(d.pods)
	d.assessJob(j, isOverdue)

	d.addSecretWaits("the job", st.SecretWaits, true)
	d.addCannotHeal(st.CannotHeal, "run", d.main.Reason == "" || d.isCovered())
}

// assessJob adds why a job does not succeed. A failure lasts until a later run has succeeded.
func (d *diagnosis) assessJob(j *api.Job, isOverdue bool) {
	st := &j.Status

	// The schedule of such a job is paused on purpose, so no scheduled run could clear an earlier failure.
	if st.Reason == api.ReasonSkippedSuspend || st.Reason == api.ReasonClusterPassive {
		return
	}

	for _, p := range listLive(d.pods) {
		if node := d.cluster.findAwaitedNode(p); node != "" && !slices.Contains(d.waitsFor, node) {
			d.waitsFor = append(d.waitsFor, node)
		}
	}

	slices.Sort(d.waitsFor)

	// Runs that were skipped or cancelled prove nothing.
	runs, _ := splitAtSuccess(st.Runs)
	failed := slices.IndexFunc(runs, func(r api.Run) bool { return r.Phase == api.RunFailed })
	stuck := api.Finding{Reason: api.ReasonJobStuck, Message: "cannot finish its run", Detail: st.Message}

	switch {
	case failed >= 0:
		run := runs[failed]
		d.addMainProblem(api.Finding{
			Reason:    api.ReasonJobFailed,
			RootCause: cmp.Or(api.Deref(run.Cause).Reason, run.Reason),
			Since:     run.EndedAt,
			Message:   "has failed",
			Detail:    "run " + run.Name + ": " + run.Message,
		})
		d.nameStoppedDependency(&d.problems[0], api.Deref(run.Cause).Facts)
	case st.Refused != nil:
		stuck.RootCause = st.Refused.Reason
	case st.Reason == api.ReasonRunBlocked:
		stuck.RootCause = st.Reason
	// With ReasonPreviousVersion, the pods still run: they use an earlier version of the config or secret.
	case st.Missing != nil && st.Missing.Reason != api.ReasonPreviousVersion:
		stuck.RootCause = st.Missing.Reason
	case isOverdue:
		stuck.RootCause = api.ReasonRunOverdue
	case len(d.waitsFor) > 0:
		d.addWaitForNode(stuck.Reason, stuck.Message)
	}

	if stuck.RootCause != "" {
		d.addMainProblem(stuck)
	}
}

// splitAtSuccess returns the runs after the last successful one, and that one. runs has the newest first.
func splitAtSuccess(runs []api.Run) (later []api.Run, success api.Run) {
	if i := slices.IndexFunc(runs, func(r api.Run) bool { return r.Phase == api.RunSucceeded }); i >= 0 {
		return runs[:i], runs[i]
	}

	return runs, api.Run{}
}

// addOverdueRun adds the oldest run in progress if later runs were skipped because of it, or pile up behind it.
// It returns whether there is one. A run may take twice as long as the last successful one, because the runs of
// some jobs are always longer than the interval of their schedule.
func (d *diagnosis) addOverdueRun(runs []api.Run) bool {
	const minPiledUp = 2 // with concurrency = allow, one overlap is normal

	runs, success := splitAtSuccess(runs)

	var oldest api.Run

	var lastDue time.Time
	skipped := 0
	piledUp := 0
	for _, r := range slices.Backward(runs) {
		switch {
		case oldest.Name == "" && r.Phase == api.RunRunning:
			oldest = r
		case oldest.Name == "" || r.ScheduledFor.IsZero():
			// Earlier runs, and those that a user has started, say nothing about the schedule.
		case r.Phase == api.RunRunning:
			piledUp++
			lastDue = r.ScheduledFor
		case r.Reason == api.ReasonSkippedForbid:
			// One entry stands for Ticks skipped runs, the last of which was due at Until.
			skipped += r.Ticks
			lastDue = r.Until
		}
	}

	isInTheWay := skipped > 0 || piledUp >= minPiledUp
	usual := success.EndedAt.Sub(success.StartedAt)
	if !isInTheWay || lastDue.Sub(oldest.StartedAt) <= 2*usual {
		return false
	}

	message := fmt.Sprintf("run %s has been in progress since %s. "+
		"Of the later runs, %d were skipped and %d are still running",
		oldest.Name, oldest.StartedAt.UTC().Format(time.RFC3339), skipped, piledUp)
	cause := api.Finding{Object: d.object, Reason: api.ReasonRunOverdue, Message: message, Since: oldest.StartedAt}
	cause.Advice = advise("Set deadline, so that runs that hang are stopped. To end the runs in progress: %s",
		act("job cancel", d.object))
	d.add(api.StateFailing, cause)

	return true
}

// addUnsuccessfulRun adds the newest run since the last success that has failed, or else that the next one replaced.
// The newest run of a schedule does not show that: it may be about to fail like the previous ones. It returns that
// run, or the zero value.
func (d *diagnosis) addUnsuccessfulRun(j *api.Job) api.Run {
	runs, _ := splitAtSuccess(j.Status.Runs)

	i := slices.IndexFunc(runs, func(r api.Run) bool { return r.Phase == api.RunFailed })
	if i < 0 && j.Spec.Schedule != "" {
		i = slices.IndexFunc(runs, func(r api.Run) bool { return r.Reason == api.ReasonReplaced })
	}

	if i < 0 {
		return api.Run{}
	}

	run := runs[i]
	f := api.Finding{Object: d.object, Cause: api.Deref(run.Cause), Since: run.EndedAt}

	switch {
	case run.Cause == nil && run.Phase == api.RunFailed:
		return run
	case run.Cause == nil: // it has not failed itself: concurrency = replace has cancelled it
		f.Reason = run.Reason
		f.Message = "run " + run.Name + " had not ended when the next one was due"
		f.Fix = "Make the runs faster or less frequent, or set concurrency to forbid, so that each one may finish."
	case isNodeLoss(f.Reason) && i == 0:
		f.Advice = advise("Nothing repeats the run. If the program may run again, start it with %s",
			act("job run", d.object))
	}

	d.add(api.StateFailing, f)

	return run
}
