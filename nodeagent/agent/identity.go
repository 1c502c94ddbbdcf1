package agent

import (
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// isContested reports whether the servers have warned that another machine may run the pods of this node.
func (a *Agent) isContested() bool { return a.cfg.Identity != nil && a.cfg.Identity.IsContested() }

// abandonInterval is how often AbandonPods checks whether the pods have stopped.
const abandonInterval = 250 * time.Millisecond

// AbandonPods stops and removes all pods without reporting that, because another machine is the node.
// Volumes stay. It returns when no pod is left, or with the error of ctx. The agent must be running.
func (a *Agent) AbandonPods(ctx context.Context) error {
	for {
		a.pods.SetPods(nil, nil, 0)

		if err := wait.Sleep(ctx, abandonInterval); err != nil {
			return err
		}

		running, ended, err := a.PodsToStop(ctx)
		if err == nil && len(running)+ended == 0 {
			return nil
		}
	}
}
