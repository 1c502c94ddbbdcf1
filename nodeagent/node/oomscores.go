//go:build linux

package node

import (
	"context"
	"maps"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/oomscore"
)

// oomScoreInterval is how often the OOM scores follow the usage of containers.
const oomScoreInterval = 10 * time.Second

// updateOOMScores keeps the OOM scores of the running containers up to date until ctx ends.
func (n *Node) updateOOMScores(ctx context.Context) error {
	var lenders map[string]bool

	tick := time.Tick(oomScoreInterval)

	for {
		changed := n.agent.PodsChanged()
		pods := n.agent.Pods()

		// A borrower may fill the node within seconds, so a loan does not wait for the tick.
		if now := findLenders(pods); !maps.Equal(now, lenders) {
			lenders = now
			n.setOOMScores(pods, lenders)
		}

		select {
		case <-changed:
		case <-tick:
			n.setOOMScores(n.agent.Pods(), lenders)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// findLenders returns the UIDs of the pods whose reservation another pod borrows.
func findLenders(pods map[string]pod.View) map[string]bool {
	lenders := map[string]bool{}

	for _, view := range pods {
		if view.Containers[api.MainContainer].Borrowing {
			lenders[view.Lender] = true
		}
	}

	return lenders
}

func (n *Node) setOOMScores(pods map[string]pod.View, lenders map[string]bool) {
	for uid, view := range pods {
		for _, run := range view.Containers {
			if !run.Running {
				continue
			}

			memory := oomscore.Memory{
				Reserved: run.Memory.Bytes(),
				Limit:    run.Resources().MemoryLimit(),
				IsLent:   lenders[uid],
			}
			if run.Borrowing {
				memory.Reserved = 0
			}

			if err := oomscore.Update(uid, run.PID, memory, n.status.Allocatable.Memory.Bytes()); err != nil {
				n.log.Warn("OOM score not updated", "container", run.ID, "error", err)
			}
		}
	}
}
