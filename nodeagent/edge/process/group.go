//go:build linux

package process

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

const (
	answerTimeout    = 15 * time.Second       // after which an edge that neither answers nor serves is killed
	minStartInterval = 500 * time.Millisecond // so that an edge that crashes at once does not keep a CPU busy
	maxFailedStarts  = 3                      // after which connections are refused instead of waiting
	maxCrashes       = 3                      // within crashWindow, after which the edge counts as failing
	crashWindow      = time.Minute
	// stopTimeout is the time for open requests if the process has no successor. It holds the ports meanwhile, where
	// new connections hang.
	stopTimeout = 30 * time.Second
	// overloadWindow is how long an edge counts as overloaded after it has refused a visitor. It bounds how often the
	// status of the node changes.
	overloadWindow = time.Minute
)

// group has the edge processes of a node, which share its sockets. One accepts connections, and the
// others finish their requests.
// The edge is the node's ingress proxy. Its processes outlive the agent.
type group struct {
	cfg     Config
	changed func()               // called when a process stops accepting connections
	timeout func() time.Duration // returns the limit for the next answer of a process

	sockets      sockets // nil: the ports are not bound
	instances    []*instance
	startedAt    time.Time
	starts       atomic.Int64
	failedStarts int                   // in a row
	crashes      [maxCrashes]time.Time // newest first
	refusedAt    time.Time             // when a process last reported a refused visitor
}

// adopt takes over the processes and sockets of the previous agent.
func (g *group) adopt(ctx context.Context) {
	for _, p := range findInstances(g.cfg.RunDir) {
		p.isAdopted = true
		p.isOutdated = !p.isStartedAs(g.cfg.commandLine())
		g.add(ctx, p)

		// All processes have the same sockets, so one successful copy is enough.
		if g.sockets != nil {
			continue
		}

		var err error
		if g.sockets, err = copySockets(p); err != nil {
			g.cfg.Log.Warn("sockets of the edge not copied; its next restart refuses connections until it has exited",
				"pid", p.PID, "error", err)
		}
	}
}

// add adds a process, relays its wakes of sleeping apps and its claims, and notices when it starts to drain or exits.
func (g *group) add(ctx context.Context, p *instance) {
	g.instances = append(g.instances, p)

	ctx, p.stopWatching = context.WithCancel(ctx)
	go g.relayWakes(ctx, p)
	go g.relayClaims(ctx, p)
	go g.relayAskFailures(ctx, p)
	go func() {
		// This call blocks until the process stops accepting connections. It fails if the process exits before that.
		if _, err := p.call(ctx, requestDraining, nil); err == nil {
			p.isDraining.Store(true)
		}

		g.changed()
	}()
}

// serve makes all processes serve wanted, and returns the one that accepts connections. It starts
// one if necessary.
// isFromDisk means that wanted comes from the agent's disk and not from a server, so a running process may have newer
// objects.
func (g *group) serve(ctx context.Context, wanted *selection, isFromDisk bool) (*instance, error) {
	// Draining processes still get requests on open connections, so they need the endpoints, too.
	for _, p := range slices.Clone(g.instances) {
		err := g.update(ctx, p, wanted, isFromDisk)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}

		// A draining process exits when its requests are done, which is no crash.
		if err != nil && !p.isDraining.Load() {
			g.cfg.Log.Error("edge has crashed or does not answer; restarting it", "pid", p.PID, "error", err)
			copy(g.crashes[1:], g.crashes[:])
			g.crashes[0] = time.Now()
		}
	}

	// An outdated process has another program or other settings than this agent would start. It stays until a server
	// answers, because its successor would get the older objects from the disk.
	i := slices.IndexFunc(g.instances, func(p *instance) bool {
		mustBeReplaced := p.isOutdated && !isFromDisk
		return !p.isDraining.Load() && !mustBeReplaced
	})
	if i < 0 {
		if err := g.start(ctx, wanted, isFromDisk); err != nil {
			return nil, err
		}

		i = len(g.instances) - 1
	}

	g.terminateAllBut(g.instances[i])

	return g.instances[i], nil
}

// describeFailure returns why clients should use another node, or "". err is the result of serve.
// A single crash does not count, because connections wait for the next process.
func (g *group) describeFailure(err error) string {
	switch {
	case errors.As(err, new(portError)):
		return err.Error()
	// A start that times out counts at once, because waiting for maxFailedStarts timeouts would take too long.
	case g.failedStarts >= maxFailedStarts, errors.Is(err, context.DeadlineExceeded):
		return "the edge does not start; see the log of the node: clusterd logs node/<name>"
	case time.Since(g.crashes[maxCrashes-1]) < crashWindow:
		return "the edge keeps crashing; see the log of the node: clusterd logs node/<name>"
	}

	return ""
}

// update updates a process, and waits longer for one that is busy serving. If the update fails, a process that still
// serves drains, and any other is killed.
func (g *group) update(ctx context.Context, p *instance, wanted *selection, isFromDisk bool) error {
	// Waiting for this process again would delay each update of its successor.
	if p.isGivenUp {
		if p.HasExited() || time.Since(p.terminatedAt) > exitTimeout {
			g.remove(p)
		}

		return nil
	}

	limited, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	timeout := g.timeout()
	go func() { cancel(awaitFailure(limited, timeout, p.countWritten)) }()

	err := p.update(limited, wanted, isFromDisk)

	switch {
	case err == nil, ctx.Err() != nil: // if the agent is stopping, the process is not at fault
	case errors.Is(context.Cause(limited), errOnlyServing):
		g.cfg.Log.Error("edge serves but does not answer; draining it", "pid", p.PID)
		p.isGivenUp = true
		p.pending = nil // no update would end their wait
		p.terminate()
	default:
		g.remove(p)
	}

	if hasRefused := p.hasRefused.Swap(false); hasRefused {
		g.refusedAt = time.Now()
	}

	return err
}

// isOverloaded reports whether the edge has recently refused a visitor.
func (g *group) isOverloaded() bool { return time.Since(g.refusedAt) < overloadWindow }

// start starts a process and waits until it serves.
func (g *group) start(ctx context.Context, wanted *selection, isFromDisk bool) (err error) {
	if g.sockets == nil {
		g.terminateAllBut(nil) // their sockets could not be copied
		g.removeStopped()

		if g.sockets, err = bindSockets(); err != nil {
			return err
		}
	}

	time.Sleep(minStartInterval - time.Since(g.startedAt))
	g.startedAt = time.Now()
	g.starts.Add(1)

	p, err := startInstance(g.cfg, g.sockets)
	if err == nil {
		g.add(ctx, p)
		err = g.update(ctx, p, wanted, isFromDisk)
	}

	if err != nil {
		g.failedStarts++
		if g.failedStarts >= maxFailedStarts {
			// A process that has got SIGTERM from someone else has no deadline yet.
			for _, p := range g.instances {
				if p.isDraining.Load() {
					p.terminate()
				}
			}

			g.removeStopped()
		}

		return fmt.Errorf("start the edge: %w", err)
	}

	g.failedStarts = 0
	g.cfg.Log.Info("edge started", "pid", p.PID, "routes", len(wanted.Routes))

	return nil
}

// stop terminates all processes without waiting. A call after they have exited frees the ports.
func (g *group) stop() {
	g.terminateAllBut(nil)

	for _, p := range g.instances {
		// pending lists pods with unanswered requests, and delays their stop signal. Only updates refresh it, and this
		// process gets no more, so clear it here.
		p.pending = nil
	}

	g.removeStopped()
}

// removeStopped removes the terminated processes that have exited or outlasted stopTimeout. If none is left, it frees
// the ports, so that clients try another node.
func (g *group) removeStopped() {
	for _, p := range slices.Clone(g.instances) {
		isLate := !p.terminatedAt.IsZero() && time.Since(p.terminatedAt) > stopTimeout
		if isLate || p.HasExited() {
			g.remove(p)
		}
	}

	if len(g.instances) == 0 {
		g.sockets.close()
	}
}

func (g *group) terminateAllBut(keep *instance) {
	for _, p := range g.instances {
		if p == keep {
			continue
		}

		p.terminate()

		if keep != nil {
			p.Signal(signalReplaced)
		}
	}
}

func (g *group) remove(p *instance) {
	p.remove()
	g.instances = slices.DeleteFunc(g.instances, func(other *instance) bool { return other == p })
}

// release closes all handles. The processes keep running.
func (g *group) release() {
	for _, p := range g.instances {
		p.release()
	}

	g.sockets.close()
}
