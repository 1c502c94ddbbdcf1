package job

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// A run starts when a user requests it, when the job or the data of its copy changes, or when its schedule ticks. Its
// name derives from that trigger, and an existing run is never started again.
//
// status.scheduled_until is the time up to which all ticks are decided. It advances in the transaction that starts the
// run or reports why it was skipped. When the clock is set forward, the ticks in between are late, and only the last
// one starts a run. When the clock is set back, see rewind.

const (
	// clockCheck is the longest time between two looks at the clock, which may be set forward by some minutes.
	clockCheck = 10 * time.Second
	// maxTicks limits the ticks that one plan decides, and the missed ones that are counted.
	maxTicks = 5000
	// maxStarted limits the runs that one plan starts.
	maxStarted = 50
	// maxSuffix limits the length of the suffix that users may choose for the name of a run.
	maxSuffix = 20
)

// cancelRequestedRuns ends the runs that a user has cancelled.
func (p *planner) cancelRequestedRuns() {
	for _, run := range p.listRunning() {
		if slices.Contains(p.status.Intent.Cancel, run.Name) {
			p.cancelRun(run, api.ReasonCancelledByUser, "a user requested it")
		}
	}
}

// startRuns starts the runs that are due.
func (p *planner) startRuns() {
	st := &p.status
	if isRunRequested(st) {
		st.LastIntent = st.Intent.Run
		p.startRequestedRun(st.Intent.Run)
	}

	if p.spec.Schedule == "" {
		st.Schedule = ""
		st.ScheduledUntil = time.Time{}
		st.Next = time.Time{}
		p.startRunOfChange()
		p.startRunOfRefresh()

		return
	}

	// Revision is only for jobs without a schedule. Once it is cleared, removing the schedule starts a run.
	st.Revision = ""
	p.decideTicks()
}

// isRunRequested reports whether a user has requested a run that no plan has handled yet.
func isRunRequested(st *api.JobStatus) bool {
	return st.Intent.Run != "" && st.Intent.Run != st.LastIntent
}

// startRequestedRun starts the run that a user has requested, even if the job is suspended.
func (p *planner) startRequestedRun(suffix string) {
	if api.CheckName(suffix) != nil || len(suffix) > maxSuffix {
		p.addWarning(api.ReasonSkipped,
			"the name of a run must end in 1 to %d lower-case letters, digits and hyphens, got %q", maxSuffix, suffix)

		return
	}

	isStarted := p.decideRun(p.nameRun(suffix), time.Time{})
	// This run has the current spec. startRunOfChange must not cancel it to start an equal one.
	if isStarted && p.spec.Schedule == "" {
		p.status.Revision = p.spec.Revision()
	}
}

// startRunOfChange starts a run of a job without a schedule if its template or triggers have changed
// since the last run. If that run failed or was cancelled, any change of the job starts another one.
//
// The run waits for one that is underway, and starts in the plan that ends that one. So whoever follows the newest run
// never takes the result of the previous one for that of the change.
func (p *planner) startRunOfChange() {
	st := &p.status
	revision := p.spec.Revision()
	isDue := st.Revision != revision || p.shouldRetry()
	if !isDue || api.Deref(p.spec.Suspend) {
		return
	}

	mayOverlap := p.spec.Concurrency == api.ConcurrencyAllow
	if !mayOverlap && api.FindAwaitedRun(p.plannedJob()) != nil {
		return
	}

	st.Revision = revision

	// A run that has not begun loses nothing, and the change may be the remedy for what it waits for.
	name := p.nameRun(fmt.Sprint(p.job.Meta.Generation))
	for _, run := range p.listRunning() {
		if !mayOverlap || !run.IsUnderway {
			p.cancelRun(run, api.ReasonCancelledSuperseded,
				fmt.Sprintf("the job changed, and run %s replaces it", name))
		}
	}

	p.startRun(name, time.Time{})
}

// shouldRetry reports whether the last run failed or was cancelled, and the job has changed since.
func (p *planner) shouldRetry() bool {
	i := slices.IndexFunc(p.status.Runs, func(r api.Run) bool { return r.Phase != api.RunSkipped })
	if i < 0 {
		return false
	}

	last := &p.status.Runs[i] // the newest run comes first

	// Only a change after the cancellation counts, so the generation must be one that no plan has observed yet.
	if last.Reason == api.ReasonCancelledByUser {
		return last.Generation < p.job.Meta.Generation && p.job.Status.ObservedGeneration < p.job.Meta.Generation
	}

	isUnfinished := last.Phase == api.RunFailed || last.Phase == api.RunCancelled

	return isUnfinished && last.Generation < p.job.Meta.Generation
}

// decideTicks decides about all ticks since the last one that was decided.
func (p *planner) decideTicks() {
	st := &p.status
	if schedule := p.spec.Schedule + " " + p.spec.TimeZone; st.Schedule != schedule {
		// The ticks of a schedule count only from the time when it was declared.
		st.Schedule = schedule
		if declaredAt := p.job.Meta.WrittenAt; declaredAt.After(st.ScheduledUntil) {
			st.ScheduledUntil = declaredAt
		}
	}

	if clock.IsFuture(st.ScheduledUntil, p.now) {
		st.ScheduledUntil = rewind(st.Started, p.now)

		// The later ticks are decided again. decideRun would take their entries for runs, and start none.
		st.Runs = slices.DeleteFunc(st.Runs, func(r api.Run) bool {
			return r.Phase == api.RunSkipped && r.ScheduledFor.After(st.ScheduledUntil)
		})
	}

	p.ticks = p.spec.Ticks()
	started := 0
	next := p.ticks.Next(st.ScheduledUntil)
	for n := 0; !next.After(p.now); n++ {
		// After a boot in 1970, millions of ticks may be missed, of which only the last one can run.
		if yesterday := p.now.AddDate(0, 0, -1); n == maxTicks && !p.ticks.Next(yesterday).After(p.now) {
			st.ScheduledUntil = workload.SelectLatest(st.ScheduledUntil, yesterday)
		}

		if n == maxTicks || started == maxStarted {
			st.Next = next
			p.requeue(time.Millisecond)

			return
		}

		if delay := p.delayTick(next); delay > 0 {
			st.Next = next
			p.requeue(delay)

			return
		}

		if isStarted := p.decideRun(p.nameRunOfTick(next), next); isStarted {
			st.Started = addStarted(st.Started, next, p.ticks.Next)
			started++
		}

		st.ScheduledUntil = next
		next = p.ticks.Next(next)
	}

	st.Next = next
	p.requeue(min(next.Sub(p.now), clockCheck))
}

// delayTick returns how long a tick waits before it is skipped for a run in progress, or replaces it. That run may
// have ended while the control plane was away, which its nodes have yet to report.
func (p *planner) delayTick(tick time.Time) (delay time.Duration) {
	// Waiting cannot change the outcome of a tick that is skipped anyway (suspended or too late), or that starts anyway
	// (concurrency = allow).
	untilTooLate := p.catchUp().D() - p.now.Sub(tick)
	if api.Deref(p.spec.Suspend) || untilTooLate < 0 || p.spec.Concurrency == api.ConcurrencyAllow {
		return 0
	}

	for _, run := range p.listRunning() {
		// CatchUpLeft is the time that nodes still get to report. It is unrelated to the setting catch_up.
		delay = max(delay, p.state.CatchUpLeft(run.StartedAt))
	}

	if p.spec.Concurrency == api.ConcurrencyReplace && delay+time.Second > untilTooLate {
		// After the wait, the tick would be later than catch_up allows, and its run would be skipped.
		// With concurrency = forbid, waiting loses nothing: the tick would be skipped now, too.
		return 0
	}

	return delay
}

// decideRun starts a run, or reports why it is skipped. tick is zero if a user requested the run. It
// returns whether the run was started.
func (p *planner) decideRun(name string, tick time.Time) bool {
	if p.status.RunOf(name) != nil {
		return false
	}

	running := p.listRunning()
	late := time.Duration(0)
	if !tick.IsZero() {
		late = p.now.Sub(tick)
	}

	switch {
	case hasStarted(p.status.Started, tick):
		p.skipRun(name, tick, api.ReasonSkippedCatchUp, "its time has come before, because the clock was set back")
		return false
	case !tick.IsZero() && api.Deref(p.spec.Suspend):
		p.skipRun(name, tick, api.ReasonSkippedSuspend, "the job is suspended")
		return false
	case !tick.IsZero() && p.state.Namespace.SkipsSchedules():
		p.skipRun(name, tick, api.ReasonPaused, "the namespace is paused")
		return false
	case !tick.IsZero() && p.isPassive():
		p.skipRun(name, tick, api.ReasonClusterPassive, passiveMessage)
		return false
	case !tick.IsZero() && !p.ticks.Next(tick).After(p.now):
		p.skipRun(name, tick, api.ReasonSkippedCatchUp, "its time was missed, and a later run is due")
		return false
	case late > p.catchUp().D():
		p.skipRun(name, tick, api.ReasonSkippedCatchUp,
			fmt.Sprintf("it would start %s late, but catch_up allows only %s", late.Round(time.Second), p.catchUp()))

		return false
	case len(running) > 0 && p.spec.Concurrency == api.ConcurrencyReplace:
		for _, run := range running {
			p.cancelRun(run, api.ReasonReplaced, fmt.Sprintf("run %s replaces it", name))
		}
	case len(running) > 0 && p.spec.Concurrency != api.ConcurrencyAllow:
		p.skipRun(name, tick, api.ReasonSkippedForbid, fmt.Sprintf("run %s is still running", running[0].Name))
		return false
	}

	p.startRun(name, tick)

	return true
}

// catchUp returns how late a scheduled run may start. It reads the declared spec, because the effective spec of a job
// may have been stored with a default of one minute, which loses a nightly run in any reboot of the only server.
func (p *planner) catchUp() api.Duration { return cmp.Or(p.job.Spec.CatchUp, api.DefaultCatchUp) }

var passiveMessage = api.DescribePassive("starts no scheduled jobs")

// isPassive reports whether the cluster was restored from a snapshot, and is not activated yet.
func (p *planner) isPassive() bool { return !p.state.PassiveSince.IsZero() }

// awaitsActivation reports whether a run is from the snapshot of a restored cluster that is not activated yet. The
// original cluster may have finished it (decision 24).
func (p *planner) awaitsActivation(run *api.Run) bool {
	return run.StartedAt.Before(p.state.PassiveSince)
}

func (p *planner) listRunning() (runs []*api.Run) {
	for i := range p.status.Runs {
		if p.status.Runs[i].Phase == api.RunRunning {
			runs = append(runs, &p.status.Runs[i])
		}
	}

	return runs
}

// startRun adds a run to the status. Pointers to other runs are not valid afterwards.
func (p *planner) startRun(name string, tick time.Time) {
	run := api.Run{
		Name:         name,
		ScheduledFor: tick,
		Generation:   p.job.Meta.Generation,
		Phase:        api.RunRunning,
		StartedAt:    p.now,
		Completions:  api.Deref(p.spec.Completions),
	}
	p.status.Runs = append([]api.Run{run}, p.status.Runs...)
	p.addEvent(api.ReasonRunInProgress, "run %s starts", name)
}

// skipRun reports that a run was not started. Successive ticks that are skipped for the same reason
// share one entry, which counts them.
func (p *planner) skipRun(name string, tick time.Time, reason api.Reason, message string) {
	if len(p.status.Runs) > 0 && !tick.IsZero() {
		last := &p.status.Runs[0]
		isSuccessor := !last.ScheduledFor.IsZero() && p.ticks.Next(last.Until).Equal(tick)

		if last.Phase == api.RunSkipped && last.Reason == reason && isSuccessor {
			last.Until = tick
			last.EndedAt = p.now
			last.Message = message
			last.Ticks++

			return
		}
	}

	run := api.Run{
		Name:         name,
		ScheduledFor: tick,
		Until:        tick,
		Generation:   p.job.Meta.Generation,
		Phase:        api.RunSkipped,
		Reason:       reason,
		Message:      message,
		EndedAt:      p.now,
	}
	if !tick.IsZero() {
		run.Ticks = 1
	}

	p.status.Runs = append([]api.Run{run}, p.status.Runs...)

	// A nightly pause would otherwise warn each night.
	if reason != api.ReasonPaused {
		p.addWarning(api.ReasonSkipped, "run %s is skipped (%s): %s", name, reason, message)
	}
}

// cancelRun ends a run at the request of a user, or because another one replaces it.
func (p *planner) cancelRun(run *api.Run, reason api.Reason, message string) {
	p.endRun(run, api.RunCancelled, reason, message, nil)
	p.addWarning(api.ReasonCancelled, "run %s is cancelled: %s", run.Name, message)
}

// nameRun returns <job>-<suffix>. It shortens the job's name so that the names of the run's pods are
// valid, too.
func (p *planner) nameRun(suffix string) string {
	const podSuffix = "-000000000000" // room for -<index>-<attempt>
	name := api.Label(p.job.Meta.Name, "-"+suffix+podSuffix)

	return name[:len(name)-len(podSuffix)]
}

// nameRunOfTick returns the name of the run that a tick starts, with the minute of the tick in UTC.
func (p *planner) nameRunOfTick(tick time.Time) string {
	return p.nameRun(tick.UTC().Format("200601021504"))
}
