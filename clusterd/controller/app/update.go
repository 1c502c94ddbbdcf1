package app

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// schedulingGrace is how long a new pod may wait for a node before a ready pod stops to make room.
const schedulingGrace = 3 * time.Second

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
	if p.update.Strategy == api.StrategyRecreate && p.pods.hasOther(p.target.name) {
		for _, pod := range p.pods.outdated {
			p.stopPod(pod, oldRevision, "old revision")
		}

		switch {
		case p.nodePods != nil:
			p.nodePods.stopEvicted(p.pods.current)
		case p.ordinals == nil: // surplus ordinals count as outdated
			current, _ := p.evictions.split(p.pods.current)
			p.stopSurplusPods(p.target, current, p.desired)
		}

		return // new pods start when all others have ended
	}

	p.promoteCanary()
	p.limitToWave()

	switch {
	case p.nodePods != nil:
		p.nodePods.updatePods()
	case p.ordinals != nil:
		p.ordinals.updatePods()
	case p.countCanary() > 0:
		p.updateCanary()
	default:
		current, evicted := p.evictions.split(p.pods.current)
		p.updateGroup(podGroup{
			revision:     p.target,
			current:      current,
			replaced:     append(evicted, p.sortOutdated()...),
			desired:      p.desired,
			minAvailable: p.minAvailable,
		})
	}
}

// countFreeSlots returns how many pods may be created. All pods that use resources count against the
// limit, and so do stopping ones.
func (p *planner) countFreeSlots() int {
	limit := p.desired + p.surge
	if n := p.countCanary(); n > 0 && len(p.evictions) == 0 {
		limit = p.desired + max(p.surge, n)
	} else if n > 0 {
		limit = p.desired + n + max(p.surge, 1)
	}

	return max(0, limit-len(p.pods.current)-len(p.pods.outdated)-len(p.pods.stopping)-len(p.Create))
}

// podGroup is a number of pods of one revision that replace others.
type podGroup struct {
	revision
	current      []*api.Pod // of the revision
	replaced     []*api.Pod // outdated and evicted ones
	desired      int
	minAvailable int // pods that have to be ready at any time
}

// updateGroup creates and stops pods towards the desired number of healthy ones.
//
// A ready pod that is replaced stops when the desired number of pods is ready without it. Without a
// surge, or if the additional pods fit no node, ready pods may stop first, down to minAvailable. At
// most maxParallel pods are not healthy at a time.
func (p *planner) updateGroup(g podGroup) {
	g.current = p.stopSurplusPods(g.revision, g.current, g.desired)

	unhealthy := len(g.current) - p.countHealthy(g.current)
	missing := max(0, g.desired-len(g.current)-len(g.replaced))
	parallel := max(0, p.maxParallel-unhealthy-missing) // replacements that may start
	slots := p.countFreeSlots()

	fill := min(missing, slots)
	replacements := max(0, min(parallel, len(g.replaced), g.desired-len(g.current)-fill))
	ahead := min(replacements, slots-fill) // replacements that start before a pod stops
	if backoff := p.backoff(); backoff > 0 {
		p.requeue(backoff)
		fill = 0
		ahead = 0
	}

	for range fill + ahead {
		p.createPod(g.revision, "")
	}

	extra := len(g.current) + fill + ahead + len(g.replaced) - g.desired
	p.stopReplaced(g, replacements-ahead, extra)
}

// stopSurplusPods stops the pods of a revision beyond the desired number, and returns the others.
func (p *planner) stopSurplusPods(rev revision, pods []*api.Pod, desired int) []*api.Pod {
	extra := len(pods) - desired
	if extra <= 0 {
		return pods
	}

	sortBySurplus(pods, extra, p.newSpread(rev, pods))

	for _, pod := range pods[:extra] {
		p.stopPod(pod, surplus, "more pods than replicas")
	}

	return pods[extra:]
}

// sortOutdated returns the outdated pods in the order in which they are replaced. The pods of an app with spread
// stay spread while a rollout is in progress, even if it also lowers their number.
func (p *planner) sortOutdated() []*api.Pod {
	if api.Deref(p.target.template.Placement).Spread == "" || len(p.pods.outdated) == 0 {
		return p.pods.outdated
	}

	running, _ := p.evictions.split(p.pods.running())
	stay, evicted := p.evictions.split(p.pods.outdated)
	next := max(0, len(running)-p.desired) + p.maxParallel // no plan stops more of them
	sortBySurplus(stay, min(next, len(stay)), p.newSpread(p.target, running))

	return append(evicted, stay...)
}

// stopReplaced stops pods that are replaced. Pods that are not ready go first: as many as there are
// extra pods in the group, or blocked replacements that have no room yet. Then ready pods that are not
// needed any more follow, or that have to make room.
func (p *planner) stopReplaced(g podGroup, blocked, extra int) {
	unready := workload.Filter(g.replaced, isUnready)
	slices.SortStableFunc(unready, compareWorth)

	for _, pod := range unready[:max(0, min(len(unready), max(extra, blocked)))] {
		reason, message := p.evictions.whyReplaced(pod)
		p.stopPod(pod, reason, message+", not ready")
		blocked--
	}

	serving := workload.Ready(g.replaced)
	available := p.countHealthy(g.current) + len(serving)

	early := 0 // pods that may stop before their replacements are ready
	if p.surge == 0 {
		early = blocked
	}

	// Without a surge there are additional pods only if the desired number has fallen.
	if p.surge > 0 || len(g.current)+len(serving) > g.desired {
		lacksRoom, recheck := p.checkRoom(g.current)
		p.requeue(recheck)

		if lacksRoom {
			early = p.maxParallel - max(0, g.desired-len(g.current)-len(g.replaced))
		}
	}

	for _, pod := range serving {
		_, isEvicted := p.evictions[pod]
		switch {
		case available > g.desired:
			reason, message := p.evictions.whyReplaced(pod)
			p.stopPod(pod, reason, message)
		case isEvicted && p.surge > 0:
			continue // its node takes no new pod, so stopping it makes no room
		case early > 0 && available > g.minAvailable:
			p.stopPod(pod, makesRoom, "makes room for its replacement")
			early--
		default:
			return
		}

		available--
	}
}

// checkRoom returns true if all unhealthy pods fit no node because other pods use its resources. New
// pods first get schedulingGrace to find a node, and again after a pod has made room: then it returns after which
// time to check again.
func (p *planner) checkRoom(pods []*api.Pod) (lacksRoom bool, recheck time.Duration) {
	unhealthy := workload.Filter(pods, func(pod *api.Pod) bool { return !p.isHealthy(pod) })
	for _, pod := range unhealthy {
		if !workload.IsUnschedulable(pod) || !pod.Status.AwaitsCapacity {
			return false, 0
		}

		waited := min(p.now.Sub(pod.Meta.CreatedAt), p.now.Sub(p.state.RoomFreedAt))
		if left := schedulingGrace - waited; left > 0 {
			return false, left
		}
	}

	return len(unhealthy) > 0 && len(p.pods.stopping) == 0, 0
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
