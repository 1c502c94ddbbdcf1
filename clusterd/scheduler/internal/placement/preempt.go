package placement

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A plan is one pass of the scheduler over the pending pods. Pods with equal requests form a class, and share its
// candidate nodes. A pod is first only planned on a node, and is bound once the API has stored that node.
//
// A pod that fits no node may preempt bound pods of a lower priority, its victims. It is then nominated for their node:
// it stays pending while they stop, and each plan reserves the room for it again.
//
// Nodes are indexes into State.nodes.

// Allowance returns how many of the ready pods of an app, namespace/name, may be preempted now. If it is nil, all
// may be.
type Allowance func(app string, ready int) int

// CountPreemptible returns how many of the ready pods of an app may be preempted now. For a nil app, all may be.
func CountPreemptible(a *api.App, ready int) int {
	if a == nil {
		return ready
	}

	update := api.Deref(a.Effective.Update)
	if update.MinAvailable == nil {
		// This needs Spec, not Effective: the default of max_parallel would allow more pods to stop.
		return a.Spec.CountUnavailable(api.Desired(a))
	}

	return ready - *update.MinAvailable
}

// preemption makes room for pods of a higher priority within one plan.
type preemption struct {
	*State
	allowance   Allowance
	lowest      *int             // lowest priority of a bound pod; nil until it is needed
	unbound     []string         // UIDs of pods that are planned but not bound yet; set with lowest
	onNode      map[int][]string // UIDs of bound pods; nil until they are needed
	ready       map[string]int   // ready pods that are not leaving, by app
	isPreempted map[string]bool  // by UID
	reserved    []string         // UIDs under which resources are reserved
}

// option is one node on which a pod would fit after others have stopped.
type option struct {
	node       int
	pods       []placement // to preempt
	violations int         // ready pods beyond the Allowance of their apps
	highest    int         // highest priority among the pods
	pinned     int         // pods that cannot be replaced on another node
}

func (o option) compare(x option) int {
	return cmp.Or(
		o.violations-x.violations,
		len(o.pods)-len(x.pods),
		o.highest-x.highest,
		o.pinned-x.pinned,
		o.node-x.node,
	)
}

// preempt chooses a node for a pod that fits none, and the pods that have to stop there. The resources stay
// reserved during the plan. It prefers options that keep min_available of all apps, then those with the fewest
// pods, then those with the lowest priorities, and then pods that can run elsewhere. A pod that was nominated before
// keeps its node while pods are leaving it.
func (p *preemption) preempt(c *class, pod Candidate) (node string, preempted []*api.Pod) {
	// A one-off pod, such as an interactive console, must not stop another workload.
	if pod.Pod.Spec.OneOff != nil || !p.hasLowerPriority(c.request.priority) {
		return "", nil
	}

	p.sortPods() // builds the indexes that chooseOption reads

	best, isFound := p.chooseOption(c, pod.Nominated)
	if !isFound {
		return "", nil
	}

	// A new pod of a rollout may be able to share the reservation of an old pod of its app, the lender. It then must
	// not take another app below min_available for the few seconds in which both pods run.
	if best.violations > 0 && pod.Pod.Spec.MayBorrow {
		if lender, _ := p.findLender(c); lender != nil {
			return "", nil
		}
	}

	for _, victim := range best.pods {
		p.isPreempted[victim.pod.Meta.UID] = true
		if victim.pod.Status.Ready {
			p.ready[victim.app]--
		}

		preempted = append(preempted, victim.pod)
	}

	// A placeholder takes the room, so that later pods of this plan do not count on the same victims. Its UID also
	// serves as its app, so that it counts as a pod of no real app.
	uid := "for " + pod.Pod.Meta.UID
	p.place(uid, &request{resources: c.request.resources, app: uid, revision: revisionKey(uid, "")}, best.node, nil)
	p.reserved = append(p.reserved, uid)

	return p.nodes[best.node].name, preempted
}

// chooseOption returns the best option for a pod of the class. nominated is the node that it has from an earlier
// plan, or "".
func (p *preemption) chooseOption(c *class, nominated string) (best option, isFound bool) {
	for _, candidate := range c.candidates {
		i := int(candidate)
		// Preemption only frees resources. It stops no pod to satisfy a placement rule.
		if !p.wouldFitAlone(c, i) || !allowsAll(c.constraints, i) {
			continue
		}

		o, ok := p.findOption(i, c.request)
		if !ok {
			continue
		}

		// The pods that are already leaving the nominated node free enough, so the pod keeps waiting there.
		if p.nodes[i].name == nominated && len(o.pods) == 0 {
			return o, true
		}

		if !isFound || o.compare(best) < 0 {
			best = o
			isFound = true
		}
	}

	return best, isFound
}

// release ends the reservations. The next plan makes them again for pods that still wait.
func (p *preemption) release() {
	for _, uid := range p.reserved {
		p.RemovePod(uid)
	}
}

// hasLowerPriority reports whether any bound pod has a lower priority. Its first call in a plan sets p.lowest, and
// collects p.unbound for awaitVictims.
func (p *preemption) hasLowerPriority(priority int) bool {
	if p.lowest == nil {
		lowest := math.MaxInt
		for uid, other := range p.placed {
			if other.isBound() {
				lowest = min(lowest, other.priority)
			} else if other.pod != nil {
				p.unbound = append(p.unbound, uid)
			}
		}

		p.lowest = &lowest
	}

	return *p.lowest < priority
}

// awaitVictims returns VictimBound if pods of a lower priority are planned but not bound, and so cannot be preempted
// yet. It sets their isAwaited, so that State reports this change at their bind, and the waiting pod is planned again.
// Call it after preempt, which collects p.unbound.
func (p *preemption) awaitVictims(priority int) (waitsFor Changes) {
	for _, uid := range p.unbound {
		if other := p.placed[uid]; other.priority < priority {
			other.isAwaited = true
			p.placed[uid] = other
			waitsFor = VictimBound
		}
	}

	return waitsFor
}

// sortPods initializes onNode, ready and isPreempted, once in a plan. preempt updates the last two for each victim.
func (p *preemption) sortPods() {
	if p.onNode != nil {
		return
	}

	p.onNode = map[int][]string{}
	p.ready = map[string]int{}
	p.isPreempted = map[string]bool{}

	for uid, other := range p.placed {
		if !other.isBound() {
			continue
		}

		p.onNode[other.node] = append(p.onNode[other.node], uid)
		if other.pod.Status.Ready && !other.isLeaving() {
			p.ready[other.app]++
		}
	}

	for _, uids := range p.onNode {
		slices.Sort(uids)
	}
}

// findOption returns the pods that have to stop on node i so that the request fits. ok is false if that is
// impossible. It only simulates, in four passes:
//  1. Count the room of lower-priority pods that stop anyway as free.
//  2. Add the cheapest victim until the request fits. Each uses up allowance, which changes the cost of the others.
//  3. Spare the victims that later ones have made unnecessary.
//  4. Compute the cost of the remaining victims.
func (p *preemption) findOption(i int, r *request) (o option, ok bool) {
	o = option{node: i, highest: -1}

	free := p.loads[i].free // after the pods have stopped

	// A reservation that two pods share is free only when both have stopped, so computeFreed needs the stopped ones.
	isGone := map[string]bool{}
	stop := func(x placement) {
		freed := p.computeFreed(x, isGone)
		free.add(+1, &freed)
		isGone[x.pod.Meta.UID] = true
	}

	var preemptible []placement
	for _, uid := range p.onNode[i] {
		other := p.placed[uid]
		switch {
		// A protected pod may be part of a quorum, or has room reserved beside its local data.
		case other.priority >= r.priority || p.isProtected(other):
		// Its room becomes free anyway. Otherwise each plan would preempt further pods while it stops.
		case other.isLeaving() || p.isPreempted[uid]:
			stop(other)
		default:
			preemptible = append(preemptible, other)
		}
	}

	readyVictims := map[string]int{} // by app
	violates := func(x placement) int {
		if p.allowance != nil && x.pod.Status.Ready && p.allowance(x.app, p.ready[x.app]) <= readyVictims[x.app] {
			return 1
		}

		return 0
	}
	compareCost := func(a, b placement) int {
		return cmp.Or(
			violates(a)-violates(b),
			a.priority-b.priority,
			a.countPinned()-b.countPinned(),
			// Larger pods come first, so that fewer have to stop.
			cmp.Compare(b.size(), a.size()),
			strings.Compare(a.pod.Meta.UID, b.pod.Meta.UID),
		)
	}

	for !free.covers(&r.resources) && len(preemptible) > 0 {
		next := slices.MinFunc(preemptible, compareCost)
		preemptible = slices.DeleteFunc(preemptible, func(x placement) bool { return x.pod == next.pod })
		stop(next)

		o.pods = append(o.pods, next)
		if next.pod.Status.Ready {
			readyVictims[next.app]++
		}
	}

	if !free.covers(&r.resources) {
		return o, false
	}

	for k := len(o.pods) - 1; k >= 0; k-- { // keep pods that need not stop after all, the most costly first
		freed := p.computeFreed(o.pods[k], isGone)
		without := free
		without.add(-1, &freed)

		if without.covers(&r.resources) {
			free = without
			delete(isGone, o.pods[k].pod.Meta.UID)
			o.pods = slices.Delete(o.pods, k, k+1)
		}
	}

	// Count again, without the pods that were kept.
	clear(readyVictims)

	for _, x := range o.pods {
		o.highest = max(o.highest, x.priority)
		o.pinned += x.countPinned()
		o.violations += violates(x)
		if x.pod.Status.Ready {
			readyVictims[x.app]++
		}
	}

	return o, true
}
