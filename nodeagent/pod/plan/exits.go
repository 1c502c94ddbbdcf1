package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A run is one start of a container. p.observed has the runs that the runtime knows. p.record is what the node
// remembers between plans, with a ContainerRecord for each container:
//   - Attempt numbers the current run and is part of its ID, so raising it prepares a new run.
//   - Termination is set if the node itself stops the run, such as after a failed health check.
//
// p.container returns a copy of that record. setContainer replaces all of it, which resets the omitted fields.

const rebootMessage = "the node was rebooted or lost power"

// recordRun records how the current run of a container ended, if it has, and prepares the next run. The cases for the
// main container of a job come first, because the later ones would start it a second time.
func (p *planner) recordRun(name string) {
	p.adoptNewestRun(name) // may change which run is the current one
	p.countOOMKills(name)

	c := p.container(name)
	run, created := p.currentRun(name)
	exited := created && run.State == runtime.Exited
	runsOnce := p.pod.Spec.Once && name == api.MainContainer

	// The sandbox is the pod's network namespace and mounts, which a reboot destroys. If the runtime has lost the run
	// too, Completed and Healthy in the record still show that the container had started.
	wasInOldSandbox := p.observed.SandboxRecreated && (created || c.Completed || c.Healthy)
	startError, hasStartError := p.observed.StartErrors[name]

	switch {
	case runsOnce && !created && !p.record.Status.StartedAt.IsZero():
		// It ran, and the runtime has lost it.
		p.recordMainExit(runtime.Status{Exit: runtime.Exit{Unknown: true}})
	case runsOnce && exited:
		p.recordMainExit(run)
	case wasInOldSandbox:
		// The pod starts over, with its init containers. That is no failure of the container, so it gets no backoff.
		if exited && !run.Exit.Unknown {
			c.LastExit = newExit(run)
		}

		p.reportInterruption(name, rebootMessage)
		p.setContainer(name, ContainerRecord{Attempt: c.Attempt + 1, LastExit: c.LastExit})
	case c.Completed:
		// An init container has succeeded. Its exit is already recorded, and it must not run again.
	case hasStartError && startError.Attempt == c.Attempt:
		// No process has run. 127 is what a shell reports for a command that it cannot find.
		exit := &api.Exit{Code: 127, At: startError.At}
		message := fmt.Sprintf("%s cannot start: %s", name, startError.Error)
		p.recordFailure(name, startError.At, exit, api.ReasonCannotStart, message)
	case exited:
		p.recordExit(name, run)
	case !created && p.wasRunning(name):
		// Attempt stays, so the next run reuses the ID of the lost one. If the runtime still has a part of the lost
		// run, the two cannot exist side by side.
		p.reportInterruption(name, "the container runtime has lost it")
		p.setContainer(name, ContainerRecord{Attempt: c.Attempt, Failures: c.Failures, LastExit: c.LastExit})
	}
}

// reportInterruption reports that a container starts again without a fault of its own. If it is an init container of a
// job, the pod ends instead: its work must not be repeated unless the job has retries left.
func (p *planner) reportInterruption(name, why string) {
	if p.isInit(name) && p.isJobBeforeMain() {
		p.endPod(p.newCause(name, api.ReasonExitUnknown, name+" would have to run again: "+why))
		return
	}

	p.addWarning(api.ReasonRestarted, "restarting %s: %s", name, why)
}

// wasRunning reports whether the previous plan saw the current run of a container running.
func (s *state) wasRunning(name string) bool {
	last := s.record.Status.Containers[name]
	return last.State == api.ContainerRunning && last.Restarts == s.container(name).Attempt
}

// recordExit records the end of a run of any container but one that runs once.
func (p *planner) recordExit(name string, run runtime.Status) {
	c := p.container(name)

	switch {
	case run.Exit.Unknown:
		// This does not count as a failure of the container.
		why := "the container runtime was killed"
		if p.observed.Rebooted {
			why = rebootMessage
		}

		p.reportInterruption(name, why)
		p.setContainer(name, ContainerRecord{Attempt: c.Attempt + 1, Failures: c.Failures, LastExit: c.LastExit})
	case p.isInit(name) && run.Exit.Code == 0:
		p.addEvent(api.ReasonCompleted, "%s completed%s", name, formatDuration(run))
		p.setContainer(name, ContainerRecord{Attempt: c.Attempt, LastExit: newExit(run), Completed: true})
		p.clearFatal(name, api.ReasonCrashLoop, api.ReasonOutOfMemory,
			api.ReasonCannotStart, api.ReasonImageUnavailable)
	default:
		if !run.StartedAt.IsZero() && run.Exit.At.Sub(run.StartedAt) >= p.restartPolicy().ResetAfter.D() {
			c.Failures = 0
			p.setContainer(name, c) // recordFailure counts on from here
		}

		reason, message := p.describeExit(name, run)
		p.recordFailure(name, orTime(run.Exit.At, p.now), p.explainExit(name, run), reason, message)
	}
}

// adoptNewestRun makes the newest run of a container the current one. The record may
// miss it if the previous agent died before it saved the record.
func (p *planner) adoptNewestRun(name string) {
	for _, r := range p.observed.Runs {
		if r.Labels[LabelContainer] != name {
			continue
		}

		c := p.container(name)
		if attempt := AttemptOf(r.Labels); attempt > c.Attempt {
			p.setContainer(name, ContainerRecord{Attempt: attempt, Failures: c.Failures, Healthy: c.Healthy})
		}
	}
}

// recordFailure records a failed run. It escalates in three steps:
//  1. Every failure gets an event, and the next run is scheduled after a backoff.
//  2. A persistent failure is also reported in Status.Fatal. That alone does not stop the restarts.
//  3. The pod ends after restart.attempts failures in a row, because it may succeed on another node. The pod of a
//     job ends at the first, so that only the job's retries count. Sidecars have no such limit.
func (p *planner) recordFailure(name string, at time.Time, exit *api.Exit, reason api.Reason, message string) {
	failed := p.container(name) // keeps the Termination, which setContainer resets below
	policy := p.restartPolicy()

	advice := failed.Termination.Advice
	if reason == api.ReasonOutOfMemory { // the advice to allow more time to start would mislead
		advice = ""
	}

	p.addWarning(reason, "%s%s", message, advice)

	// The event above is about one exit. The status describes the restarts that follow, like CrashLoopBackOff.
	isOnlyRun := p.pod.Spec.Once && !p.isSidecar(name)
	if reason == api.ReasonExited && !isOnlyRun {
		reason = api.ReasonCrashLoop
	}

	var failingSince time.Time
	if reason == api.ReasonUnhealthy {
		failingSince = failed.FailingSince
	}

	failures := failed.Failures + 1
	delay := backoff(policy.Backoff.D(), policy.MaxBackoff.D(), failures, jitter(p.pod.Meta.UID, name, failed.Attempt))
	p.setContainer(name, ContainerRecord{
		Attempt:   failed.Attempt + 1,
		Failures:  failures,
		LastExit:  exit,
		Reason:    reason,
		Message:   message,
		NotBefore: at.Add(delay),

		CheckStatus:  failed.Termination.CheckStatus,
		FailingSince: failingSince,
	})

	// One crash may be an accident, so it is not yet reported as fatal, unless visitors wait for the pod to start. A
	// start that was refused will be refused again.
	hasServed := p.record.WasReady && at.Sub(p.record.Status.ReadyAt) > startingPeriod
	failsFast := p.pod.Spec.FailsFast && failed.Attempt == 0 && !hasServed

	persistent := failures >= crashLoopFailures || reason == api.ReasonCannotStart || failsFast
	exhausted := isOnlyRun || (!p.isSidecar(name) && failures >= *policy.Attempts)
	if !persistent && !exhausted {
		p.reportCrash(p.newCause(name, reason, message), exit)
		return
	}

	cause := p.newCause(name, reason, message)
	if reason == api.ReasonCannotStart {
		advice := cmp.Or(p.observed.StartErrors[name].Advice, "check its command and image")
		cause.Message = appendAdvice(cause.Message, advice)
	} else {
		p.addExitDetails(cause, exit)
		cause.CheckStatus = failed.Termination.CheckStatus

		if failures > 1 {
			cause.Message += fmt.Sprintf(", %d times in a row", failures)
		}

		cause.Message += advice
	}

	// Each failure has had its own event above. This one reports the crash loop, once, when it begins.
	if failures == crashLoopFailures {
		p.addWarning(reason, "%s", cause.Message)
	}

	p.setFatal(cause)

	if exhausted || p.isJobBeforeMain() {
		p.endPod(cause)
	}
}

// reportCrash reports an exit that is not fatal yet, if the pod fails to connect. The app controller may fail a release
// for it, whose error needs the log.
func (p *planner) reportCrash(cause *api.Cause, exit *api.Exit) {
	p.addExitDetails(cause, exit)

	p.record.Status.Crash = nil
	if len(cause.Facts.Connections) > 0 {
		p.record.Status.Crash = cause
	}
}

// countOOMKills counts killed processes of the current run and reports them in an event.
// If the container itself ran out of memory, its exit has a separate event.
func (p *planner) countOOMKills(name string) {
	r, created := p.currentRun(name)
	if !created || r.OOMKills == 0 {
		return
	}

	kills := p.record.OOMKills[name]
	kills.add(p.container(name).Attempt, r.OOMKills)

	reportAt := kills.ReportedAt.Add(oomReportInterval)
	isDue := r.State == runtime.Exited || p.hasReached(reportAt)

	switch unreported := kills.Total - kills.Reported; {
	case unreported <= 0:
	case !isDue:
		p.requeueAt(reportAt)
	default:
		if !r.Exit.OOM {
			p.addWarning(api.ReasonOutOfMemory, "%s", p.spec(name).DescribeOOMKill(name))
			p.plan.Events[len(p.plan.Events)-1].Count = unreported
		}

		kills.Reported = kills.Total
		kills.ReportedAt = p.now.UTC()
	}

	if p.record.OOMKills == nil {
		p.record.OOMKills = map[string]OOMKills{}
	}

	p.record.OOMKills[name] = kills
}

// recordMainExit ends a pod that runs once, because its main container has ended.
func (p *planner) recordMainExit(r runtime.Status) {
	const name = api.MainContainer

	// The pod is already ending, and its first outcome stands.
	if p.record.Outcome != "" {
		return
	}

	if r.Exit.Unknown {
		p.endPod(p.newCause(name, api.ReasonExitUnknown, "main ended with an unknown exit code: "+rebootMessage))
		return
	}

	c := p.container(name)
	c.LastExit = p.explainExit(name, r)
	p.setContainer(name, c)

	// A program may exit with 0 when it is told to stop, although its work is not done.
	if r.Exit.Code == 0 && c.Termination.RequestedAt.IsZero() {
		p.addEvent(api.ReasonCompleted, "main completed%s", formatDuration(r))
		p.endPod(nil)

		return
	}

	reason, message := p.describeExit(name, r)
	cause := p.newCause(name, reason, message)
	p.addExitDetails(cause, c.LastExit)
	p.endPod(cause)
}

// addExitDetails adds to a cause what is known about the end of its container.
func (s *state) addExitDetails(cause *api.Cause, exit *api.Exit) {
	cause.OOM = cause.Reason == api.ReasonOutOfMemory
	cause.NodeOOM = cause.OOM && s.spec(cause.Container).MemoryLimit() == 0
	cause.ExitCode = &exit.Code
	cause.Facts = s.observed.Facts
	cause.Log = s.observed.LogTails[cause.Container]
	cause.StorageFull = len(s.observed.FullMounts[cause.Container]) > 0
}

// endPod begins to stop a pod that ends by itself, as failed if there is a cause. The
// pod no longer serves, so its containers are signalled without draining connections.
func (p *planner) endPod(cause *api.Cause) {
	p.record.Outcome = api.PhaseSucceeded
	p.record.Status.Fatal = cause
	if cause != nil {
		p.record.Outcome = api.PhaseFailed
		p.addWarning(api.ReasonFailed, "the pod failed: %s", cause.Message)
	}

	s := &p.record.Stop
	s.RequestedAt = orTime(s.RequestedAt, p.now)
	s.SignalAt = orTime(s.SignalAt, p.now)
}

// setFatal reports that the pod cannot run as declared. A cause that names another
// container stays until that container has recovered.
func (p *planner) setFatal(c *api.Cause) {
	if old := p.record.Status.Fatal; old == nil || old.Container == c.Container {
		p.record.Status.Fatal = c
	}
}

// clearFatal removes the reported cause if it names the container and one of the reasons.
func (p *planner) clearFatal(name string, reasons ...api.Reason) {
	if f := p.record.Status.Fatal; f != nil && f.Container == name && slices.Contains(reasons, f.Reason) {
		p.record.Status.Fatal = nil
	}
}

// describeExit returns why a run ended.
func (s *state) describeExit(name string, r runtime.Status) (reason api.Reason, message string) {
	spec := s.spec(name)
	if r.Exit.OOM {
		return api.ReasonOutOfMemory, fmt.Sprintf("%s was killed%s %s", name, formatDuration(r), spec.ExplainOOMKill())
	}

	reason = api.ReasonExited
	message = fmt.Sprintf("%s exited with code %d%s", name, r.Exit.Code, formatDuration(r))

	termination := s.container(name).Termination
	if !termination.RequestedAt.IsZero() {
		reason = cmp.Or(termination.Reason, api.ReasonUnhealthy)
		message = fmt.Sprintf("%s was restarted%s: %s", name, formatDuration(r), termination.Message)
	}

	// A program whose worker process was killed for memory exits or fails its health checks without saying why.
	// termination.Reason is empty in both cases. If it is set, the node has stopped the run for another cause, such as
	// disk usage.
	if termination.Reason == "" && s.hasRecentOOMKill(name) {
		reason = api.ReasonOutOfMemory
		message = spec.DescribeOOMKill(name) + ". Also, " + message
	}

	return reason, message + s.describeFullMounts(name)
}

// formatDuration returns how long a run lasted, such as " after 2.5s".
func formatDuration(r runtime.Status) string {
	if r.StartedAt.IsZero() || r.Exit.At.IsZero() {
		return ""
	}

	d := max(r.Exit.At.Sub(r.StartedAt), 0) // a container can end before its start is recorded
	if d < time.Second {
		return " after " + d.Round(time.Millisecond).String()
	}

	return " after " + d.Round(100*time.Millisecond).String()
}

// explainExit returns how the current run of a container has ended, and whether the node has ended it.
func (s *state) explainExit(name string, r runtime.Status) *api.Exit {
	exit := newExit(r)

	// Each plan of a stopping pod records the exit again, also one that has caused the stop.
	if last := s.container(name).LastExit; s.isStopping() && last != nil && last.At.Equal(exit.At) {
		exit.KilledBy = last.KilledBy
		return exit
	}

	switch t := s.container(name).Termination; {
	case t.RequestedAt.IsZero(), exit.OOM, s.record.Isolated:
	case t.Reason == api.ReasonDiskUsage:
		exit.KilledBy = api.KilledByDisk
	case !s.isStopping(): // whatever its exit code: many programs exit with 0 when they are told to stop
		exit.KilledBy = api.KilledByCheck
	case t.Killed && exit.Signal == int(syscall.SIGKILL) && s.gracePeriod() > 0:
		exit.KilledBy = api.KilledByGrace
	}

	return exit
}

func newExit(r runtime.Status) *api.Exit {
	e := &api.Exit{Code: r.Exit.Code, OOM: r.Exit.OOM, At: r.Exit.At.UTC()}

	// By the convention of shells, 128+n means death by signal n. Linux has 64 signals.
	if e.Code > 128 && e.Code <= 128+64 {
		e.Signal = e.Code - 128
	}

	return e
}

// appendAdvice ends a message with advice, as a sentence of its own.
func appendAdvice(message, advice string) string {
	return strings.TrimSuffix(message, ".") + ". To fix it: " + advice
}
