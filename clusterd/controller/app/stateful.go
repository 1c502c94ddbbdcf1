package app

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// maxElectionTime is how long all members may be unready because a rollout has stopped their leader.
const maxElectionTime = 30 * time.Second

// stateful plans the pods of a stateful app, which are called members. Each ordinal below replicas has at most one
// running pod; pods of larger ordinals are surplus. The next pod of an ordinal is created only when the previous one
// has certainly ended, and has a larger epoch, which is a fencing token.
//
// Epochs only increase, for these reasons: The status of the app stores the largest epoch. The first
// one is a revision of the store, so a new app with the name of a deleted one continues above its
// epochs. All pods of a transaction share an epoch. The transaction requires the revision of the app
// that the plan was computed from. An ended pod is removed only when the status has stored its epoch.
//
// All steps in this file read the same sets of pods, so each still counts a pod as running that another one stops.
type stateful struct{ situation }

// classifyMembers finds the pod of each ordinal. Pods of ordinals that are not needed any more count as
// outdated, and so do pods that would react differently to an isolated node.
func classifyMembers(pods podSets, app *api.App, s workload.State) podSets {
	pods.byOrdinal = map[int]*api.Pod{}
	for _, pod := range slices.Concat(pods.ended, pods.stopping, pods.outdated, pods.current) {
		pods.byOrdinal[ordinalOf(pod)] = pod // the last one wins, so an ended pod does not hide its successor
	}

	outdated, current := splitPods(pods.current, func(pod *api.Pod) bool {
		return ordinalOf(pod) >= app.Status.Desired || !hasDeclaredIsolation(app, pod, s)
	})
	pods.outdated = slices.Concat(pods.outdated, outdated)
	pods.current = current

	return pods
}

// stopUnneeded has nothing to do, because classifyMembers counts surplus pods as outdated.
func (*stateful) stopUnneeded() changes { return changes{} }

// fillGaps keeps the app running with pods of rev, while a rollout waits or after it has failed.
func (m *stateful) fillGaps(rev revision) changes {
	c := m.fill(m.listVacant(), func(ordinal int) revision {
		if slices.Contains(m.rollout.Upgraded, ordinal) {
			return m.findLastRevision(ordinal) // the previous version may not be able to read its data
		}

		return rev
	})

	// The replacement needs the ordinal, so the pod stops first.
	c.add(m.evictions.evictPods(m.pods.running(), nil, rev, m.desired-1))

	isStoppedByThisPlan := func(pod *api.Pod) bool { return !pod.Meta.IsDeleting() }
	if len(c.Stop) > 0 || slices.ContainsFunc(m.pods.stopping, isStoppedByThisPlan) {
		return c // stopSurplus would count the pods that this plan stops as ready, so it waits for the next plan
	}

	// A lower number takes effect whatever has become of the rollout.
	switch {
	case m.app.Effective.Scale != nil:
		c.add(m.stopSurplus(m.minAvailable))
	case m.hasFailedRollback(): // its pods take over from those of other revisions once they have recovered
		c.add(m.stopSurplus(m.ready - m.countRolledBackSurplus()))
	default:
		c.add(m.stopSurplus(m.desired)) // a surplus member stays only to stand in for an unready one
	}

	return c
}

// findLastRevision returns the revision of the last pod of an ordinal, which may be that of an earlier paused rollout.
// If that is unknown, it returns the target.
func (m *stateful) findLastRevision(ordinal int) revision {
	name := api.Deref(m.pods.byOrdinal[ordinal]).Spec.Revision
	history := m.goal.app.Status.History

	i := slices.IndexFunc(history, func(ro api.Rollout) bool { return ro.Revision == name })
	if i < 0 || name == m.target.name {
		return m.target
	}

	rev := readRevision(m.app, &history[i])
	if rev.name == "" {
		// The entry of the history has no spec from which to create a pod.
		return m.target
	}

	return rev
}

// ordinalOf returns the ordinal of a pod. Pods that were created before the app became stateful have
// none, and get one that is too large to stay.
func ordinalOf(pod *api.Pod) int {
	if pod.Spec.Ordinal == nil {
		return api.MaxReplicas
	}

	return *pod.Spec.Ordinal
}

func (m *stateful) isOrdered() bool { return m.app.Effective.Stateful.Order == api.OrderOrdered }

// updatePods plans the next step towards one healthy pod of the target revision per ordinal. It stops surplus pods,
// fills vacant ordinals, and stops outdated pods, whose ordinals a later plan fills.
//
// It replaces at most parallel members at a time, except in an outage: if a rollout has pods to replace while no member
// is ready, it replaces all at once, because one repaired member would find no peer and never become ready. An ordered
// app keeps the limit even then: its members start one by one, so they need no peer.
func (m *stateful) updatePods(parallel int) (api.Rollout, changes) {
	// Pods from before the app became stateful have the ordinal MaxReplicas. They are no members, so they cannot stand
	// in for one.
	isConverting := m.pods.byOrdinal[api.MaxReplicas] != nil
	isUnreadyMember := func(pod *api.Pod) bool { return !m.isSurplus(pod) && !pod.Status.Ready && pod.Spec.Node != "" }

	minReady := m.minAvailable
	if !isConverting && slices.ContainsFunc(m.pods.running(), isUnreadyMember) {
		minReady = m.desired // a surplus member stays to stand in for the unready one
	}

	c := m.stopSurplus(minReady)
	c.add(m.growVolumes())

	// Both steps enlarge the volumes of an ordinal whose ended pod is replaced, and each may be written only once.
	filled := m.fill(m.listDue(), func(int) revision { return m.target })
	filled.Volumes = slices.DeleteFunc(filled.Volumes, func(v *api.Volume) bool {
		return slices.ContainsFunc(c.Volumes, func(grown *api.Volume) bool { return grown.Meta.Name == v.Meta.Name })
	})
	c.add(filled)

	ro := m.rollout
	ro.DownSince = time.Time{}

	isOutage := ro.Phase == api.RolloutInProgress && m.ready == 0 && len(m.pods.outdated) > 0
	if isOutage && !m.isOrdered() {
		// The rollout may have caused the outage by stopping the leader, so the members first get time for an election.
		// A rollout that starts with this plan cannot be the cause, and does not wait.
		ro.DownSince = cmp.Or(m.rollout.DownSince, m.now)
		electionLeft := min(maxElectionTime, m.update.Deadline.D()/2) - m.state.Age(ro.DownSince)
		c.requeue(electionLeft)

		if m.goal.startsRollout || electionLeft <= 0 {
			parallel = m.desired
		}
	}

	c.add(m.stopOutdated(parallel))

	return ro, c
}

func (m *stateful) isSurplus(pod *api.Pod) bool { return ordinalOf(pod) >= m.desired }

// stopSurplus stops pods of ordinals that are not needed any more, the last ordinal first. At most maxParallel stop at
// a time, because members may need a quorum to leave. Ready pods keep running while fewer than minReady others are
// ready.
func (m *stateful) stopSurplus(minReady int) (c changes) {
	pods := workload.Filter(m.pods.outdated, m.isSurplus)
	slices.SortFunc(pods, compareLastFirst)

	allowed := max(0, m.maxParallel-m.countLeaving())

	ready := len(workload.Ready(m.pods.running()))
	for _, pod := range pods[:min(len(pods), allowed)] {
		if pod.Status.Ready {
			if ready <= minReady {
				return c
			}

			ready--
		}

		c.stopPod(pod, surplus, "more pods than replicas")
	}

	return c
}

// countLeaving returns how many surplus pods are stopping on nodes that are not dead.
func (m *stateful) countLeaving() int {
	return len(workload.Filter(m.pods.stopping, func(pod *api.Pod) bool {
		return m.isSurplus(pod) && !mayRunOnDeadNode(pod, m.state.Nodes)
	}))
}

// isVacant reports whether an ordinal has no pod after this plan.
func (m *stateful) isVacant(ordinal int) bool {
	pod := m.pods.byOrdinal[ordinal]
	return pod == nil || slices.Contains(m.pods.removed, pod)
}

// listVacant returns the ordinals that have no pod.
func (m *stateful) listVacant() (vacant []int) {
	for n := range m.desired {
		if m.isVacant(n) {
			vacant = append(vacant, n)
		}
	}

	return vacant
}

// listDue returns the vacant ordinals that may get a pod now. In a rollout or resume of an ordered app, an ordinal
// waits until the new pods of smaller ones are ready. It does not wait for older pods, because one that is stuck must
// not block the others.
func (m *stateful) listDue() []int {
	isStarting := m.rollout.Phase == api.RolloutInProgress || m.app.Status.IsResuming()
	if !isStarting || !m.isOrdered() {
		return m.listVacant()
	}

	for n := range m.desired {
		if m.isVacant(n) {
			return []int{n}
		}

		if pod := m.pods.byOrdinal[n]; m.isNew(pod) && !pod.Status.Ready && !pod.Meta.IsDeleting() {
			break
		}
	}

	return nil
}

// fill creates pods for vacant ordinals, of the revision that revisionOf returns, as far as there are slots. It also
// creates their volumes.
func (m *stateful) fill(vacant []int, revisionOf func(ordinal int) revision) (c changes) {
	// The app has one slot per desired pod, and surplus and stopping pods use slots too. A pod on a dead node does not,
	// because it may never be seen to end.
	existing := slices.Concat(m.pods.current, m.pods.outdated, m.pods.stopping)
	alive := workload.Filter(existing, func(pod *api.Pod) bool { return !mayRunOnDeadNode(pod, m.state.Nodes) })
	slots := max(0, m.desired-len(alive))

	vacant = vacant[:min(len(vacant), slots)]
	if len(vacant) == 0 {
		return c
	}

	if backoff := m.failures.backoff(m.now); backoff > 0 {
		c.requeue(backoff)
		return c
	}

	ref := batch.RefOf(api.Apps, m.app)

	// Meta.Revision is a revision of the store, not of pods. It is larger than all epochs of an earlier app with the
	// same name, which used at most one epoch per write to the store.
	epoch := max(m.epoch+1, m.app.Meta.Revision)
	for _, n := range vacant {
		rev := revisionOf(n)
		template, sizes := rev.template.WithOrdinalVolumes(n)

		// The name, such as db-0-17, is deterministic, so that a repeated creation does not result in a second pod.
		name := api.Label(ref.Name, fmt.Sprintf("-%d-%d", n, epoch))
		if refusal := m.findRefusal(name, sizes); refusal != nil {
			c.waitForRefused(refusal)
			continue
		}

		c.add(planVolumes(m.app, sizes, m.state))

		// A member with local data must run where that data is, so it cannot wait for a node of its own.
		if m.mustAvoidMembers(n) && !hasLocalData(template, m.state) {
			template.Placement.OnePer = cmp.Or(template.Placement.OnePer, api.DomainNode)
		}

		c.Create = append(c.Create, &api.Pod{
			Meta: api.Meta{Name: name, Namespace: ref.Namespace, Labels: m.app.Meta.Labels, Owner: &ref},
			Spec: api.PodSpec{
				PodTemplate: template,
				App:         ref.Name,
				Revision:    rev.name,
				Contents:    rev.contents,
				Ordinal:     &n,
				Epoch:       epoch,
				HasPeers:    m.app.Effective.MostReplicas() > 1,
				HostNode:    rev.findHostNode(n),
				OnIsolation: chooseIsolation(m.app, template, m.state),
			},
		})
	}

	return c
}

// mayRunOnDeadNode reports whether a pod may still run on a dead node, where nothing can stop it. When the
// node is back, the pod counts again, even if its status is still the old one.
func mayRunOnDeadNode(pod *api.Pod, nodes map[string]*api.Node) bool {
	n := nodes[pod.Spec.Node]
	isBack := n != nil && n.Status.Health.Verdict != api.VerdictDead && n.Status.Health.Verdict != api.VerdictLeft

	return pod.Status.Reason == api.ReasonUnreachable && !isBack
}

// mustAvoidMembers reports whether a drain has stopped the pod of an ordinal, and each member had a node of its own.
// Its replacement then waits for such a node, because nothing would separate two members again.
func (m *stateful) mustAvoidMembers(ordinal int) bool {
	previous := m.pods.byOrdinal[ordinal]
	if previous == nil {
		return false
	}

	// A previous pod without a node was itself still waiting for one, so the drain of any node counts for it.
	isDrained := false
	for name, n := range m.state.Nodes {
		isItsNode := previous.Spec.Node == name || previous.Spec.Node == ""
		isDrained = isDrained || (isItsNode && n.Effective.Drain != nil)
	}

	nodes := map[string]bool{}
	for _, pod := range m.pods.byOrdinal {
		nodes[cmp.Or(pod.Spec.Node, pod.Meta.UID)] = true // pods without a node share none
	}

	return isDrained && len(nodes) == len(m.pods.byOrdinal)
}

// stopOutdated stops outdated and evicted pods, so that new ones can take their ordinals. It starts
// with pods that are not ready, and then takes the last ordinal first and the primary last. At most parallel pods are
// not healthy at a time, and ready pods keep running while only minAvailable are ready, or surplus members leave.
func (m *stateful) stopOutdated(parallel int) (c changes) {
	outdated := workload.Filter(m.pods.outdated, func(pod *api.Pod) bool { return ordinalOf(pod) < m.desired })
	stay, evicted := m.evictions.split(m.pods.current)

	// An ordinal whose pod is neither healthy nor waiting to be stopped is already being replaced.
	healthy := m.countHealthy(stay)
	replacing := m.desired - healthy - len(outdated) - len(evicted)
	available := healthy + len(workload.Ready(outdated)) + len(workload.Ready(evicted))

	// Surplus members still run or are stopping. They may need a quorum to leave, so no ready member stops meanwhile.
	isShrinking := len(outdated) < len(m.pods.outdated) || m.countLeaving() > 0

	candidates := slices.Concat(outdated, evicted)
	slices.SortFunc(candidates, compareLastFirst)

	// The primary waits for the others, so that its role moves once, to a member that is already updated.
	// A primary that is not ready cannot wait, because the others may be needed until it is repaired.
	if primary := api.FindPrimary(m.pods.all); api.Deref(primary).Status.Ready && len(candidates) > 1 {
		candidates = slices.DeleteFunc(candidates, func(pod *api.Pod) bool { return pod == primary })
	}

	unready, ready := splitPods(candidates, isUnready)
	for _, pod := range slices.Concat(unready, ready) {
		if replacing >= parallel {
			return c
		}

		canSpare := available > m.minAvailable && !isShrinking &&
			api.DescribeQuorumRisk(m.app, pod, m.pods.all, m.state.Nodes) == ""
		if pod.Status.Ready && !canSpare {
			return c
		}

		reason, message := m.evictions.whyReplaced(pod)
		if pod.Status.Ready {
			available--
		} else {
			message += ", not ready"
		}

		replacing++
		c.stopPod(pod, reason, message)
	}

	return c
}

func compareLastFirst(a, b *api.Pod) int { return ordinalOf(b) - ordinalOf(a) }
