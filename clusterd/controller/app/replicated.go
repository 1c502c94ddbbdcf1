package app

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Pods are current if they have the target revision, and otherwise outdated. Stable ones have the last healthy
// revision. A pod is healthy once it has been ready for long enough. A slot is room for one pod within the desired
// number plus the surge. On full nodes, a new pod may borrow the reserved resources of an old one, its lender.

// schedulingGrace is how long a new pod may wait for a node before a ready pod stops to make room.
const schedulingGrace = 3 * time.Second

// replicated plans the pods of an app that are interchangeable, and may run on any node.
type replicated struct{ situation }

func (m *replicated) stopUnneeded() changes {
	current, _ := m.evictions.split(m.pods.current)
	_, c := m.stopSurplusPods(m.target, current, m.desired)

	return c
}

func (m *replicated) updatePods(parallel int) (api.Rollout, changes) {
	if m.countCanary() > 0 {
		rollout, c := holdCanary(m.situation)
		c.add(m.updateCanary(parallel))

		return rollout, c
	}

	// Pods that lend their reservation stop early, so that loans end soon. Those of the last healthy revision stop
	// last: the pods of a superseded rollout may be ready, and about to crash.
	current, evicted := m.evictions.split(m.pods.current)
	lenders, others := splitLenders(m.sortOutdated(parallel), current)
	stable, unproven := splitPods(append(lenders, others...), m.isStable)

	return m.rollout, m.updateGroup(podGroup{
		revision:     m.target,
		current:      current,
		replaced:     slices.Concat(evicted, unproven, stable),
		desired:      m.desired,
		parallel:     parallel,
		minAvailable: m.minAvailable,
		slots:        m.countFreeSlots(),
	})
}

// updateCanary updates the canary pods, and maintains the desired number of pods of the last healthy
// revision.
func (m *replicated) updateCanary(parallel int) changes {
	slots := m.countFreeSlots()
	current, evicted := m.evictions.split(m.pods.current)

	c := m.updateGroup(podGroup{
		revision: m.target,
		current:  current,
		replaced: evicted,
		desired:  m.countCanary(),
		parallel: parallel,
		slots:    slots,
	})
	c.Stop = m.keepReadyPods(c.Stop)

	stable, others := splitPods(m.pods.outdated, m.isStable)
	stable, moved := m.evictions.split(stable)

	c.add(m.updateGroup(podGroup{
		revision:     m.healthy,
		current:      stable,
		replaced:     append(moved, others...),
		desired:      m.desired,
		parallel:     parallel,
		minAvailable: m.minAvailable,
		slots:        slots - len(c.Create),
		isRefused:    c.refused != nil,
	}))

	return c
}

// keepReadyPods returns the stops without those after which fewer pods than desired would be ready. If an
// aborted revision is tried again, more of its pods may run than the canary has, and few others.
func (m *replicated) keepReadyPods(stops []workload.Stop) []workload.Stop {
	extra := len(workload.Ready(m.pods.running())) - m.desired

	return slices.DeleteFunc(stops, func(s workload.Stop) bool {
		if !s.Pod.Status.Ready {
			return false
		}

		extra--

		return extra < 0
	})
}

// podGroup is a number of pods of one revision that replace others.
type podGroup struct {
	revision
	current      []*api.Pod // of the revision
	replaced     []*api.Pod // outdated and evicted ones
	desired      int
	parallel     int  // pods that may be unhealthy at a time
	minAvailable int  // pods that have to be ready at any time
	slots        int  // pods that may be created
	isRefused    bool // the API refuses a pod of this plan
}

// countMissing returns how many of the desired pods neither exist nor have a pod to replace.
func (g podGroup) countMissing() int { return max(0, g.desired-len(g.current)-len(g.replaced)) }

// updateGroup creates and stops pods towards the desired number of healthy ones.
//
// A ready pod that is replaced stops when the desired number of pods is ready without it. Without a
// surge, or if the additional pods fit no node, ready pods may stop first, down to minAvailable. At
// most g.parallel pods are not healthy at a time.
func (m *replicated) updateGroup(g podGroup) changes {
	kept, c := m.stopSurplusPods(g.revision, g.current, g.desired)
	g.current = kept

	// Missing pods replace nothing, so g.parallel does not delay them, and they get the free slots first.
	additions := min(g.countMissing(), g.slots)

	// Replacements are due as far as g.parallel allows. Missing pods count as unhealthy for that limit.
	unhealthy := len(g.current) - m.countHealthy(g.current) + g.countMissing()
	due := max(0, min(g.parallel-unhealthy, len(g.replaced), g.desired-len(g.current)-additions))
	extra := len(g.current) + len(g.replaced) - g.desired

	// No pod is created during a backoff, so all due replacements are blocked.
	if backoff := m.failures.backoff(m.now); backoff > 0 {
		c.requeue(backoff)
		c.add(m.stopReplaced(g, due, extra))

		return c
	}

	// Replacements that get no slot are blocked until stopReplaced frees one.
	replacements := min(due, g.slots-additions)
	c.add(createPods(m.situation, g.revision, make([]string, additions+replacements)))

	g.isRefused = g.isRefused || c.refused != nil
	c.add(m.stopReplaced(g, due-replacements, extra+additions+replacements))

	return c
}

// stopSurplusPods stops the pods of a revision beyond the desired number, and returns the others.
func (m *replicated) stopSurplusPods(rev revision, pods []*api.Pod, desired int) (kept []*api.Pod, c changes) {
	extra := len(pods) - desired
	if extra <= 0 {
		return pods, c
	}

	sortBySurplus(pods, extra, newSpread(m.state.Nodes, rev, pods))

	for _, pod := range pods[:extra] {
		c.stopPod(pod, surplus, "more pods than replicas")
	}

	return pods[extra:], c
}

// sortOutdated returns the outdated pods in the order in which they are replaced. Pods that are spread over a label
// stay so while a rollout is in progress, even if it also lowers their number.
func (m *replicated) sortOutdated(parallel int) []*api.Pod {
	if len(m.pods.outdated) == 0 || chooseSpread(m.state.Nodes, m.target, m.pods.outdated) == "" {
		return m.pods.outdated
	}

	running, _ := m.evictions.split(m.pods.running())
	stay, evicted := m.evictions.split(m.pods.outdated)
	next := max(0, len(running)-m.desired) + parallel // no plan stops more of them
	sortBySurplus(stay, min(next, len(stay)), newSpread(m.state.Nodes, m.target, running))

	return append(evicted, stay...)
}

// mayRecover reports whether a replaced pod that is not ready is the app's best chance to serve again. It may only
// have restarted, and its replacement may never become ready.
func (m *replicated) mayRecover(pod *api.Pod, g podGroup) bool {
	_, isEvicted := m.evictions[pod]
	isProven := m.isStable(pod) && pod.Status.Fatal == nil && pod.Status.Phase == api.PhaseRunning

	return g.desired > 0 && m.ready == 0 && isProven && !isEvicted && !g.isShortOfRoom()
}

// isShortOfRoom reports whether the API refuses new pods or they fit no node. Replaced pods may then hold the quota or
// the resources that they need.
func (g podGroup) isShortOfRoom() bool {
	return g.isRefused || slices.ContainsFunc(g.current, workload.IsUnschedulable)
}

// countFailOpenToKeep returns how many pods that serve without being ready must remain if this one of them stops. Like
// a ready pod, it waits for its replacement unless that needs its room.
func (m *replicated) countFailOpenToKeep(pod *api.Pod, g podGroup) int {
	if _, isEvicted := m.evictions[pod]; m.surge > 0 && (isEvicted || !g.isShortOfRoom()) {
		return g.desired
	}

	return m.countMinFailOpen()
}

// stopReplaced stops pods that are replaced. blocked is the number of replacements that are due but could not be
// created, and extra is the number of pods in the group beyond the desired ones. Unready pods stop first, up to the
// larger of the two. Ready pods follow if they are not needed any more, or have to make room.
func (m *replicated) stopReplaced(g podGroup, blocked, extra int) (c changes) {
	unready := workload.Filter(g.replaced, isUnready)
	slices.SortStableFunc(unready, compareWorth)

	failOpen := m.findFailOpenPods()
	open, idle := splitPods(unready, func(pod *api.Pod) bool { return failOpen[pod] })

	for _, pod := range slices.Concat(idle, open)[:min(len(unready), max(0, extra, blocked))] {
		// A pod that may recover stays, unless a replacement needs its slot.
		if blocked <= 0 && m.surge > 0 && m.mayRecover(pod, g) {
			continue
		}

		if failOpen[pod] && len(failOpen) <= m.countFailOpenToKeep(pod, g) {
			continue
		}

		delete(failOpen, pod)

		reason, message := m.evictions.whyReplaced(pod)
		c.stopPod(pod, reason, message+", not ready")
		blocked--
	}

	serving := workload.Ready(g.replaced)
	available := m.countHealthy(g.current) + len(serving)
	early, forRoom := m.planEarlyStops(g, len(serving), blocked)
	c.add(forRoom)

	for _, pod := range serving {
		_, isEvicted := m.evictions[pod]
		switch {
		case available > g.desired:
			reason, message := m.evictions.whyReplaced(pod)
			c.stopPod(pod, reason, message)
		case isEvicted && m.surge > 0:
			continue // its node takes no new pod, so stopping it makes no room
		case early > 0 && available > g.minAvailable:
			c.stopPod(pod, makesRoom, "makes room for its replacement")
			early--
		case early > 0 && m.mustHandOverDevices(pod, g):
			c.stopPod(pod, makesRoom, "frees its devices for its replacement")
			early--
		default:
			return c
		}

		available--
	}

	return c
}

// mustHandOverDevices reports whether the only pod of an app stops first, because it cannot lend its devices. The
// scheduler must have named it: if the new pod would not fit anyway, the outage would be for nothing. So it
// would if a pool can add a machine.
func (m *replicated) mustHandOverDevices(pod *api.Pod, g podGroup) bool {
	isWaiting := func(next *api.Pod) bool {
		return next.Status.AwaitsDevicesOf == pod.Meta.Name && !next.Status.AwaitsPool
	}

	return g.desired == 1 && m.countCanary() == 0 && m.app.Spec.MayStopForDevices() &&
		slices.ContainsFunc(g.current, isWaiting)
}

// planEarlyStops returns how many of the serving pods may stop before their replacements are ready. If the nodes are
// full, it also recreates the waiting pods whose successors could borrow a reservation.
func (m *replicated) planEarlyStops(g podGroup, serving, blocked int) (early int, c changes) {
	// Pods beyond the desired number may fit no node, and ready ones must then make room. Without a surge, there are
	// such pods only if the desired number has fallen.
	if m.surge > 0 || len(g.current)+serving > g.desired {
		lacksRoom, recheck := m.checkRoom(g.current)
		c.requeue(recheck)

		if lacksRoom {
			if m.mayBorrow(g.revision) {
				c.add(recreateToBorrow(g.current))
			}

			return g.parallel - g.countMissing(), c
		}
	}

	// Without a surge, each blocked replacement needs the slot of the pod that it replaces.
	if m.surge == 0 {
		return blocked, c
	}

	return 0, c
}

// checkRoom returns true if all unhealthy pods fit no node because other pods use its resources. New
// pods first get schedulingGrace to find a node, and again after a pod has made room: then it returns after which
// time to check again.
func (m *replicated) checkRoom(pods []*api.Pod) (lacksRoom bool, recheck time.Duration) {
	unhealthy := workload.Filter(pods, func(pod *api.Pod) bool { return !m.isHealthy(pod) })
	for _, pod := range unhealthy {
		if !workload.IsUnschedulable(pod) || !pod.Status.AwaitsCapacity {
			return false, 0
		}

		waited := min(m.state.Age(pod.Meta.CreatedAt), m.state.Age(m.state.RoomFreedAt))
		if left := schedulingGrace - waited; left > 0 {
			return false, left
		}
	}

	// A stopping pod is about to make room, so no second one stops for the same replacement.
	return len(unhealthy) > 0 && len(m.pods.stopping) == 0, 0
}

// fillGaps keeps the app running with pods of rev, while a rollout waits or after it has failed.
func (m *replicated) fillGaps(rev revision) changes {
	c := m.fillReplicas(rev)
	if len(c.Stop) > 0 {
		return c // countRolledBackSurplus would count the pods that are leaving
	}

	// The pods of a failed rollback may recover later. No rollout is in progress then to stop those that they replace.
	for _, pod := range workload.Ready(m.sortOutdated(m.maxParallel))[:m.countRolledBackSurplus()] {
		c.stopPod(pod, oldRevision, "previous version")
	}

	return c
}

// fillReplicas creates missing pods of the revision, and replaces evicted ones.
func (m *replicated) fillReplicas(rev revision) (c changes) {
	others, evicted := m.evictions.split(m.pods.running())

	// A lower number takes effect whatever has become of the rollout. It limits each revision on its own, so that a pod
	// of a failed rollout stays to show the cause, and never takes the place of one that works.
	var stay []*api.Pod

	for len(others) > 0 {
		name := others[0].Spec.Revision
		own, rest := splitPods(others, func(pod *api.Pod) bool { return pod.Spec.Revision == name })
		own, stops := m.stopSurplusPods(rev, own, m.desired)

		c.add(stops)
		stay = append(stay, own...)
		others = rest
	}

	// Unready pods of other revisions are from a failed rollout, and do not count as replicas. Ended pods count unless
	// this plan removes them: they show why a first rollout failed, and delay its next attempt.
	useful, failed := splitPods(stay, rev.isUseful)
	kept := len(m.pods.ended) - len(m.pods.removed)
	missing := max(0, m.desired-len(useful)-kept)
	n := min(missing, m.countFreeSlots())

	if backoff := m.failures.backoff(m.now); n > 0 && backoff > 0 {
		c.requeue(backoff)
		return c
	}

	c.add(createPods(m.situation, rev, make([]string, n)))

	// The pods of a failed rollout may use up the surge, and would block a drain until its deadline. One of them
	// stops for each missing pod that has no slot, and will not get that of a stopping pod.
	if blocked := missing - n - len(m.pods.stopping); blocked > 0 && len(evicted) > 0 {
		for _, pod := range failed[:min(blocked, len(failed))] {
			c.stopPod(pod, api.ReasonFailed, "failed, and makes room for a replacement")
		}
	}

	// evictPods keeps the given number of pods ready. Without a surge, a pod must stop before its replacement starts.
	minReady := m.desired
	if m.surge == 0 {
		minReady = m.minAvailable
	}

	c.add(m.evictions.evictPods(m.pods.running(), m.findFailOpenPods(), rev, minReady))

	return c
}
