package agent

import (
	"context"
	"net/http"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// serveRenewal makes the node replace its key, because another machine has the same one.
// That locks out the clone: only the newest key is accepted (decision 59).
func (a *Agent) serveRenewal(w http.ResponseWriter, _ *http.Request) error {
	a.log.Warn("another machine has the key of this node; replacing the key")
	a.cfg.Identity.RenewNow()
	w.WriteHeader(http.StatusAccepted)

	return nil
}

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
