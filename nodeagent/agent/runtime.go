package agent

import (
	"context"
	"maps"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const (
	// runtimeInterval is how often the runtime describes itself. It may be upgraded while the agent runs.
	runtimeInterval = time.Minute
	runtimeRetry    = time.Second
	// runtimeTimeout limits how long a runtime that hangs delays the first status of the node.
	runtimeTimeout = 2 * time.Second
)

// runtimeReport is the container runtime's last description of itself.
type runtimeReport struct{ info atomic.Pointer[runtime.Info] }

// fillStatus adds the runtime's version and the capabilities that it lacks. If the machine lacks one of them too, the
// cause of the runtime counts, because a repair of the machine would not help.
func (r *runtimeReport) fillStatus(status *api.NodeStatus) {
	info := r.info.Load()
	if info == nil {
		return
	}

	status.Runtime.Version = info.Version
	if len(info.Lacks) == 0 {
		return
	}

	// The map is copied, because status shares it with the agent's configuration.
	lacks := api.MissingCapabilities{}
	maps.Copy(lacks, status.Lacks)

	for capability, cause := range info.Lacks {
		lacks[api.NodeCapability(capability)] = cause
	}

	status.Lacks = lacks
}

// FindMissingCapabilities returns what the machine and its container runtime lack. It fails until the runtime has
// answered once: unknown capabilities are neither present nor missing.
func (a *Agent) FindMissingCapabilities(ctx context.Context) (api.MissingCapabilities, error) {
	if a.runtime.info.Load() == nil {
		if err := a.askRuntime(ctx); err != nil {
			return nil, err
		}
	}

	status := a.cfg.Status
	a.runtime.fillStatus(&status)

	return status.Lacks, nil
}

// askRuntime lets the runtime describe itself, and reports a change.
func (a *Agent) askRuntime(ctx context.Context) error {
	info, err := a.cfg.Runtime.Info(ctx)
	if err != nil {
		return err
	}

	if previous := a.runtime.info.Swap(&info); !reflect.DeepEqual(previous, &info) {
		a.cfg.StatusChanged.Notify()
	}

	return nil
}

// askRuntimeFirst puts the runtime into the first status of the node, so that the node gets no pod that it must
// refuse. If the runtime does not answer, a check reports that.
func (a *Agent) askRuntimeFirst(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, runtimeTimeout)
	defer cancel()

	if info, err := a.cfg.Runtime.Info(ctx); err == nil {
		a.runtime.info.Store(&info)
	}
}

// followRuntime keeps the description of the runtime up to date until ctx ends.
func (a *Agent) followRuntime(ctx context.Context) {
	for {
		delay := runtimeInterval
		if a.runtime.info.Load() == nil {
			delay = runtimeRetry
		}

		if wait.Sleep(ctx, delay) != nil {
			return
		}

		if err := a.askRuntime(ctx); err != nil {
			a.log.Debug("container runtime does not describe itself; retrying", "error", err)
		}
	}
}

// checkRuntimeAnswers fails while the container runtime is down, because a command would hang without a message. The
// node's checks notice a recovery late, so it asks the runtime itself before it fails.
func (a *Agent) checkRuntimeAnswers(ctx context.Context) error {
	problem, isDown := a.checks.message(api.ReasonRuntimeUnavailable)
	if !isDown {
		return nil
	}

	ctx, cancel := stall.WithTimeout(ctx, runtimeTimeout)
	defer cancel()

	if err := a.askRuntime(ctx); err != nil {
		return api.Errorf(api.Conflict, "node %s cannot run commands: %s", a.cfg.Name, problem)
	}

	return nil
}
