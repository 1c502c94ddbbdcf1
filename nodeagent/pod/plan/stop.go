package plan

import (
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// stopPod is called in each plan until the pod is gone, and keeps its progress in record.Stop. A run is one start of a
// container. A pod is orphaned if the API server no longer has it, or has declared it lost.
//
// Before its containers are signalled, a pod is drained (decision 39):
//  1. The API server learns that the pod stops, and all proxies stop sending it new connections.
//  2. The pod answers the pending requests of edges (ingress proxies).
//  3. The pod accepts the connections in its listen backlog, which the kernel would otherwise reset.

// DrainTimeout is the longest time from the request to stop a pod until its containers are signalled. It is long
// enough for a control plane, a proxy or a program that is slow, and keeps one that hangs from holding up the pod.
// Only pending requests of edges extend it, to the grace period.
const DrainTimeout = 15 * time.Second

// maxShutdownDrain limits that extension while the node shuts down. systemd allows 10 minutes for all of it, and
// the program needs its grace period after the signal, too.
const maxShutdownDrain = time.Minute

// stopPod stops the pod in this order: drain connections, stop the main container,
// then each sidecar in reverse start order, and finally remove everything.
func (p *planner) stopPod() {
	s := &p.record.Stop
	if s.RequestedAt.IsZero() {
		s.RequestedAt = p.now

		// A pod that stops only because its node shuts down ends as lost. One that had to stop anyway ends as usual.
		s.NodeShutdown = p.observed.NodeShutdown && !p.observed.Orphaned && !p.pod.Meta.IsDeleting()
		p.addEvent(api.ReasonStopping, "stopping the pod")
	}

	p.advancePhase(api.PhaseStopping)
	p.recordExitsWhileStopping()

	if p.needsDrain() {
		p.drainConnections()
		return
	}

	// SignalAt is the start of the grace period, and setting it ends the drain for good.
	if s.SignalAt.IsZero() {
		s.SignalAt = p.now
	}

	running := p.runningContainers()
	if len(running) == 0 {
		p.removePod()

		if p.isRemoved() {
			p.advancePhase(p.finalPhase())
			p.addEvent(api.ReasonStopped, "all containers have stopped")
		}

		return
	}

	name := p.nextToStop(running)

	// This may be a retry: Undo clears Termination if nothing has happened yet. So the grace period starts again.
	if name == api.MainContainer && p.container(name).Termination.RequestedAt.IsZero() {
		s.SignalAt = p.now
	}

	p.requestStop(name, "the pod stops")
	p.stopContainer(name)
}

// nextToStop returns the running container that has started last. So the main container stops first.
func (s *state) nextToStop(running map[string]runtime.Status) string {
	for _, name := range slices.Backward(s.containers()) {
		if _, ok := running[name]; ok {
			return name
		}
	}

	return ""
}

func (p *planner) recordExitsWhileStopping() {
	for _, name := range p.containers() {
		p.adoptNewestRun(name)

		// An exit is Unknown if its status was lost, as in a power failure. It has no code or time to record.
		r, created := p.currentRun(name)
		if !created || r.State != runtime.Exited || r.Exit.Unknown {
			continue
		}

		c := p.container(name)
		c.LastExit = p.explainExit(name, r)
		p.setContainer(name, c)

		if name == api.MainContainer && p.pod.Spec.Once && c.Termination.RequestedAt.IsZero() {
			p.recordMainExit(r) // it ended by itself before it was signalled
		}
	}
}

// needsDrain reports whether the pod may have clients that it is still worth waiting for.
//
// If the pod is orphaned or the API server is unreachable, proxies cannot be told to stop sending connections. Even the
// listen backlog may then never empty, so the whole drain is skipped. It would only hold up a node that shuts down, or
// keep an orphaned pod running beside its replacement.
func (s *state) needsDrain() bool {
	stop := s.record.Stop
	mayHaveClients := s.record.WasReady && stop.SignalAt.IsZero() && len(s.runningContainers()) > 0
	canTurnThemAway := !s.observed.Orphaned && !s.observed.APIUnreachable
	isLate := s.hasReached(stop.DrainDeadline(s.pod)) || clock.IsFuture(stop.RequestedAt, s.now)
	isOver := s.observed.Drain.Done || isLate

	return mayHaveClients && canTurnThemAway && !isOver
}

// drainConnections starts the drain once the API server knows that the pod stops. A restarted agent starts it again.
func (p *planner) drainConnections() {
	p.requeueAt(p.record.Stop.DrainDeadline(p.pod))

	if p.observed.AckedPhase == api.PhaseStopping && !p.observed.Drain.Running {
		p.addSteps(Step{Action: DrainConnections})
	}
}

// removePod removes the containers and the sandbox. The plan is finished once they are
// gone and the API server has the final status.
func (p *planner) removePod() {
	p.removeRuns()

	if !p.observed.SandboxRemoved {
		p.addSteps(Step{Action: RemoveSandbox})
	}

	isReported := p.observed.Orphaned || p.observed.AckedPhase.HasEnded()
	p.plan.Finished = p.isRemoved() && isReported
}

func (p *planner) removeRuns() {
	for _, id := range slices.Sorted(maps.Keys(p.observed.Runs)) {
		labels := p.observed.Runs[id].Labels
		p.addSteps(Step{Action: RemoveContainer, Container: labels[LabelContainer], Attempt: AttemptOf(labels)})
	}
}
