package placement

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Nodes are indexes into State.nodes. A domain is the set of nodes with one value of a label, such as a zone. The load
// of a node is the requested percentage of its fullest resource.

// minImprovement is by how many percentage points the load of the new node must stay below that of the old one, so
// that pods do not move back and forth.
const minImprovement = 10

// Moves is a list of pods to move, in order.
type Moves struct{ api.Rebalance }

func (m Moves) String() string {
	var b strings.Builder
	for _, move := range m.Moves {
		fmt.Fprintln(&b, move)
	}

	fmt.Fprintf(&b, "= %d %% -> %d %%: %s\n", m.Before, m.After, m.Message)

	return b.String()
}

// PlanRebalance returns at most limit pods to move, each at most once, and only pods for which mayMove returns true.
// Their new nodes are those that the scheduler would choose for their replacements. The state is unchanged when it
// returns.
//
// Moves that spread a revision better come first. Then follow moves that relieve the fullest nodes, and never make a
// spread worse. So no plan reverts another one. Pods on closed nodes, which take no new pods, do not move, because an
// operator has closed them on purpose.
func PlanRebalance(s *State, mayMove func(*api.Pod) bool, limit int) (plan Moves) {
	plan.Moves = []api.PodMove{}
	r := rebalance{State: s, movable: listMovable(s, mayMove), required: listRequired(s)}

	// Each move is applied to the state, so that the next search sees it. All are undone on return.
	movedFrom := map[string]int{} // node by UID
	defer func() {
		for uid, i := range movedFrom {
			r.movePod(uid, i)
		}
	}()

	nodes := r.listFullest()
	if len(nodes) > 0 {
		plan.Before, _ = r.loadOf(nodes[0], nil, 0)
	}

	plan.Message = "no other move is worth it"
	for {
		pod, to := r.findSpreadingMove(nodes)
		isSpreading := pod != nil
		if !isSpreading {
			pod, to = r.findRelievingMove(nodes)
		}

		if pod == nil {
			break
		}

		// The limit is checked after the search, so that the message appears only if another move exists.
		if len(plan.Moves) == limit {
			plan.Message = fmt.Sprintf("no more than %d pods move at a time: ask again after them", limit)
			break
		}

		uid := pod.Meta.UID
		p := s.placed[uid]
		plan.Moves = append(plan.Moves, r.newMove(p, to, isSpreading))

		r.movable[p.node] = slices.DeleteFunc(r.movable[p.node], func(other *api.Pod) bool { return other == pod })
		movedFrom[uid] = p.node
		r.movePod(uid, to)
		nodes = r.listFullest()
	}

	if len(nodes) > 0 {
		plan.After, _ = r.loadOf(nodes[0], nil, 0)
	}

	return plan
}

// rebalance finds pods to move.
type rebalance struct {
	*State
	movable map[int][]*api.Pod // by node, see listMovable
	// required has, for each app, the labels (such as the zone) by which other apps must run near it.
	required map[string][]string
}

func (r *rebalance) movePod(uid string, to int) {
	p := r.placed[uid]
	r.RemovePod(uid)
	r.place(uid, p.request, to, p.pod)
}

func (r *rebalance) newMove(p placement, to int, isSpreading bool) api.PodMove {
	m := api.PodMove{
		Namespace: p.pod.Meta.Namespace,
		Pod:       p.pod.Meta.Name,
		UID:       p.pod.Meta.UID,
		From:      r.nodes[p.node].name,
		To:        r.nodes[to].name,
	}

	before, k := r.loadOf(p.node, nil, 0)
	m.Before = before
	m.After = r.shareOf(k, p.node, &p.resources, -1)
	m.Resource = resourceKinds[k].name

	m.Why = fmt.Sprintf("%s %d %% -> %d %% %s", m.From, m.Before, m.After, m.Resource)
	if isSpreading {
		m.Why = r.describeSpread(p, to)
	}

	return m
}

// listMovable returns the pods that may move, by node and in the order of their names. A pod that is not ready stays:
// it has just been created, or its app is short of a replica already. So do pods with an ordinal or a volume, which
// would have to stop before their replacements start.
func listMovable(s *State, mayMove func(*api.Pod) bool) map[int][]*api.Pod {
	movable := map[int][]*api.Pod{}
	for _, p := range s.placed {
		// A placement has no pod if it is only a forecast.
		pod := p.pod
		if pod == nil || !isMovable(pod) || len(p.mounts) > 0 || s.nodes[p.node].closed != "" || !mayMove(pod) {
			continue
		}

		movable[p.node] = append(movable[p.node], pod)
	}

	for _, pods := range movable {
		slices.SortFunc(pods, func(a, b *api.Pod) int {
			return cmp.Or(cmp.Compare(a.Meta.Namespace, b.Meta.Namespace), cmp.Compare(a.Meta.Name, b.Meta.Name))
		})
	}

	return movable
}

// isMovable reports whether a pod is a ready replica of an app that any node could replace.
func isMovable(pod *api.Pod) bool {
	// Target ties the pod of a per_node app to its node.
	isReplica := pod.Spec.App != "" && pod.Spec.Target == "" && pod.Spec.Ordinal == nil
	return isReplica && pod.Status.Ready && !pod.Meta.IsDeleting() && pod.Spec.WritesHost() == ""
}

// listRequired returns, for each app, the node labels by which other apps have an affinity for it.
func listRequired(s *State) map[string][]string {
	required := map[string][]string{}
	for _, p := range s.placed {
		for _, term := range p.affinity {
			// The affinity of an app for itself is a constraint of the moving pod, which allowsMove checks.
			if term.app != p.app && !slices.Contains(required[term.app], term.domain) {
				required[term.app] = append(required[term.app], term.domain)
			}
		}
	}

	return required
}

// findSpreadingMove returns a pod whose move spreads its revision better, and its new node, or nil.
func (r *rebalance) findSpreadingMove(nodes []int) (pod *api.Pod, to int) {
	for _, from := range nodes {
		for pod, to := range r.findTargets(from, r.isCrowded) {
			if r.compareSpread(r.placed[pod.Meta.UID], to) < 0 {
				return pod, to
			}
		}
	}

	return nil, 0
}

// findRelievingMove returns the pod whose move leaves the lowest loads, and its new node, or nil. It takes the pod from
// the fullest node that has one whose move is worth it.
func (r *rebalance) findRelievingMove(nodes []int) (best *api.Pod, to int) {
	for _, from := range nodes {
		before, _ := r.loadOf(from, nil, 0)
		lowest := before
		for pod, i := range r.findTargets(from, func(placement) bool { return true }) {
			p := r.placed[pod.Meta.UID]
			toLoad, _ := r.loadOf(i, &p.resources, +1)
			fromLoad, _ := r.loadOf(from, &p.resources, -1)
			if fromLoad == before || r.compareSpread(p, i) > 0 {
				continue // it relieves nothing, or its revision would be spread worse
			}

			if toLoad <= before-minImprovement && max(toLoad, fromLoad) < lowest {
				best = pod
				to = i
				lowest = max(toLoad, fromLoad)
			}
		}

		if best != nil {
			return best, to
		}
	}

	return nil, 0
}

// findTargets yields the movable pods of a node that fit another one, with that node. It skips pods for which
// isCandidate returns false.
func (r *rebalance) findTargets(from int, isCandidate func(placement) bool) iter.Seq2[*api.Pod, int] {
	return func(yield func(*api.Pod, int) bool) {
		isChecked := map[string]bool{} // equal requests have the same result
		for _, pod := range r.movable[from] {
			p := r.placed[pod.Meta.UID]
			if isChecked[p.key] || !isCandidate(p) || r.isRequired(p) {
				continue
			}

			isChecked[p.key] = true

			i := r.chooseNode(r.newClass(p.request)) // while the pod runs, as its replacement
			if i < 0 || i == from || !r.allowsMove(p, i) {
				continue
			}

			if !yield(pod, i) {
				return
			}
		}
	}
}

// isCrowded reports whether a pod shares its node or domain with others of its revision.
// A pod also counts as crowded if its node lacks the label that it should spread over.
func (r *rebalance) isCrowded(p placement) bool {
	if r.counts[p.revision].onNode[p.node] > 1 {
		return true
	}

	// Group 0 has the nodes without the label. The nil is an optional buffer for the counts.
	g := r.groupNodes(p.request)
	lacksLabel := p.spread != "" && g.of(p.node) == 0

	return lacksLabel || r.countPeers(p.request, g, nil)[g.of(p.node)] > 1
}

// compareSpread returns a negative number if the revision of a pod is spread better after the pod has moved to a node,
// and a positive one if it is spread worse.
func (r *rebalance) compareSpread(p placement, to int) int {
	g := r.groupNodes(p.request)

	// Group 0 has the nodes without the label. With a declared spread they are the last choice, whatever the counts.
	switch from, there := g.of(p.node), g.of(to); {
	case from == there:
	case from == 0 && p.spread != "":
		return -1
	case there == 0 && p.spread != "":
		return +1
	default:
		peers := r.countPeers(p.request, g, nil)
		if c := cmp.Compare(peers[there]+1, peers[from]); c != 0 {
			return c
		}
	}

	onNode := r.counts[p.revision].onNode

	return cmp.Compare(onNode[to]+1, onNode[p.node])
}

// describeSpread returns why the revision of a pod is spread better after the pod has moved to a node.
func (r *rebalance) describeSpread(p placement, to int) string {
	owner := describeOwner(p.app)
	from := r.nodes[p.node]
	there := r.nodes[to]

	if g := r.groupNodes(p.request); g.label != api.DomainNode {
		peers := r.countPeers(p.request, g, nil)
		source := g.of(p.node)
		target := g.of(to)

		switch {
		case source == 0 && p.spread != "":
			return fmt.Sprintf("%s has no %s, which %s spreads over", from.name, p.spread, owner)
		case peers[target]+1 < peers[source]:
			return fmt.Sprintf("%s has %d pods in %s %s and %d in %s", owner,
				peers[source], g.label, cmp.Or(from.labels[g.label], "(none)"),
				peers[target], cmp.Or(there.labels[g.label], "(none)"))
		}
	}

	onNode := r.counts[p.revision].onNode

	return fmt.Sprintf("%s has %d pods on %s and %d on %s", owner, onNode[p.node], from.name, onNode[to], there.name)
}

// isRequired reports whether a pod is the last one of its app in a domain where other apps have an affinity for it.
func (r *rebalance) isRequired(p placement) bool {
	return slices.ContainsFunc(r.required[p.app], func(label string) bool {
		// A node without the label is in no domain, and has the number -1.
		d := r.domainsOf(label).of[p.node]
		return d >= 0 && r.countPerDomain(p.app, label)[d] == 1
	})
}

// allowsMove reports whether the constraints allow a pod on node i after it has left its own.
func (r *rebalance) allowsMove(p placement, i int) bool {
	uid := p.pod.Meta.UID
	r.RemovePod(uid)
	defer r.place(uid, p.request, p.node, p.pod)

	return allowsAll(r.updateConstraints(r.newClass(p.request)), i)
}

// listFullest returns the nodes that take pods, those with the highest load first.
func (r *rebalance) listFullest() (nodes []int) {
	loads := make([]int, len(r.nodes))
	for i, n := range r.nodes {
		if n.closed == "" {
			nodes = append(nodes, i)
			loads[i], _ = r.loadOf(i, nil, 0)
		}
	}

	slices.SortFunc(nodes, func(a, b int) int {
		return cmp.Or(loads[b]-loads[a], strings.Compare(r.nodes[a].name, r.nodes[b].name))
	})

	return nodes
}

// loadOf returns the highest percentage of a scored resource that is requested on a node, and that resource. It counts
// as if a request were added (sign +1) or removed (-1). With a nil request, it returns the current load.
func (r *rebalance) loadOf(i int, request *resources, sign int64) (percent, resource int) {
	percent = -1
	for k := range numScored {
		if p := r.shareOf(k, i, request, sign); p > percent {
			percent = p
			resource = k
		}
	}

	return percent, resource
}

// shareOf returns the percentage of one resource that is requested on a node, as loadOf does.
func (r *rebalance) shareOf(k, i int, request *resources, sign int64) int {
	capacity := r.nodes[i].capacity.amounts[k]
	used := capacity - r.loads[i].free.amounts[k]
	if request != nil {
		used += sign * request.amounts[k]
	}

	return int(used * 100 / max(capacity, 1))
}
