package placement

import (
	"fmt"
	"math"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scenario"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A simulation predicts which apps and jobs would lack pods after all drains and evictions. It leaves out the pods that
// must leave their nodes, moves volumes, and schedules the missing pods. Then it checks whether each pod could be
// replaced if it were lost. A member is a replica of a stateful app.

// Simulator implements scenario.Simulator. Each call builds a State of its own, so it never blocks the scheduler.
type Simulator struct{}

// simulation is a cluster whose drains and evictions end at once.
type simulation struct {
	*State
	nodeOf    map[string]*api.Node
	appOf     map[string]*api.App // by owner
	replicaOf map[string]*replica // by the UID of its pod
	replicas  []*replica
}

// replica is the place of one pod of a workload (a scenario.Slot) during a simulation.
type replica struct {
	workload *scenario.Workload
	next     *api.Pod // the pod that its controller would create next
	request  *request // of next
	name     string   // of next
	uid      string   // of its pod; IsPlaced(uid) is false while it has none
	isWanted bool     // it must have a pod all the time
	problem  string   // why it has no pod
	// isStranded is true if a new pod would be refused, or its volume cannot move. problem has the cause.
	isStranded bool
}

// Simulate implements scenario.Simulator. Only a workload with a problem gets an outcome. Missing pods take precedence:
// the outcome counts them, and explains the last one. Otherwise it explains the first pod that could not be replaced.
func (Simulator) Simulate(c scenario.Cluster) map[api.Ref]scenario.Outcome {
	s := newSimulation(c)

	// Volumes go first, because pods with data have the fewest nodes to choose from.
	s.moveVolumes(c.Volumes)
	s.schedule(s.replicas)

	outcomes := map[api.Ref]scenario.Outcome{}
	preemptor := &preemption{State: s.State}

	for _, r := range s.replicas {
		ref := r.workload.Ref
		outcome, isBroken := outcomes[ref]

		// A pod beyond the wanted number, as during a rollout, needs no replacement. Wanted is 0 for jobs, and for
		// sleeping and per_node apps. They must still be able to start a pod, so their replicas are never surplus.
		isSurplus := !r.isWanted && r.workload.Wanted > 0

		switch {
		case !r.isStranded && s.findGrowingPool(r.request, 1) != "": // its next pod gets a new node
		case r.isWanted && !s.IsPlaced(r.uid):
			outcomes[ref] = scenario.Outcome{Missing: outcome.Missing + 1, Message: r.problem}
		case !isBroken && !isSurplus:
			if problem := preemptor.explainNoReplacement(r); problem != "" {
				outcomes[ref] = scenario.Outcome{Message: problem}
			}
		}
	}

	return outcomes
}

// newSimulation returns a cluster without the pods that have to leave their nodes.
func newSimulation(c scenario.Cluster) *simulation {
	s := &simulation{
		State:     NewState(),
		nodeOf:    map[string]*api.Node{},
		appOf:     map[string]*api.App{},
		replicaOf: map[string]*replica{},
	}

	s.setPools(c.Pools)

	for _, n := range c.Nodes {
		s.nodeOf[n.Meta.Name] = n
		s.SetNode(n)

		// A draining node still takes pods whose volumes wait to move away. Here the drain's deadline has passed, so
		// that exception is off.
		s.nodes[s.index[n.Meta.Name]].draining = nil
	}

	for _, v := range c.Volumes {
		idle := *v
		idle.Status.Move = api.VolumeMove{} // moveVolumes decides again
		s.SetVolume(&idle)
	}

	var (
		previous *api.Pod
		r        *request
	)

	for _, pod := range c.Pods {
		if !scenario.IsRunning(pod) || !mayStay(pod, s.nodeOf[pod.Spec.Node]) {
			continue
		}

		// Building requests is most of the cost, and the replicas of an app follow each other.
		if previous == nil || !isReplicaOf(pod, previous) {
			r = newRequest(pod)
		}

		previous = pod
		s.place(pod.Meta.UID, r, s.index[pod.Spec.Node], pod)
	}

	for _, w := range c.Workloads {
		s.addReplicas(w)
	}

	return s
}

// isReplicaOf reports whether two running pods are replicas of one app that can share a request. Members, which have an
// ordinal, cannot: each has its own volumes. The priority can differ within a revision, because the namespace may have
// lowered it after the first pod was created.
func isReplicaOf(pod, other *api.Pod) bool {
	priorityOf := func(p *api.Pod) int { return api.Deref(api.Deref(p.Spec.Placement).Priority) }

	a, b := &pod.Spec, &other.Spec
	isSameApp := a.App != "" && a.App == b.App && pod.Meta.Namespace == other.Meta.Namespace

	return isSameApp && a.Revision == b.Revision && a.Target == b.Target && a.Ordinal == nil && b.Ordinal == nil &&
		priorityOf(pod) == priorityOf(other)
}

// mayStay reports whether a pod keeps running on its node, which may be nil.
func mayStay(pod *api.Pod, n *api.Node) bool {
	if n == nil || n.Effective.Drain != nil || n.Spec.FindEvictingTaint(pod.Spec.Placement) != "" {
		return false
	}

	// Only the pods of per_node apps, which have a Target, leave a node whose labels no longer match.
	return pod.Spec.Target == "" || api.SelectsAll(api.Deref(pod.Spec.Placement).Require, n.Meta.Labels)
}

// addReplicas adds a replica for each slot of a workload. A replica is staying if its pod may remain on its node.
// Otherwise it is vacant, and gets a made-up UID for the pod that schedule may create.
func (s *simulation) addReplicas(w *scenario.Workload) {
	var staying, vacant []*replica

	requests := map[*api.Pod]*request{} // slots with equal pods share one; each member has its own
	podsByNode := map[string]int{}

	for _, slot := range w.Slots {
		if slot.Current != nil {
			podsByNode[slot.Current.Spec.Node]++
		}
	}

	for i, slot := range w.Slots {
		if requests[slot.Next] == nil {
			requests[slot.Next] = newRequest(slot.Next)
			requests[slot.Next].writesHost = requests[slot.Next].writesHost && !w.IsPerNode()
		}

		r := &replica{
			workload:   w,
			next:       slot.Next,
			request:    requests[slot.Next],
			name:       api.OrdinalName(w.Ref.Name, i),
			problem:    w.Refusal,
			isStranded: w.Refusal != "",
		}
		if slot.Current != nil && s.IsPlaced(slot.Current.Meta.UID) {
			r.uid = slot.Current.Meta.UID
			staying = append(staying, r)

			continue
		}

		r.uid = fmt.Sprint(w.Ref, "-", i)
		vacant = append(vacant, r)

		// If each member had a node of its own, the app controller keeps a drained one off the nodes of the others. The
		// simulation imitates that with one_per, unless the app sets it itself, or data binds the member to a node.
		isDrained := slot.Current != nil && api.Deref(s.nodeOf[slot.Current.Spec.Node]).Effective.Drain != nil
		hadOwnNode := r.request.isMember && len(podsByNode) == len(w.Slots)

		if isDrained && hadOwnNode && r.request.onePer == "" && s.findDataNode(r.request) == "" {
			r.request.onePer = api.DomainNode
			r.request.key += " alone" // the key identifies the constraints, so it must change with them
		}
	}

	// During a rollout or a drain there are more pods than wanted. Those that stay count first.
	for i, r := range append(staying, vacant...) {
		r.isWanted = i < w.Wanted
		s.replicas = append(s.replicas, r)
		s.replicaOf[r.uid] = r
	}

	if w.App != nil {
		s.appOf[OwnerOf(w.Slots[0].Next)] = w.App

		// This records what the app's pods need on the nodes of its volumes. The nil is its previous version.
		s.SetApp(nil, w.App)
	}
}

// schedule gives the wanted replicas without a pod a new one, or records why that fits no node.
func (s *simulation) schedule(replicas []*replica) {
	allowance := func(app string, ready int) int { return CountPreemptible(s.appOf[app], ready) }

	// Plan places the pods that fit, so they are no candidates in the next round. For a preemption it only names the
	// victims: they are removed here, and the next round uses their capacity. The loop ends, because each round places
	// a pod, or removes one for another of a higher priority.
	for hasChanged := true; hasChanged; {
		hasChanged = false

		for _, d := range s.Plan(slices.Values(s.listCandidates(replicas)), math.MaxInt, allowance) {
			s.replicaOf[d.Pod.Meta.UID].problem = d.Message
			d.Pod.Spec.Node = d.Node // only a bound pod can be preempted
			hasChanged = hasChanged || d.Node != "" || len(d.Preempted) > 0

			for _, victim := range d.Preempted {
				s.RemovePod(victim.Meta.UID)
			}
		}
	}
}

// listCandidates returns new pods for the wanted replicas that have none, in the order of the scheduler's queue.
func (s *simulation) listCandidates(replicas []*replica) (candidates []Candidate) {
	for _, r := range replicas {
		if !r.isWanted || r.isStranded || s.IsPlaced(r.uid) {
			continue
		}

		pod := *r.next
		pod.Meta.Name = r.name
		pod.Meta.UID = r.uid
		candidates = append(candidates, Candidate{Pod: &pod, request: r.request})
	}

	slices.SortFunc(candidates, Compare)

	return candidates
}

// explainNoReplacement returns why the next pod of a replica would get no node once its current one is lost, or "".
func (p *preemption) explainNoReplacement(r *replica) string {
	if r.isStranded {
		return r.problem
	}

	current, isPlaced := p.placed[r.uid]
	if isPlaced {
		// Free the resources of the current pod for the duration of this check.
		p.count(current, -1)
		defer p.count(current, +1)

		if p.fitsNode(r.request, current.node) {
			return ""
		}
	}

	// The class has the candidates: the nodes that suit the request, whatever their load.
	c := p.newClass(r.request)

	// A per_node app wants no pod on a node that takes none, so it is broken only without any node.
	if (r.workload.IsPerNode() && len(c.candidates) > 0) || p.chooseNode(c) >= 0 {
		return ""
	}

	if c.awaitsCapacity && p.hasLowerPriority(r.request.priority) {
		p.sortPods()

		// The empty argument means that no earlier plan has nominated a node for the pod.
		if _, canPreempt := p.chooseOption(c, ""); canPreempt {
			return ""
		}
	}

	return c.message
}

// fitsNode reports whether a pod fits node i. Unlike newClass, it usually looks at no other node.
func (s *State) fitsNode(r *request, i int) bool {
	c := &class{request: r}
	if r.maxSkew > 0 {
		c = s.newClass(r) // the skew counts only domains with a candidate
	}

	reason, _ := s.findVolumeProblem(r)

	return reason == "" && s.newQuery(c).findRefusal(i) < 0 // -1: no filter refuses the node
}
