package placement

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scenario"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// sizing is a copy of the cluster in which pools gain and lose nodes.
type sizing struct {
	*State
	podsOn  map[int][]placement // by node, without the pods of per_node apps and those that stop
	open    map[string][]int    // by pool: its real nodes that take pods
	needed  map[string]int      // by pool
	isBusy  map[string]bool     // by pool: pods wait for it or are leaving its nodes, so it must not shrink
	classes map[string]*class   // by the key of their request

	isFinishing map[int]bool    // by node: it has a pod that stops
	hasGrown    map[string]bool // by pool
}

// SizePools returns how many nodes each pool needs. It starts from where the pods are: the scheduler spreads them, so
// with the densest packing, pods would wait after each scale-in, and the number would oscillate (decision 129).
func SizePools(c scenario.Cluster, apps []*api.App, hasData func(*api.Node) bool) map[string]int {
	s := &sizing{
		State:   NewState(),
		podsOn:  map[int][]placement{},
		open:    map[string][]int{},
		needed:  map[string]int{},
		isBusy:  map[string]bool{},
		classes: map[string]*class{},

		isFinishing: map[int]bool{},
		hasGrown:    map[string]bool{},
	}

	waiting := s.load(c, apps)
	s.countNodes(c.Nodes, hasData)
	s.grow(c.Pools, waiting)

	for _, p := range c.Pools {
		name := p.Meta.Name
		if !s.isBusy[name] {
			s.needed[name] -= s.countSurplus(s.open[name])
		}

		s.needed[name] = min(s.needed[name], p.Spec.MaxNodes)
	}

	// This follows the scale-in, which would otherwise give up the new machine before the pods have moved to it.
	for _, n := range c.Nodes {
		if n.Status.Health.Gone() && api.PoolOf(n) == "" { // countNodes has dealt with those of pools
			s.startPoolsFor(c.Pools, s.podsOn[s.index[n.Meta.Name]])
		}
	}

	return s.needed
}

// startPoolsFor asks for the first machine of a pool that can take over pods of a node that is gone. They are replaced
// only when a ready node accepts them (decision 61), so an empty pool and they would wait for each other.
func (s *sizing) startPoolsFor(pools []*api.NodePool, stranded []placement) {
	for _, p := range stranded {
		if p.writesHost || p.pod.Spec.OnIsolation == api.KeepIsolated {
			continue // it waits for its own node, so a new machine would stay empty
		}

		fits := func(o *api.NodePool) bool { return s.countPerNode(s.pools[o.Meta.Name], p.request) > 0 }

		i := slices.IndexFunc(pools, fits)
		if i < 0 {
			continue
		}

		if name := pools[i].Meta.Name; s.needed[name] == 0 && s.findNode(s.getClass(p.request)) < 0 {
			s.needed[name] = 1
		}
	}
}

// load fills the state, and returns the pods without a node in the order of the scheduler's queue.
func (s *sizing) load(c scenario.Cluster, apps []*api.App) (waiting []Candidate) {
	s.setPools(c.Pools)

	for _, n := range c.Nodes {
		s.SetNode(n)
	}

	for _, v := range c.Volumes {
		s.SetVolume(v)
	}

	for _, app := range apps {
		s.SetApp(nil, app)
		s.SetRollout(nil, app)
	}

	for _, pod := range c.Pods {
		s.SetPod(pod)

		p, isPlaced := s.placed[pod.Meta.UID]
		if isPlaced && pod.Meta.IsDeleting() && pod.Spec.Target == "" {
			s.isFinishing[p.node] = true
		}

		isHandover := pod.Meta.IsDeleting() || pod.Status.AwaitsDevicesOf != ""

		switch {
		case isHandover && api.Deref(s.handovers[OwnerOf(pod)]).mayStopFirst:
			s.RemovePod(pod.Meta.UID) // a release that passes its devices from pod to pod needs no further machine
		case pod.Spec.Target != "" || pod.Status.Phase.HasEnded() || pod.Meta.IsDeleting():
		case isPlaced:
			s.podsOn[p.node] = append(s.podsOn[p.node], p)
		case pod.Status.Reason != api.ReasonPreempting: // otherwise the replacements of its victims will wait
			waiting = append(waiting, NewCandidate(pod))
		}
	}

	s.reserveRooms()
	slices.SortFunc(waiting, Compare)

	return waiting
}

// countNodes counts the nodes that each pool has now.
func (s *sizing) countNodes(nodes []*api.Node, hasData func(*api.Node) bool) {
	for _, n := range nodes {
		pool := api.PoolOf(n)
		if pool == "" {
			continue
		}

		i := s.index[n.Meta.Name]
		hasPods := len(s.podsOn[i]) > 0

		// A lower number would tell the cloud to end the machine with the data, also if that is only cut off.
		isKept := hasData(n)
		if isKept {
			s.needed[pool]++
		}

		switch health := n.Status.Health; {
		case isKept && health.IsLive():
		case !health.IsLive():
			// Its pods stay on it until another node accepts them (decision 61), so they never wait for one.
			if slices.ContainsFunc(s.podsOn[i], func(p placement) bool { return !p.writesData }) {
				s.needed[pool]++
			}
		case n.Status.IsShuttingDown():
			s.isBusy[pool] = s.isBusy[pool] || hasPods
		case s.nodes[i].closed == "":
			s.needed[pool]++
			s.open[pool] = append(s.open[pool], i)
		// The cloud counts a cordoned machine, too. An empty one that is not ready does not count, or a broken image
		// would take the pool to its maximum.
		case hasPods || health.Schedulable():
			s.needed[pool]++
		}
	}
}

// grow places the waiting pods, and adds nodes for those that fit none.
func (s *sizing) grow(pools []*api.NodePool, waiting []Candidate) {
	firstAdded := len(s.nodes)
	isHopeless := map[string]bool{} // by the key of a request

	for _, pod := range waiting {
		if reason, _ := s.findVolumeProblem(pod.request); reason != "" || isHopeless[pod.key] {
			continue
		}

		i := s.findNode(s.getClass(pod.request))
		if i < 0 {
			i = s.addNodeFor(pools, pod.request)
		}

		if i < 0 {
			isHopeless[pod.key] = true
			continue
		}

		s.add(placement{node: i, request: pod.request, pod: pod.Pod})
	}

	// No other pool may give up a node for one that does not exist yet.
	for i := firstAdded; i < len(s.nodes); i++ {
		s.DeleteNode(s.nodes[i].name)
	}

	clear(s.classes)
}

// addNodeFor adds a node to the first pool that can run a pod. It returns -1 if the pod gets no place.
func (s *sizing) addNodeFor(pools []*api.NodePool, r *request) int {
	for _, object := range pools {
		name := object.Meta.Name
		p := s.pools[name]

		empty := len(s.open[name]) - len(s.listUsed(s.open[name]))
		if s.countPerNode(p, r) == 0 || (empty > 0 && p.Status.Template == nil) {
			continue
		}

		if p.Status.Template == nil {
			s.needed[name] = max(s.needed[name], 1)
			return -1
		}

		n := p.newNode(fmt.Sprint(name, " ", s.needed[name]))
		s.SetNode(n)
		clear(s.classes) // they lack the node

		i := s.index[n.Meta.Name]
		fits := s.fitsNode(r, i)
		s.isBusy[name] = s.isBusy[name] || fits

		// An empty node that does not take the pod may be broken, so one more is tried. With two, all may be.
		mayGrow := empty == 0 || (empty == 1 && !s.hasGrown[name])
		if fits && mayGrow && s.needed[name] < p.Spec.MaxNodes {
			s.needed[name]++
			s.hasGrown[name] = true

			return i
		}

		s.DeleteNode(n.Meta.Name)
	}

	return -1
}

// countSurplus returns how many of a pool's nodes can go, whichever the cloud chooses. Their pods stay where they have
// moved, so that two pools do not count on the same room.
func (s *sizing) countSurplus(nodes []int) int {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(i int) bool {
		// A worker that was scaled away may finish its task for longer than the cloud waits for a shutdown.
		if s.isEmpty(i) {
			return s.isFinishing[i]
		}

		return slices.ContainsFunc(s.podsOn[i], s.mustStay)
	})

	used := s.listUsed(nodes)
	empty := len(nodes) - len(used)

	isNeeded := func(i int) bool {
		fits, undo := s.evacuate(i)
		undo()

		return !fits
	}
	if empty == 0 && slices.ContainsFunc(nodes, isNeeded) {
		return 0
	}

	// The worst choice takes the fullest nodes.
	slices.SortStableFunc(nodes, func(a, b int) int {
		return cmp.Compare(s.loads[a].free.size(), s.loads[b].free.size())
	})

	removed := 0

	for _, i := range nodes {
		if fits, undo := s.evacuate(i); !fits {
			undo()
			break
		}

		removed++
	}

	// An empty node takes the pods of any other one. Those of several are mixed, and may leave gaps.
	certain := min(len(nodes), 1)
	if len(used) <= 1 {
		certain = max(certain, empty)
	}

	// Only one choice of several nodes was tried. Halving leaves slack for the others, and ends in single steps.
	return max(certain, removed/2)
}

// mustStay reports whether a pod would lose its work or its data with its node.
func (s *sizing) mustStay(p placement) bool {
	return p.pod.Spec.App == "" || p.writesHost || slices.ContainsFunc(p.mounts, s.isLocalVolume)
}

// evacuate closes node i, and moves its pods as the scheduler would. It reports whether they all fit.
func (s *sizing) evacuate(i int) (fits bool, undo func()) {
	pods := s.podsOn[i]
	for _, p := range pods {
		s.getClass(p.request) // while the node is open, because the class outlasts undo
	}

	// Classes keep their candidates, so the node also has to be full.
	setClosed := func(sign int32, why string) {
		for _, p := range pods {
			s.count(p, -sign)
		}

		s.nodes[i].closed = why
		s.loads[i].free.add(-int64(sign), &s.nodes[i].capacity)
		s.logChange(i)
	}
	setClosed(+1, closedDeleted)

	// Small pods first is the worst order: they spread over the gaps that the large ones need. A pod with an affinity
	// must follow its partner.
	ordered := slices.SortedStableFunc(slices.Values(pods), func(a, b placement) int {
		return cmp.Or(len(a.affinity)-len(b.affinity), cmp.Compare(a.size(), b.size()))
	})

	var moved []placement

	for _, p := range ordered {
		if p.node = s.findNode(s.getClass(p.request)); p.node < 0 {
			break
		}

		s.add(p)
		moved = append(moved, p)
	}

	return len(moved) == len(pods), func() {
		for _, p := range moved {
			s.count(p, -1)
			s.podsOn[p.node] = s.podsOn[p.node][:len(s.podsOn[p.node])-1]
		}

		setClosed(-1, "")
	}
}

func (s *sizing) add(p placement) {
	s.count(p, +1)
	s.podsOn[p.node] = append(s.podsOn[p.node], p)
}

func (s *sizing) isEmpty(i int) bool { return len(s.podsOn[i]) == 0 }

func (s *sizing) listUsed(nodes []int) []int {
	return slices.DeleteFunc(slices.Clone(nodes), s.isEmpty)
}

// getClass returns the class of a request. With volumes or max_skew, it depends on what has moved, and is not reused.
func (s *sizing) getClass(r *request) *class {
	if s.classes[r.key] == nil || len(r.mounts) > 0 || r.maxSkew > 0 {
		s.classes[r.key] = s.newClass(r)
	}

	return s.classes[r.key]
}
