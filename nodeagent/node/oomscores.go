//go:build linux

package node

import (
	"context"
	"maps"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/oomscore"
)

const (
	// The OOM scores follow the usage of containers each oomScoreInterval. They are updated early if the available
	// memory has dropped by growthPercent of the allocatable memory, which is checked each growthInterval. Otherwise
	// many small processes could fill the machine while they still have their initial scores.
	oomScoreInterval = 10 * time.Second
	growthInterval   = 250 * time.Millisecond
	growthPercent    = 2
)

// updateOOMScores keeps the OOM scores of the running containers up to date until ctx ends.
func (n *Node) updateOOMScores(ctx context.Context) error {
	var (
		updatedAt     time.Time
		mostAvailable int64               // since then
		scored        map[string]pod.View // the pods at that time
	)

	step := n.status.Allocatable.Memory.Bytes() * growthPercent / 100

	for interval := oomScoreInterval; ; {
		select {
		case <-n.agent.PodsChanged():
		case <-time.After(interval):
		case <-ctx.Done():
			return ctx.Err()
		}

		pods := n.agent.Pods()
		_, available, _ := agent.ReadMemory() // after an error, only the interval applies
		mostAvailable = max(mostAvailable, available)

		if mostAvailable-available > step || time.Since(updatedAt) >= oomScoreInterval || hasNewRoles(scored, pods) {
			n.setOOMScores(pods, findReplaced(pods))
			updatedAt, mostAvailable, scored = time.Now(), available, pods
		}

		// Frequent checks are of use only if a container can grow beyond its reservation.
		interval = oomScoreInterval
		if hasBurstableContainer(pods) {
			interval = growthInterval
		}
	}
}

// getMemory returns the declared memory of a container.
func getMemory(run pod.Run) oomscore.Memory {
	return oomscore.Memory{Reserved: run.Memory.Bytes(), Limit: run.Resources().MemoryLimit()}
}

func hasBurstableContainer(pods map[string]pod.View) bool {
	for _, view := range pods {
		for _, run := range view.Containers {
			if run.Running && getMemory(run).CanExceedReservation() {
				return true
			}
		}
	}

	return false
}

// hasNewRoles reports whether the set of borrowers or of replaced pods has changed. If their scores waited for the
// interval, the only pod of an app would still be the kernel's first victim after it has stopped borrowing.
func hasNewRoles(before, now map[string]pod.View) bool {
	return !maps.Equal(findReplaced(before), findReplaced(now)) ||
		!maps.Equal(findBorrowers(before), findBorrowers(now))
}

// findBorrowers returns the UIDs of the pods that borrow the reservation of another one.
// A replacement may run on the reservation of the pod that it replaces. Until that has ended, the kernel must kill the
// replacement first (decision 62).
func findBorrowers(pods map[string]pod.View) map[string]bool {
	borrowers := map[string]bool{}

	for uid, view := range pods {
		if view.Containers[api.MainContainer].Borrowing {
			borrowers[uid] = true
		}
	}

	return borrowers
}

// findReplaced returns the UIDs of the running pods that a rollout replaces: the newest pod of their app on this node
// has another revision. Their whole usage counts as reserved, so that the kernel does not kill them for a release that
// may not work.
func findReplaced(pods map[string]pod.View) map[string]bool {
	appOf := func(v pod.View) api.Ref { return api.Apps.Ref(v.Ref.Namespace, v.App) }
	newest := map[api.Ref]pod.View{}

	for _, view := range pods {
		if view.App != "" && !view.Phase.HasEnded() && view.CreatedAt.After(newest[appOf(view)].CreatedAt) {
			newest[appOf(view)] = view
		}
	}

	replaced := map[string]bool{}

	for uid, view := range pods {
		if view.App != "" && view.Phase == api.PhaseRunning && view.Revision != newest[appOf(view)].Revision {
			replaced[uid] = true
		}
	}

	return replaced
}

func (n *Node) setOOMScores(pods map[string]pod.View, replaced map[string]bool) {
	for uid, view := range pods {
		for _, run := range view.Containers {
			if !run.Running {
				continue
			}

			memory := getMemory(run)
			memory.IsReplaced = replaced[uid]

			if run.Borrowing {
				memory.Reserved = 0
			}

			if err := oomscore.Update(uid, run.PID, memory, n.status.Allocatable.Memory.Bytes()); err != nil {
				n.log.Warn("OOM score not updated", "container", run.ID, "error", err)
			}
		}
	}
}
