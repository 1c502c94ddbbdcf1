package explain

import (
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// addMissedRuns adds why a job with a schedule has stopped succeeding. Its newest run does not show that: it
// may hang, or be about to fail like the previous ones. runs has the newest first.
func (x *explanation) addMissedRuns(runs []api.Run, lastSuccess time.Time) {
	// Only the runs after the last successful one matter.
	var success api.Run
	if i := slices.IndexFunc(runs, func(r api.Run) bool { return r.Phase == api.RunSucceeded }); i >= 0 {
		success = runs[i]
		runs = runs[:i]
	}

	isOverdue := x.addOverdueRun(runs, success)
	hasFailure := x.addUnsuccessfulRun(runs)
	if !isOverdue && !hasFailure {
		return
	}

	x.State = api.StateFailing
	if lastSuccess.IsZero() {
		x.addToSummary("No run has succeeded yet")
	} else {
		x.addToSummary("The last success was at %s", lastSuccess.UTC().Format(time.RFC3339))
	}
}

// addOverdueRun adds the oldest run in progress if later runs were skipped because of it, or pile up behind it.
// It returns whether there is one. A run may take twice as long as the last successful one, because the runs of
// some jobs are always longer than the interval of their schedule.
func (x *explanation) addOverdueRun(runs []api.Run, success api.Run) bool {
	const minPiledUp = 2 // with concurrency = allow, one overlap is normal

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
	cancel := inNamespace("clusterd job cancel "+x.Object.Name, x.Object.Namespace)

	x.Causes = append(x.Causes, api.ObjectCause{
		Object: x.Object,
		Cause:  api.Cause{Reason: api.ReasonRunOverdue, Message: message},
		Since:  oldest.StartedAt,
		Fix:    "Set deadline, so that runs that hang are stopped. To end the runs in progress: " + cancel,
	})

	return true
}

// addUnsuccessfulRun adds the newest run that failed, or that the next one replaced. It returns whether there
// is one.
func (x *explanation) addUnsuccessfulRun(runs []api.Run) bool {
	i := slices.IndexFunc(runs, func(r api.Run) bool {
		return r.Phase == api.RunFailed || r.Reason == api.ReasonReplaced
	})
	if i < 0 {
		return false
	}

	run := runs[i]
	if run.Cause != nil {
		x.add(x.Object, *run.Cause, run.EndedAt)
		return true
	}

	// A run without a cause has not failed itself: concurrency = replace has cancelled it.
	x.Causes = append(x.Causes, api.ObjectCause{
		Object: x.Object,
		Cause:  api.Cause{Reason: run.Reason, Message: "run " + run.Name + " had not ended when the next one was due"},
		Since:  run.EndedAt,
		Fix:    "Make the runs faster or less frequent, or set concurrency to forbid, so that each one may finish.",
	})

	return true
}
