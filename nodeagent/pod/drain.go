package pod

import (
	"context"
	"errors"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const (
	// connectionDelay is how long a connection may take from a proxy to the pod.
	connectionDelay = 250 * time.Millisecond
	// backlogInterval is the time between two looks at the listen backlog of a pod.
	backlogInterval = 100 * time.Millisecond
	// answeredRetry is the delay after a question about pending requests has failed.
	answeredRetry = 500 * time.Millisecond
	// minDrainStep is the least time for the wait for proxies and for the backlog, even past plan.DrainTimeout.
	minDrainStep = time.Second
)

// drainConnections waits in the background until the pod can be signalled without losing a connection.
// The order is that of decision 39: proxies remove the pod, it answers the requests of edges, and it empties its listen
// backlog.
func (w *worker) drainConnections(ctx context.Context) {
	w.observed.Drain.Running = true
	pod := w.pod // a copy, because the goroutine must not read the worker's state
	pid := w.findProcessInOwnNetwork()
	deadline := w.record.Stop.RequestedAt.Add(plan.DrainTimeout)

	w.async.Go(func() {
		// A proxy that hangs must leave the pod some time for its backlog.
		proxiesCtx, cancelProxies := context.WithTimeout(ctx, max(time.Until(deadline)*2/3, minDrainStep))
		defer cancelProxies()

		edges, err := w.cfg.API.WaitDrained(proxiesCtx, &pod)
		if err != nil && ctx.Err() == nil {
			w.log.Warn("waiting for the proxies failed; stopping the pod anyway", "error", err)
		}

		w.waitUntilAnswered(ctx, &pod, edges)

		backlogCtx, cancelBacklog := context.WithTimeout(ctx, max(time.Until(deadline), minDrainStep))
		defer cancelBacklog()

		if err := w.waitUntilAccepted(backlogCtx, pid); errors.Is(err, context.DeadlineExceeded) {
			w.log.Warn("connections are not drained in time; stopping the pod anyway")
		}

		w.enqueue(func() { w.observed.Drain = plan.DrainState{Done: true} })
	})
}

// waitUntilAnswered waits until the pod has answered all requests of edges, for at most its grace period.
// Edges are the reverse proxies for routes, and the argument names the nodes of those that still wait. Their requests
// may be in the pod's listen queue, or get a streamed answer, which many programs cut at their stop signal.
func (w *worker) waitUntilAnswered(ctx context.Context, pod *api.Pod, edges []string) {
	limited, cancel := context.WithTimeout(ctx, api.Deref(pod.Spec.Stop).GracePeriod.D())
	defer cancel()

	for len(edges) > 0 && limited.Err() == nil {
		previous := edges // the worker runs the function later, when edges may have changed
		w.enqueue(func() { w.observed.Drain.Edges = previous })

		current, err := w.cfg.API.WaitAnswered(limited, pod, previous)
		if err != nil {
			_ = wait.Sleep(limited, answeredRetry) // the loop ends with the context
			continue
		}

		edges = current
	}

	w.enqueue(func() { w.observed.Drain.Edges = nil })

	if len(edges) > 0 && ctx.Err() == nil {
		w.log.Warn("requests are not answered within stop.grace_period; stopping the pod anyway", "edges", edges)
	}
}

// waitUntilAccepted waits until the pod of a process has accepted all connections. The kernel completes connections
// for a program that is slow, and resets those in the backlog when the program closes its listener.
// With pid 0, the pod has no backlog of its own to look at, so it only gets connectionDelay.
func (w *worker) waitUntilAccepted(ctx context.Context, pid int) error {
	err := wait.Sleep(ctx, connectionDelay)
	for err == nil && pid != 0 && w.cfg.Prober.HasBacklog(pid) {
		err = wait.Sleep(ctx, backlogInterval)
	}

	return err
}

// findProcessInOwnNetwork returns the ID of any process of the pod. It returns 0 if none runs, or if the pod
// shares the network with the programs of the node.
func (w *worker) findProcessInOwnNetwork() int {
	if api.Deref(w.pod.Spec.HostNetwork) {
		return 0
	}

	for _, run := range w.observed.Runs {
		if run.State == runtime.Running {
			return run.PID
		}
	}

	return 0
}
