// Package placement decides on which nodes pods run. It has no clock, no client and no goroutines: the
// scheduler and its forecast keep a State up to date, and compute plans from it.
//
// The state has one array entry per node, so a decision checks every node exactly, and touches only
// numbers. Pods with equal requests share everything that does not depend on the load. Affinity and spread
// are limits on the number of pods in a domain, such as a zone.
//
// A pod that preempts others must wait until they have stopped. Each plan reserves its capacity again, because a stored
// reservation can outlive its reason. A rebalance moves pods to improve first the spread and then the load. That order
// is fixed, so no plan undoes another.
//
// In a loan, a new pod (the borrower) shares the reserved CPU and memory of the pod that it replaces (the lender).
//
// Invariants:
//   - A pod is placed only on a node that passes all filters.
//   - The request of a pod counts from the decision until the pod has ended.
//   - Equal states and pods lead to equal decisions.
//   - A pod that fits no node gets a message that counts nodes per reason.
//   - Only pods of a lower priority are preempted.
//   - A pod takes part in one loan at a time.
package placement

import (
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// State has all nodes and what pods use of them. Nodes are identified by their index. A deleted node keeps
// its index while it has pods, see findVacancy.
type State struct {
	index map[string]int // by name
	nodes []node
	loads []load
	// deleted counts the nodes with isDeleted. Without it, each new node would search all others for a vacancy.
	deleted int

	// borrowers has the UIDs of placed pods by that of their lender, which may have ended. A lender has several only
	// while the state has learned of a new one, but not yet of the end of the previous one.
	borrowers map[string][]string

	placed  map[string]placement // by pod UID
	counts  map[string]*podCount // by app, revision, port or anti-affinity term, see the functions that return keys
	domains map[string]*domain   // by label
	// repelled has the anti-affinity terms of other pods that keep the pods of an app away, by app and by
	// the key under which these pods are counted.
	repelled map[string]map[string]affinityTerm
	// changed is a log of the nodes whose load has changed since changedEpoch began. Rankings read it to compute only
	// the scores of these nodes again.
	changed      []int32
	changedEpoch int
	// failures counts the recent failures of a revision on each node, by revision.
	failures map[string]map[int]int
	expiring []failure          // in the order of their end
	volumes  map[string]*volume // by namespace/name; nil if volumes are ignored
	// demands has what all pods of an app need, by the volumes that it names and by app.
	demands map[string]map[string]resources

	// rooms has the capacity that stays reserved for pods with local data between a stop and the next start.
	rooms        map[ordinal]*room
	occupants    map[ordinal]int   // placed pods that write data
	volumeOwners map[string]string // the app whose ordinal has a volume, by namespace/name
	// hostDirs has the node on which a host directory was last written, for renamed apps and others that share it.
	hostDirs map[string]string

	allDevices api.Devices          // of all nodes that are not deleted
	handovers  map[string]*handover // by app
	pools      map[string]*pool     // by name

	images map[string][]*api.Image // loaded ones, by digest
}

// node is what decisions depend on, apart from the load.
type node struct {
	name   string
	closed string // why the node takes no pods at all, or ""
	// isRecovering is true if the node is closed only because it is not ready now.
	isRecovering bool
	isDeleted    bool
	pool         string
	arch         string // "" until the node has reported it
	labels       map[string]string
	taints       map[string]string
	capacity     resources
	lacks        api.MissingCapabilities
	drivers      []api.NodeDriver
	freeDisk     int64     // bytes that further volumes can take; 0 if that is unknown
	draining     *api.Node // set while the node is closed only because it is drained
}

// load is the part of a node that changes with its pods. It is small, because every decision reads it for
// all nodes.
type load struct {
	free    resources          // may be negative if the node has shrunk
	percent [numScored]float32 // 100 / capacity: multiplying is faster than dividing
}

// placement is a pod on a node.
type placement struct {
	node int
	*request
	pod       *api.Pod // nil if the pod does not exist, as in a forecast
	lender    string   // UID of the pod whose reservation it borrows while both are placed, or ""
	isEvicted bool     // it was asked to stop, but its status may not show that yet
	isAwaited bool     // a pod of a higher priority waits until it is bound, to preempt it
}

// isBound reports whether the pod exists and has its node, and was not only planned there.
func (p placement) isBound() bool { return p.pod != nil && p.pod.Spec.Node != "" }

// isLeaving reports whether a bound pod is about to free its resources.
func (p placement) isLeaving() bool { return p.isEvicted || p.pod.Meta.IsDeleting() }

// countPinned returns 1 if the pod cannot be replaced on another node, and else 0.
func (p placement) countPinned() int {
	if p.target != "" || len(p.mounts) > 0 || p.writesData {
		return 1
	}

	return 0
}

// podCount counts pods that have something in common, such as their app.
type podCount struct {
	shared   *request // of a revision: the request that its pods have in common
	onNode   []int32
	inDomain map[string][]int32 // by label, then domain
	total    int
}

// domain numbers the values that a label has on the nodes.
type domain struct {
	of     []int32 // number by node, or -1 for nodes without the label
	number map[string]int32
}

// NewState returns a State without nodes.
func NewState() *State {
	s := NewStateWithoutVolumes()
	s.volumes = map[string]*volume{}

	return s
}

// NewStateWithoutVolumes returns a State without nodes, which places pods without regard to their volumes.
func NewStateWithoutVolumes() *State {
	return &State{
		index:    map[string]int{},
		placed:   map[string]placement{},
		counts:   map[string]*podCount{},
		domains:  map[string]*domain{},
		repelled: map[string]map[string]affinityTerm{},
		failures: map[string]map[int]int{},
		demands:  map[string]map[string]resources{},

		borrowers:    map[string][]string{},
		rooms:        map[ordinal]*room{},
		occupants:    map[ordinal]int{},
		volumeOwners: map[string]string{},
		hostDirs:     map[string]string{},
		handovers:    map[string]*handover{},
		pools:        map[string]*pool{},
		images:       map[string][]*api.Image{},
	}
}

// indexOf returns the index of a node. It adds a node that is unknown as deleted, since a pod may be seen
// before its node.
func (s *State) indexOf(name string) int {
	i, isKnown := s.index[name]
	if isKnown {
		return i
	}

	unknown := node{name: name, closed: closedDeleted, isDeleted: true}
	i = s.findVacancy()
	if i >= 0 {
		delete(s.index, s.nodes[i].name)

		// One deleted node replaces another, so s.deleted stays the same. The capacity is inherited because
		// s.loads[i].free still includes it, and SetNode adjusts free by the difference to the new capacity.
		unknown.capacity = s.nodes[i].capacity
		s.nodes[i] = unknown
	} else {
		i = len(s.nodes)

		s.deleted++
		s.nodes = append(s.nodes, unknown)
		s.loads = append(s.loads, load{})
		for _, c := range s.counts {
			c.onNode = append(c.onNode, 0)
		}
	}

	s.index[name] = i
	s.resetDomains()

	return i
}

// findVacancy returns the index of a deleted node without pods and failures, or -1. Without reuse, decisions
// would take ever longer in a cluster whose nodes come and go.
func (s *State) findVacancy() int {
	if s.deleted == 0 {
		return -1
	}

	for i, n := range s.nodes {
		// Each pod takes one unit of resourcePods, so a node is empty if all of them are free.
		if !n.isDeleted || s.loads[i].free.amounts[resourcePods] != n.capacity.amounts[resourcePods] {
			continue
		}

		hasFailures := false
		for _, onNode := range s.failures {
			hasFailures = hasFailures || onNode[i] > 0
		}

		if !hasFailures {
			return i
		}
	}

	return -1
}

// resetDomains drops everything that depends on labels. It is counted again on demand.
func (s *State) resetDomains() {
	clear(s.domains)

	for _, c := range s.counts {
		clear(c.inDomain)
	}
}

// SetNode adds or updates a node. It returns the changes for which pending pods may have waited.
func (s *State) SetNode(o *api.Node) (changes Changes) {
	i := s.indexOf(o.Meta.Name)
	n := &s.nodes[i]
	capacity := capacityOf(o)
	closed := describeClosed(o)

	if !n.capacity.covers(&capacity) { // the node has more of some resource than before
		changes |= RoomFreed
	}

	if closed == "" && n.closed != "" {
		changes |= anyChange
	}

	// New labels can move the node's pods to another domain, which changes the counts for affinity and spread.
	if labels := api.PlacementLabels(o); !maps.Equal(n.labels, labels) || n.arch != o.Status.Arch {
		n.labels = labels
		n.arch = o.Status.Arch
		s.resetDomains()
		changes |= NodeChanged | PodsChanged
	}

	if !maps.Equal(n.taints, o.Spec.Taints) {
		n.taints = o.Spec.Taints
		changes |= NodeChanged
	}

	if !maps.Equal(n.lacks, o.Status.Lacks) {
		n.lacks = o.Status.Lacks
		changes |= NodeChanged
	}

	if !slices.Equal(n.drivers, o.Status.Drivers) {
		n.drivers = o.Status.Drivers
		changes |= NodeChanged
	}

	var draining *api.Node
	if o.Effective.Drain != nil && o.Status.Health.Verdict == api.VerdictReady {
		draining = o
	}

	freeDisk := o.Status.Volumes.Free.Bytes()
	// A drain can open a cordoned node for the pods whose volumes have yet to move: see isOpen.
	if freeDisk != n.freeDisk || (draining != nil && n.draining == nil) {
		changes |= NodeChanged
	}

	n.draining = draining
	n.pool = api.PoolOf(o)
	n.freeDisk = freeDisk
	n.closed = closed
	n.isRecovering = isRecovering(o)

	if n.isDeleted {
		n.isDeleted = false
		s.deleted--
	} else {
		s.allDevices = s.allDevices.Plus(-1, n.capacity.devices)
	}

	s.allDevices = s.allDevices.Plus(+1, capacity.devices)

	l := &s.loads[i]
	l.free.add(+1, &capacity)
	l.free.add(-1, &n.capacity)

	n.capacity = capacity
	for k := range l.percent {
		l.percent[k] = 100 / float32(max(capacity.amounts[k], 1))
	}

	return changes
}

// DeleteNode marks a node as deleted. Pods may have waited for that: its domain does not count any more.
func (s *State) DeleteNode(name string) Changes {
	n := &s.nodes[s.indexOf(name)]
	n.closed = closedDeleted
	n.draining = nil
	n.isRecovering = false

	if !n.isDeleted {
		n.isDeleted = true
		s.deleted++
		s.allDevices = s.allDevices.Plus(-1, n.capacity.devices)
	}

	return PodsChanged
}

// SetPod counts a pod on its node. Ended pods and pods without a node use nothing. It returns the changes for
// which pending pods may have waited.
func (s *State) SetPod(pod *api.Pod) Changes {
	uid := pod.Meta.UID
	if pod.Spec.Node == "" || pod.Status.Phase.HasEnded() {
		return s.RemovePod(uid)
	}

	// The request of a pod never changes, so the sums stay correct while it has the same node and lender.
	p, isKnown := s.placed[uid]
	if isKnown && p.node == s.indexOf(pod.Spec.Node) && p.lender == pod.Spec.Lender {
		var changes Changes
		if p.isAwaited {
			changes = VictimBound
		}

		p.pod = pod
		p.isAwaited = false
		s.placed[uid] = p

		return changes
	}

	s.RemovePod(uid)
	s.place(uid, newRequest(pod), s.indexOf(pod.Spec.Node), pod)

	return PodsChanged
}

// RemovePod removes a pod. It returns the changes for which pending pods may have waited.
func (s *State) RemovePod(uid string) Changes {
	p, ok := s.placed[uid]
	if !ok {
		return 0
	}

	s.recordVacancy(p)
	delete(s.placed, uid)
	s.count(p, -1)
	s.countOccupant(p, -1)
	s.countLoans(uid, p, -1)

	return RoomFreed | PodsChanged
}

// IsPlaced reports whether a pod counts on a node, even if it is not bound yet.
func (s *State) IsPlaced(uid string) bool {
	_, ok := s.placed[uid]
	return ok
}

// IsBound reports whether the state has a pod that exists and has its node.
func (s *State) IsBound(uid string) bool { return s.placed[uid].isBound() }

// MarkEvicted records that a pod was asked to stop.
func (s *State) MarkEvicted(uid string) {
	if p, ok := s.placed[uid]; ok {
		p.isEvicted = true
		s.placed[uid] = p
	}
}

// place counts a pod on node i. The pods of a revision share one request, because there may be many.
func (s *State) place(uid string, r *request, i int, pod *api.Pod) {
	p := placement{node: i, request: r, pod: pod}
	if pod != nil {
		p.lender = pod.Spec.Lender
	}

	s.count(p, +1)
	s.countOccupant(p, +1)
	s.countLoans(uid, p, +1)

	// count has ensured that the revision has an entry. Only requests with equal keys are interchangeable: the key
	// covers all that filters and scores depend on.
	if c := s.counts[r.revision]; c.shared == nil {
		c.shared = r
	} else if c.shared.key == r.key {
		p.request = c.shared
	}

	s.placed[uid] = p
}

// count adds a pod to all sums (sign +1), or removes it (-1).
func (s *State) count(p placement, sign int32) {
	i := p.node
	s.logChange(i)
	s.countMounts(p, sign)
	s.loads[i].free.add(-int64(sign), &p.resources)
	s.countIn(p.app, i, sign)
	s.countIn(p.revision, i, sign)

	for _, port := range p.ports {
		s.countIn(portKey(port), i, sign)
	}

	for _, term := range p.antiAffinity {
		key := term.key(p.app)
		s.countIn(key, i, sign)

		// Anti-affinity works both ways. The app that the term names gets the reverse term, until the last pod with
		// this term is removed.
		switch terms := s.repelled[term.app]; {
		case s.counts[key] == nil: // countIn has removed the last pod
			delete(terms, key)

			if len(terms) == 0 {
				delete(s.repelled, term.app)
			}
		case terms == nil:
			s.repelled[term.app] = map[string]affinityTerm{key: {app: p.app, domain: term.domain}}
		default:
			terms[key] = affinityTerm{app: p.app, domain: term.domain}
		}
	}
}

// countIn adds sign to the count of a key on node i. s.counts has the key only while it counts a pod.
func (s *State) countIn(key string, i int, sign int32) {
	c := s.counts[key]
	if c == nil {
		c = &podCount{onNode: make([]int32, len(s.nodes)), inDomain: map[string][]int32{}}
		s.counts[key] = c
	}

	c.onNode[i] += sign
	for label, n := range c.inDomain {
		if d := s.domains[label].of[i]; d >= 0 {
			n[d] += sign
		}
	}

	c.total += int(sign)
	if c.total == 0 {
		delete(s.counts, key)
	}
}

// domainsOf returns the domains of a label.
func (s *State) domainsOf(label string) *domain {
	d := s.domains[label]
	if d != nil {
		return d
	}

	d = &domain{of: make([]int32, len(s.nodes)), number: map[string]int32{}}
	for i, n := range s.nodes {
		value, ok := n.labels[label]
		if label == api.DomainNode {
			value = n.name
			ok = true
		}

		if !ok {
			d.of[i] = -1
			continue
		}

		number, isKnown := d.number[value]
		if !isKnown {
			number = int32(len(d.number))
			d.number[value] = number
		}

		d.of[i] = number
	}

	s.domains[label] = d

	return d
}

// countPerDomain returns the number of pods with the key in each domain of a label. It returns nil if there are
// no such pods.
func (s *State) countPerDomain(key, label string) []int32 {
	c := s.counts[key]
	if c == nil {
		return nil
	}

	perDomain := c.inDomain[label]
	if perDomain == nil {
		d := s.domainsOf(label)
		perDomain = make([]int32, len(d.number))
		for i, n := range c.onNode {
			if d.of[i] >= 0 {
				perDomain[d.of[i]] += n
			}
		}

		c.inDomain[label] = perDomain
	}

	return perDomain
}
