package plan

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A container stops in one way, whether its pod stops, its checks have failed or its sandbox is lost: pre_stop, the
// stop signal, and SIGKILL at the end of the grace period. Only a container that fills the disk or has lost its run
// lease is killed at once, because it must not write any more.

// minStopTime is the least time that a sidecar has to stop, even if the grace period is over. PreStopTimeout also
// reserves up to this much of the grace period for the main container.
const minStopTime = time.Second

// requestStop records why the current run of a container must stop, unless it has an earlier reason.
func (p *planner) requestStop(name, message string) {
	if c := p.container(name); c.Termination.RequestedAt.IsZero() {
		c.Termination = Termination{RequestedAt: p.now, Stage: StageRequested, Message: message}
		p.setContainer(name, c)
	}
}

// stopContainer continues the requested stop of a running container. It is called in each plan until the exit.
func (p *planner) stopContainer(name string) {
	c := p.container(name)
	t := &c.Termination

	if t.Stage == StageRequested {
		t.Stage = StageSignal

		if name == api.MainContainer && len(api.Deref(p.pod.Spec.Stop).PreStop) > 0 {
			t.Stage = StagePreStop
			t.PreStopAt = p.now
		}
	}

	if t.Stage == StagePreStop {
		t.Stage = p.runPreStop(t.PreStopAt)
	}

	if t.Stage == StageSignal {
		t.Stage = StageSignalled
		t.RequestedAt = p.now
		p.addSteps(Step{Action: SignalContainer, Container: name, Attempt: c.Attempt, Arg: p.stopSignal(name)})
	}

	p.setContainer(name, c)

	switch killAt := p.computeKillTime(name); {
	case t.Stage != StageSignalled || t.Killed:
	case p.hasReached(killAt):
		p.killContainer(name)
	default:
		p.requeueAt(killAt)
	}
}

// runPreStop runs the pod's pre_stop command, which was due at startedAt, and returns the next stage of the stop.
// A restarted agent runs the command again, in the time that is left.
func (p *planner) runPreStop(startedAt time.Time) Stage {
	// The command has a timeout itself. This one is for a runtime that does not answer.
	timeout := min(PreStopTimeout(p.pod)+500*time.Millisecond, p.gracePeriod())
	deadline := p.believe(startedAt).Add(timeout)

	state := p.observed.PreStop
	if !state.StartedAt.Equal(startedAt) {
		state = PreStopState{} // of an earlier run
	}

	switch {
	case p.observed.Orphaned: // its replacement may already run
	case state.Done && state.Error != "":
		p.addWarning(api.ReasonFailed, "pre_stop: %s; stopping main anyway", state.Error)
	case state.Done:
	case p.hasReached(deadline):
		p.addWarning(api.ReasonFailed, "pre_stop did not end within %s; stopping main anyway", timeout)
	default:
		p.requeueAt(deadline)

		if !state.Running {
			p.addSteps(Step{Action: RunPreStop})
		}

		return StagePreStop
	}

	return StageSignal
}

// PreStopTimeout returns how long pre_stop may take. The rest of the grace period is for
// the main container.
func PreStopTimeout(pod *api.Pod) time.Duration {
	grace := gracePeriodOf(pod)
	return max(grace-minStopTime, grace*3/4)
}

// computeKillTime returns the end of a signalled container's grace period. The containers of a stopping pod share one.
func (s *state) computeKillTime(name string) time.Time {
	t := s.container(name).Termination
	if !s.isStopping() {
		return s.believe(orTime(t.PreStopAt, t.RequestedAt)).Add(s.gracePeriod())
	}

	killAt := s.believe(s.record.Stop.SignalAt).Add(s.gracePeriod())
	if earliest := s.believe(t.RequestedAt).Add(minStopTime); name != api.MainContainer && killAt.Before(earliest) {
		return earliest
	}

	return killAt
}

func (p *planner) killContainer(name string) {
	c := p.container(name)
	c.Termination.Killed = true
	p.setContainer(name, c)
	p.addSteps(Step{Action: SignalContainer, Container: name, Attempt: c.Attempt, Arg: sigkill})
}
