package plan

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A runtime may lose what the containers of a pod share, such as the process that holds their IPC namespace. They
// keep running, but the next one could not join them. So all of them stop, and the pod starts from its first
// init container. It keeps its address and its mounts.

const sandboxLostMessage = "the container runtime has lost the sandbox of the pod"

// maxSandboxBackoff is the longest delay before a sandbox that is lost again and again is reset.
const maxSandboxBackoff = 30 * time.Second

// SandboxLoss records that the runtime has returned runtime.ErrSandboxLost.
type SandboxLoss struct {
	IsPending bool      `json:"pending,omitempty"` // the sandbox has not been reset yet
	At        time.Time `json:"at,omitzero"`
	Repeats   int       `json:"repeats,omitempty"` // earlier losses that followed each other closely
}

// Begin records a loss.
func (l *SandboxLoss) Begin(now time.Time) {
	repeats := 0
	if clock.Since(l.At, now) < recoveredAfter {
		repeats = l.Repeats + 1
	}

	*l = SandboxLoss{IsPending: true, At: now.UTC(), Repeats: repeats}
}

// resetAt returns when the sandbox may be reset.
func (l SandboxLoss) resetAt() time.Time {
	if l.Repeats == 0 {
		return l.At
	}

	// The 0 turns jitter off, so that each plan computes the same time.
	return l.At.Add(backoff(time.Second, maxSandboxBackoff, l.Repeats, 0))
}

// resetSandbox stops and removes all containers, and then the runtime's part of the sandbox.
func (p *planner) resetSandbox() {
	// The record may lack the last start of a container, if the previous agent died before it saved the record.
	for _, name := range p.containers() {
		p.adoptNewestRun(name)
	}

	if p.pod.Spec.Once {
		p.endStartedJob()
	}

	// endStartedJob may have just ended the pod, which then needs no new sandbox.
	if p.isStopping() {
		return
	}

	if running := p.runningContainers(); len(running) > 0 {
		p.stopForReset(running)
		return
	}

	// In the new sandbox, the containers must start in their order again.
	p.record.MainStarted = false

	for _, name := range p.containers() {
		p.prepareRestart(name)
	}

	p.removeRuns()

	loss := p.record.SandboxLoss
	if resetAt := loss.resetAt(); !p.hasReached(resetAt) && !clock.IsFuture(loss.At, p.now) {
		p.requeueAt(resetAt)
		return
	}

	p.addSteps(Step{Action: ResetSandbox})
}

// endStartedJob ends a pod that runs once, if its main container has started. Its job decides about another attempt.
func (p *planner) endStartedJob() {
	// If the main container has already exited, this ends the pod with that result.
	p.recordRun(api.MainContainer)

	if _, isRunning := p.runningContainers()[api.MainContainer]; isRunning {
		p.endPod(p.newCause(api.MainContainer, api.ReasonNodeError, "main was stopped: "+sandboxLostMessage))
	}
}

// stopForReset stops the running containers one after another, each with the grace period of the pod.
func (p *planner) stopForReset(running map[string]runtime.Status) {
	// All containers are about to stop, so none counts as healthy while it waits for its turn.
	for name := range running {
		c := p.container(name)
		c.Healthy = false
		p.setContainer(name, c)
	}

	name := p.nextToStop(running)
	p.requestStop(name, sandboxLostMessage)
	p.stopContainer(name)
}

// prepareRestart gives a container that has run its next attempt. That does not count as a failure.
func (p *planner) prepareRestart(name string) {
	c := p.container(name)
	run, created := p.currentRun(name)

	// Completed marks an init container that has succeeded. It must run again, even if the runtime no longer has it.
	hasExited := created && run.State == runtime.Exited
	if !hasExited && !c.Completed {
		return
	}

	if hasExited && !run.Exit.Unknown {
		c.LastExit = newExit(run)
	}

	p.reportInterruption(name, sandboxLostMessage)
	p.setContainer(name, ContainerRecord{Attempt: c.Attempt + 1, Failures: c.Failures, LastExit: c.LastExit})
}
