package app

import (
	"cmp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Reasons for which pods are stopped, beside those of evictions and of failed pods.
const (
	oldRevision  api.Reason = "old_revision"  // a pod of the target revision replaces it
	surplus      api.Reason = "surplus"       // there are more pods than desired
	makesRoom    api.Reason = "makes_room"    // its replacement needs the room
	unwantedNode api.Reason = "unwanted_node" // the app needs no pod on this node any more
)

// updatePods plans the next step towards the desired pods of the target revision, according to the
// kind of the app and its update strategy.
func (p *planner) updatePods() {
	mode := p.chooseMode()

	isOther := func(pod *api.Pod) bool { return pod.Spec.Revision != p.target.name }
	hasOthers := len(p.pods.outdated) > 0 || slices.ContainsFunc(p.pods.stopping, isOther)

	if p.update.Strategy == api.StrategyRecreate && hasOthers {
		if p.awaitsRequests && len(p.pods.current) == 0 {
			return // the old pods have yet to be asked for their front pages
		}

		for _, pod := range p.pods.outdated {
			p.stopPod(pod, oldRevision, "old revision")
		}

		mode.stopUnneeded()

		return // new pods start when all others have ended
	}

	p.promoteCanary()

	// While the new pods are suspected of failing requests, old pods keep running, so that a rollback is quick
	// (decision 111). A canary may go on, because it replaces no pod.
	if p.awaitsRequests && p.countCanary() == 0 {
		mode.fillGaps(p.target)
		return
	}

	if !p.hasWaves() {
		mode.updatePods(p.maxParallel)
		return
	}

	// A wave is a batch of new pods that must all be healthy before the next batch starts.
	due := p.findWave(p.countHealthy(p.pods.current))
	p.rollout.Waves = due.last
	p.rollout.Wave = min(max(p.rollout.Wave, due.number), due.last) // a failed pod does not turn it back
	mode.updatePods(due.missing)
}

// countFreeSlots returns how many pods may be created. All pods that use resources count against the
// limit, and so do stopping ones.
func (p *planner) countFreeSlots() int {
	// A canary runs in addition, even without a surge. It may wait for its promotion for days, so it must leave a slot
	// for the replacements of evicted pods.
	limit := p.desired + p.surge
	if n := p.countCanary(); n > 0 && len(p.evictions) == 0 {
		limit = p.desired + max(p.surge, n)
	} else if n > 0 {
		limit = p.desired + n + max(p.surge, 1)
	}

	return max(0, limit-len(p.pods.current)-len(p.pods.outdated)-len(p.pods.stopping)-len(p.Create))
}

func (p *planner) stopPod(pod *api.Pod, reason api.Reason, message string) {
	p.Stop = append(p.Stop, workload.Stop{Pod: pod, Reason: reason, Message: message})
}

// compareWorth orders the pods of a revision by what is lost when they stop: first pods without a
// node, then failed and unready ones, and the youngest first among equals.
func compareWorth(a, b *api.Pod) int {
	return cmp.Or(
		cmp.Compare(rankProgress(a), rankProgress(b)),
		b.Meta.CreatedAt.Compare(a.Meta.CreatedAt),
		strings.Compare(b.Meta.Name, a.Meta.Name),
	)
}

// rankProgress returns how far a pod has come on its way to ready.
func rankProgress(pod *api.Pod) int {
	switch {
	case pod.Spec.Node == "":
		return 0
	case pod.Status.Fatal != nil:
		return 1
	case !pod.Status.Ready:
		return 2
	}

	return 3
}

func isUnready(pod *api.Pod) bool { return !pod.Status.Ready }

// splitPods separates the pods that match from the others, and keeps their order.
func splitPods(pods []*api.Pod, matches func(*api.Pod) bool) (matching, others []*api.Pod) {
	for _, pod := range pods {
		if matches(pod) {
			matching = append(matching, pod)
		} else {
			others = append(others, pod)
		}
	}

	return matching, others
}
