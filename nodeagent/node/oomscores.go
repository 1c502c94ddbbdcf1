//go:build linux

package node

import (
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/oomscore"
)

// oomScoreInterval is how often the OOM scores follow the usage of containers.
const oomScoreInterval = 10 * time.Second

// updateOOMScores keeps the OOM scores of the running containers up to date until ctx ends.
func (n *Node) updateOOMScores(ctx context.Context) error {
	for wait.SleepUntilTick(ctx, oomScoreInterval) == nil {
		for uid, view := range n.agent.Pods() {
			for _, run := range view.Containers {
				if !run.Running {
					continue
				}

				memory := oomscore.Memory{Reserved: run.Memory.Bytes(), Limit: run.Resources().MemoryLimit()}
				if run.Borrowing {
					memory.Reserved = 0
				}

				if err := oomscore.Update(uid, run.PID, memory, n.status.Allocatable.Memory.Bytes()); err != nil {
					n.log.Warn("OOM score not updated", "container", run.ID, "error", err)
				}
			}
		}
	}

	return ctx.Err()
}
