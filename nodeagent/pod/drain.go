package pod

import (
	"context"
	"errors"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const (
	// connectionDelay is how long a connection may take from a proxy to the pod.
	connectionDelay = 250 * time.Millisecond
	// backlogInterval is the time between two looks at the listen backlog of a pod.
	backlogInterval = 100 * time.Millisecond
)

// drainConnections waits in the background until the pod can be signalled without losing a connection.
func (w *worker) drainConnections(ctx context.Context) {
	w.observed.Drain.Running = true
	pod := w.pod
	pid := w.findProcessInOwnNetwork()
	deadline := w.record.Stop.DrainDeadline()

	w.async.Go(func() {
		ctx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()

		// A proxy that hangs must leave the pod some time for its backlog.
		proxiesCtx, cancelProxies := context.WithTimeout(ctx, time.Until(deadline)*2/3)
		defer cancelProxies()

		if err := w.cfg.API.WaitDrained(proxiesCtx, &pod); err != nil && ctx.Err() != context.Canceled {
			w.log.Warn("waiting for the proxies failed; stopping the pod anyway", "error", err)
		}

		if err := w.waitUntilAccepted(ctx, pid); errors.Is(err, context.DeadlineExceeded) {
			w.log.Warn("connections are not drained in time; stopping the pod anyway")
		}

		w.enqueue(func() { w.observed.Drain = plan.DrainState{Done: true} })
	})
}

// waitUntilAccepted waits until the pod of a process has accepted all connections. The kernel completes connections
// for a program that is slow, and resets those in the backlog when the program closes its listener.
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
