package app

import (
	"maps"
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// This file has the parts of the model in which features meet: zones, drains, quota and load.

// targetUsage is the target of the autoscaler, in percent.
const targetUsage = 50

// newNodes returns four nodes, of which three share a zone. The last one is never drained.
func newNodes() map[string]*api.Node {
	nodes := map[string]*api.Node{}
	for name, zone := range map[string]string{"w1": "a", "w2": "b", "w3": "b", "w4": "b"} {
		n := &api.Node{Meta: api.Meta{Name: name, Labels: map[string]string{"zone": zone}}}
		n.Status.Health.Verdict = api.VerdictReady
		nodes[name] = n
	}

	return nodes
}

// chooseNode returns a node for the i-th pod. Pods alternate between the zones.
func (m *model) chooseNode(i int) string {
	nodes := slices.DeleteFunc([]string{"w1", "w2", "w1", "w3", "w1", "w4"}, m.isDrained)
	return nodes[i%len(nodes)]
}

// hasRoomFor reports whether a pod fits beside those that have a node. The image large needs the room of two pods.
func (m *model) hasRoomFor(pod *api.Pod) bool {
	used := 0
	for _, other := range m.pods {
		if other != pod && (other.Spec.Node == "" || workload.HasEnded(other)) {
			continue
		}

		used += sizeOf(other)
		if lender := m.findLender(other); lender != nil {
			used -= min(sizeOf(other), sizeOf(lender))
		}
	}

	return m.room == 0 || used <= m.room
}

func sizeOf(pod *api.Pod) int {
	if pod.Spec.Image == "large" {
		return 2
	}

	return 1
}

// findLender returns the pod from which another one borrows, or nil if it has none that has not ended.
func (m *model) findLender(pod *api.Pod) *api.Pod {
	for _, other := range m.pods {
		if other.Meta.UID == pod.Spec.Lender && !workload.HasEnded(other) {
			return other
		}
	}

	return nil
}

// tryBorrow gives a pod a lender with which it has room, as the scheduler does. It returns whether there is one.
func (m *model) tryBorrow(pod *api.Pod) bool {
	if !pod.Spec.MayBorrow {
		return false
	}

	for _, lender := range m.listRunning() {
		isLent := slices.ContainsFunc(m.pods, func(other *api.Pod) bool {
			return !workload.HasEnded(other) && m.findLender(other) == lender
		})
		isReplaced := lender.Spec.Node != "" && lender.Spec.Revision != pod.Spec.Revision

		if !isReplaced || isLent || m.findLender(lender) != nil {
			continue
		}

		pod.Spec.Lender = lender.Meta.UID
		if m.hasRoomFor(pod) {
			return true
		}

		pod.Spec.Lender = ""
	}

	return false
}

func (m *model) listRunning() []*api.Pod { return newPodSets(m.pods, "").running() }

func (m *model) listServed(node string) []*api.Pod {
	if !m.served[node] {
		return nil
	}

	return []*api.Pod{{Spec: api.PodSpec{Job: "report", Node: node}}}
}

func (m *model) isDrained(node string) bool { return api.Deref(m.nodes[node]).Spec.Drain != nil }

func (m *model) isDrainedPerNode(pod *api.Pod) bool {
	return api.Deref(m.app.Effective.PerNode) && m.isDrained(pod.Spec.Node)
}

// isOverdue reports whether the deadline of the drain of a pod's node has passed.
func (m *model) isOverdue(pod *api.Pod) bool {
	n := m.nodes[pod.Spec.Node]
	return m.isDrained(pod.Spec.Node) && m.now.Sub(n.Meta.WrittenAt) >= n.Spec.Drain.Deadline.D()
}

// changeCluster starts or cancels a drain, ends the other pods of a node, or changes the quota.
func (m *model) changeCluster() {
	n := m.nodes[rapid.SampledFrom([]string{"w1", "w2", "w3"}).Draw(m.t, "node")]

	switch rapid.IntRange(0, 4).Draw(m.t, "change") {
	case 0, 1:
		n.Meta.WrittenAt = m.now
		n.Spec.Drain = &api.Drain{Deadline: rapid.SampledFrom([]api.Duration{"1s", "1m", "1h"}).Draw(m.t, "deadline")}
		m.served[n.Meta.Name] = rapid.Bool().Draw(m.t, "has other pods")
	case 2:
		n.Spec.Drain = nil
	case 3:
		m.served[n.Meta.Name] = false
	case 4:
		m.quota = rapid.IntRange(0, 4).Draw(m.t, "quota")
	}

	n.Effective = n.Spec
}

// letPodsWork lets all pods take a few steps without faults, so that rollouts get somewhere.
func (m *model) letPodsWork() {
	for range 3 {
		m.settle()
		m.now = m.now.Add(5 * time.Second)

		for i := range m.pods {
			m.stepPod(i, noFault)
		}

		if len(workload.Ready(m.listRunning())) > m.app.Status.Desired {
			m.measure(targetUsage)
		}
	}
}

// passPeak asks for more pods, which may fit no node, and then for fewer: by the load, or else by replicas.
func (m *model) passPeak() {
	spec := api.Clone(m.app.Spec)
	resize := func(usage int64, replicas int) {
		if spec.Replicas != nil {
			spec.Replicas = &replicas
			m.declare(spec)
		}

		m.settle()
		m.measure(usage)
	}

	resize(120, 6)

	if rapid.Bool().Draw(m.t, "pods fit") {
		m.letPodsWork()
	}

	resize(0, max(2, api.Deref(spec.Update.MinAvailable)+1))
}

// planWithinQuota plans again, as the controller does, until the surge fits the nodes and the API would accept all new
// pods. It returns the plan and the state from which it was computed.
func (m *model) planWithinQuota() (Plan, workload.State) {
	state := m.state()
	live := len(workload.Filter(m.pods, func(pod *api.Pod) bool { return !workload.HasEnded(pod) }))
	free := max(0, m.quota-live)

	for {
		p := ComputePlan(m.app, state)
		if surge, isSmaller := p.shrinkSurge(max(0, m.room-live)); m.room > 0 && isSmaller {
			recordObstacle(&state, m.app, p, noRoomError{surge})
			continue
		}

		if m.quota == 0 || len(p.Create) <= free {
			return p, state
		}

		for _, pod := range p.Create[free:] {
			state.Refused[batch.RefOf(api.Pods, pod)] = &api.Cause{Reason: api.ReasonQuota}
		}

		recordObstacle(&state, m.app, p, nil)
	}
}

// measure runs the autoscaler while all pods use the same share of their main container's cpu, and checks its
// result. A canary may be much busier.
func (m *model) measure(percent int64) {
	scale := m.app.Effective.Scale
	if scale == nil {
		return
	}

	isCanaryBusy := rapid.Bool().Draw(m.t, "busy canary") && !m.app.Status.Rollout.HeldSince.IsZero()
	running := m.listRunning()

	used := map[string]*api.PodUsage{}
	stable := 0 // ready pods of the last complete rollout
	for _, pod := range workload.Ready(running) {
		used[pod.Meta.UID] = &api.PodUsage{CPU: pod.Spec.CPU.Milli() * percent / 100}
		if isCanaryBusy && pod.Spec.Revision == m.app.Status.Rollout.Revision {
			used[pod.Meta.UID].CPU = 10 * pod.Spec.CPU.Milli()
		}

		if pod.Spec.Revision == api.Deref(m.app.Status.LastHealthy()).Revision {
			stable++
		}
	}

	before := m.app.Status.Desired
	m.scaled, _ = planScale(*scale, before, computeLoad(m.app, m.pods, used, m.now), nil, m.now)

	mayStart := func(pod *api.Pod) bool { return pod.Spec.Node != "" && !pod.Status.Ready }
	isSettled := !slices.ContainsFunc(running, mayStart) && len(running) >= before
	isIdle := percent == 0 && !isCanaryBusy && stable > 0

	switch {
	case percent <= targetUsage && m.scaled > before:
		m.t.Fatalf("%d replicas after %d, although the usage is %d%%", m.scaled, before, percent)
	case percent > targetUsage && stable >= before && m.scaled <= min(before, scale.Max-1):
		m.t.Fatalf("%d replicas after %d, although the usage is %d%%", m.scaled, before, percent)
	case isIdle && isSettled && m.scaled != *scale.Min:
		m.t.Fatalf("%d replicas after %d without load, want %d", m.scaled, before, *scale.Min)
	}

	m.settle()
	m.checkScaledDown()
}

// checkScaledDown checks that the last healthy revision has no more pods than the autoscaler wants, also after a
// failed rollout.
func (m *model) checkScaledDown() {
	st := m.app.Status
	if !st.Rollout.Phase.Terminal() || m.app.Effective.Stateful != nil {
		return
	}

	pods := workload.Filter(m.listRunning(), func(pod *api.Pod) bool {
		return pod.Spec.Revision == api.Deref(st.LastHealthy()).Revision && !m.isDrained(pod.Spec.Node)
	})
	if len(pods) > st.Desired {
		m.t.Fatalf("%d pods run, want at most %d:\n%s", len(pods), st.Desired, ComputePlan(m.app, m.state()))
	}
}

// checkSpread checks, before a plan is applied, that surplus pods are taken from the zones with most pods.
func (m *model) checkSpread(p Plan) {
	for _, s := range p.Stop {
		if s.Reason != surplus || !s.Pod.Status.Ready {
			continue
		}

		if m.app.Effective.Stateful != nil || api.Deref(m.app.Effective.PerNode) {
			return // ordinals and nodes decide
		}

		left := map[string]int{} // by zone
		for _, pod := range workload.Ready(m.listRunning()) {
			isStopped := slices.ContainsFunc(p.Stop, func(other workload.Stop) bool { return other.Pod == pod })
			if pod.Spec.Revision == s.Pod.Spec.Revision && !isStopped && !m.isDrained(pod.Spec.Node) {
				left[m.nodes[pod.Spec.Node].Meta.Labels["zone"]]++
			}
		}

		isCanary := p.Status.Rollout.Phase == api.RolloutInProgress && m.app.Effective.Update.Canary != nil &&
			s.Pod.Spec.Revision == p.Status.Rollout.Revision && !p.Status.Rollout.Promoted
		zone := m.nodes[s.Pod.Spec.Node].Meta.Labels["zone"]
		most := slices.Max(append(slices.Collect(maps.Values(left)), 0))
		if left[zone] < most-1 && !isCanary { // some surplus canary pods keep running for their availability
			m.t.Fatalf("%s of zone %s stops, which leaves %v:\n%s", s.Pod.Meta.Name, zone, left, p)
		}
	}
}

// checkStopOrder checks that a drain stops the pod of a per_node app only after the other pods of its node.
func (m *model) checkStopOrder(p Plan) {
	for _, s := range p.Stop {
		isRecreated := m.app.Effective.Update.Strategy == api.StrategyRecreate &&
			s.Pod.Spec.Revision != p.Status.Rollout.Revision
		if m.isDrainedPerNode(s.Pod) && m.served[s.Pod.Spec.Node] && !isRecreated {
			m.t.Fatalf("%s stops before the other pods of its node:\n%s", s.Pod.Meta.Name, p)
		}
	}
}

// checkDrains checks that no pod stays on a drained node for longer than it may.
func (m *model) checkDrains() {
	for _, pod := range m.listRunning() {
		staying := workload.Filter(workload.Ready(m.listRunning()), func(other *api.Pod) bool {
			return !m.isDrained(other.Spec.Node) && ordinalOf(other) < api.Desired(m.app)
		})
		isNeeded := pod.Spec.Ordinal != nil && len(staying) < api.MinAvailable(m.app)

		blocksDrain := pod.Status.Ready && pod.Spec.Ordinal == nil

		mustStop := m.isOverdue(pod) && !isNeeded && !blocksDrain &&
			workload.UntilPeersKnown(pod, m.nodes[pod.Spec.Node], m.now) <= 0
		if m.isDrainedPerNode(pod) {
			mustStop = !m.served[pod.Spec.Node]
		}

		if mustStop {
			m.t.Fatalf("%s stays on node %s:\n%s", pod.Meta.Name, pod.Spec.Node, ComputePlan(m.app, m.state()))
		}
	}
}

// checkPromotion checks that a rollout with a canary is complete only after its promotion.
func (m *model) checkPromotion(p Plan) {
	ro := p.Status.Rollout
	healthy := m.app.Status.LastHealthy()

	isReplaced := healthy != nil && healthy.Revision != ro.Revision && ro.Phase == api.RolloutComplete
	needsPromotion := m.app.Effective.Update.Canary != nil && p.Status.Desired > 0
	if isReplaced && needsPromotion && !ro.Promoted {
		m.t.Fatalf("the rollout is complete, although its canary was not promoted:\n%s", p)
	}
}
