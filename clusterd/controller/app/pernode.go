package app

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// lingerInterval is how often a pod that waits for the other pods of its node looks at them.
const lingerInterval = time.Second

// selectNodes returns the sorted names of the nodes that need a pod of a per_node app. A node that
// takes no new pods at the moment, because it is cordoned or its agent is disconnected, keeps the pod
// that it has.
func selectNodes(app *api.App, s workload.State) (names []string) {
	needs := app.Effective.Needs(s.Policy)

	hasPod := map[string]bool{}
	for _, pod := range s.Pods {
		if !pod.Meta.IsDeleting() && !pod.Status.Phase.HasEnded() && !awaitsCapability(pod, s) {
			hasPod[nodeOf(pod)] = true
		}
	}

	for _, name := range slices.Sorted(maps.Keys(s.Nodes)) {
		n := s.Nodes[name]

		health := n.Status.Health

		isGone := health.Verdict == api.VerdictDead || health.Verdict == api.VerdictLeft
		takesPod := health.Schedulable() && !n.Status.Lacks.HasAny(needs)
		needsPod := hasPod[name] || takesPod
		if !isGone && needsPod && isAllowed(app.Effective.Placement, n, hasPod[name]) {
			names = append(names, name)
		}
	}

	return names
}

// awaitsCapability reports whether a pod cannot get its node, which has lost a capability since the pod was created.
func awaitsCapability(pod *api.Pod, s workload.State) bool {
	target := s.Nodes[pod.Spec.Target]
	return pod.Spec.Node == "" && target != nil && target.Status.Lacks.HasAny(pod.Spec.Needs())
}

// nodeOf returns the node that a pod runs on or is meant for. Pods that were created before the app
// became per_node have no target.
func nodeOf(pod *api.Pod) string { return cmp.Or(pod.Spec.Node, pod.Spec.Target) }

// isAllowed reports whether a node matches the placement of an app. A node that already has a pod
// needs only the conditions under which the pod may stay.
func isAllowed(placement *api.Placement, n *api.Node, hasPod bool) bool {
	if !hasPod {
		return n.Spec.Refuses(n.Meta.Labels, placement) == ""
	}

	return n.Spec.Drain == nil && api.SelectsAll(api.Deref(placement).Require, n.Meta.Labels) &&
		n.Spec.FindEvictingTaint(placement) == ""
}

// perNode plans the pods of a per_node app.
type perNode struct {
	*planner
	nodes []string // that need a pod
}

func (p *perNode) countDesired() int { return len(p.nodes) }

// classifyPods takes two groups of pods out of the plan, so that rollouts neither stop them nor wait for them.
//   - A dead node may only be cut off, and its pod cannot be replaced elsewhere.
//   - A lingering pod leaves its node after other pods, which may need it: a log collector, for example.
func (p *perNode) classifyPods(pods podSets) podSets {
	isIgnored := func(pod *api.Pod) bool {
		return p.isOnDeadNode(pod) && isAllowed(p.app.Effective.Placement, p.state.Nodes[pod.Spec.Node], true)
	}
	pods.lingering = workload.Filter(slices.DeleteFunc(pods.running(), isIgnored), p.mustLinger)

	isLeftOut := func(pod *api.Pod) bool { return isIgnored(pod) || slices.Contains(pods.lingering, pod) }
	pods.current = slices.DeleteFunc(pods.current, isLeftOut)
	pods.outdated = slices.DeleteFunc(pods.outdated, isLeftOut)

	// Nothing stops on a node that is gone, and its return causes another plan.
	isReachable := func(pod *api.Pod) bool { return !p.state.Nodes[pod.Spec.Node].Status.Health.Gone() }
	if slices.ContainsFunc(pods.lingering, isReachable) {
		p.requeue(lingerInterval)
	}

	return pods
}

func (p *perNode) isOnDeadNode(pod *api.Pod) bool {
	node := p.state.Nodes[pod.Spec.Node]
	return node != nil && node.Status.Health.Verdict == api.VerdictDead
}

// findFailure returns a cause if more nodes than the budget have died with a pod of a revision that is not proved,
// or nil. Dead nodes do not hold up a rollout, so a revision that crashes its node would reach one after another.
func (p *perNode) findFailure(budget int) *api.Cause {
	isUnproved := p.healthyFor > 0 && p.Status.Rollout.Healthy == 0
	if !isUnproved || len(p.pods.outdated) == 0 {
		return nil
	}

	lost := workload.Filter(p.pods.all, func(pod *api.Pod) bool {
		return p.isOnDeadNode(pod) && pod.Spec.Revision == p.target.name && p.isNew(pod)
	})
	if len(lost) <= budget {
		return nil
	}

	pod := lost[0]

	return &api.Cause{
		Reason: api.ReasonUnreachable,
		Pod:    pod.Meta.Name,
		Node:   pod.Spec.Node,
		Message: fmt.Sprintf("node %s died before its new pod %s was healthy: "+
			"if the pod did not cause that, roll out the change again", pod.Spec.Node, pod.Meta.Name),
	}
}

// mustLinger reports whether a pod is evicted together with pods of other workloads that have not ended yet.
// That includes their grace period after the deadline. A driver also waits for its volumes.
func (p *perNode) mustLinger(pod *api.Pod) bool {
	isLeaving := func(pod *api.Pod) bool {
		eviction, _ := p.state.EvictionOf(pod)
		return eviction.IsForced && !workload.HasEnded(pod)
	}

	mustStopFirst := api.Deref(p.app.Effective.Update).Strategy == api.StrategyRecreate &&
		pod.Spec.Revision != p.Status.Rollout.Revision
	if p.state.ListServed == nil || mustStopFirst || !isLeaving(pod) {
		return false
	}

	isReplaced := slices.Contains(p.nodes, pod.Spec.Node) // a new revision tolerates the taint

	return !isReplaced && (slices.ContainsFunc(p.state.ListServed(pod.Spec.Node), isLeaving) || p.hasVolumes(pod))
}

// hasVolumes reports whether a pod is a driver that has yet to unmount or detach a volume of its node.
func (p *perNode) hasVolumes(pod *api.Pod) bool {
	driver := pod.Spec.Driver
	return driver != nil && p.state.HasAttachment != nil && p.state.HasAttachment(pod.Spec.Node, driver.Name)
}

// updatePods plans the next step towards one pod of the target revision on each node. The old pod on
// a node stops before the new one is created. At most parallel nodes are without a healthy pod at
// a time.
func (p *perNode) updatePods(parallel int) {
	isStopping := map[string]bool{}
	for _, pod := range p.pods.stopping {
		isStopping[nodeOf(pod)] = true
	}

	podOf := p.selectPods()
	backoff := p.backoff()
	p.requeue(backoff)

	unhealthy := 0 // nodes without a healthy pod
	available := 0 // ready pods
	var outdated []*api.Pod
	for _, node := range p.nodes {
		pod := podOf[node]
		switch {
		case pod == nil:
			unhealthy++

			if !isStopping[node] && backoff <= 0 {
				p.createPod(p.target, node)
			}
		case pod.Spec.Revision != p.target.name:
			outdated = append(outdated, pod)
		case !p.isHealthy(pod):
			unhealthy++
		}

		if pod != nil && pod.Status.Ready {
			available++
		}
	}

	slices.SortStableFunc(outdated, compareWorth)

	for _, pod := range outdated {
		switch {
		case unhealthy >= parallel || backoff > 0:
			return
		case !pod.Status.Ready:
			p.stopPod(pod, oldRevision, "old revision, not ready")
		case available > p.minAvailable:
			p.stopPod(pod, makesRoom, "makes room for its replacement")
			available--
		default:
			return
		}

		unhealthy++
	}
}

// selectPods returns one pod for each node of the app, and stops all others. It prefers ready
// pods, and then those of the target revision.
func (p *perNode) selectPods() map[string]*api.Pod {
	podOf := map[string]*api.Pod{}
	running := p.pods.running()
	for _, pod := range slices.Concat(workload.Ready(running), workload.Filter(running, isUnready)) {
		node := nodeOf(pod)
		switch {
		case !slices.Contains(p.nodes, node):
			p.stopPod(pod, unwantedNode, "the app needs no pod on this node any more")
		case podOf[node] != nil:
			p.stopPod(pod, surplus, "more than one pod on its node")
		default:
			podOf[node] = pod
		}
	}

	return podOf
}

func (p *perNode) stopUnneeded() { p.stopEvicted(p.pods.current) }

// stopEvicted stops those of the pods whose nodes have to be emptied.
func (p *perNode) stopEvicted(pods []*api.Pod) {
	for _, pod := range pods {
		if eviction := p.evictions[pod]; eviction.IsForced && !slices.Contains(p.nodes, nodeOf(pod)) {
			p.stopPod(pod, eviction.Reason, eviction.Message)
		}
	}
}

// fillGaps creates pods of the revision on nodes that have none, and stops those on nodes that have to be emptied.
// It leaves other nodes unchanged.
func (p *perNode) fillGaps(rev revision) {
	p.stopEvicted(p.pods.running())

	hasPod := map[string]bool{}
	for _, pod := range p.pods.all {
		hasPod[nodeOf(pod)] = hasPod[nodeOf(pod)] || !slices.Contains(p.Finalize, pod)
	}

	backoff := p.backoff()
	for _, node := range p.nodes {
		switch {
		case hasPod[node]:
		case backoff > 0:
			p.requeue(backoff)
		default:
			p.createPod(rev, node)
		}
	}
}
