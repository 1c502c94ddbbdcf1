package placement

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The score of a node is the sum of these terms. The highest score wins, and the first node among equals. A domain is
// the set of nodes with the same value of the label over which an app is spread, such as one zone.
//
// The base is 0 to 200 for free resources: twice the smaller free share of cpu and memory after the pod has started, so
// that neither is used up alone. The other terms are sized against that and each other.
const (
	// bonusLastNode is for the node on which an app fell asleep: requests would wait while another one pulls the
	// images. It just outweighs the free resources.
	bonusLastNode = 250
	// penaltyPodOnNode is for each pod of the same revision on the node.
	penaltyPodOnNode = 300
	// penaltyOtherOnNode is for each pod of the app's other revisions. It is small, because a rollout removes them.
	penaltyOtherOnNode = 30
	// penaltyFullerZone spreads an app that declares no spread. Zones are ranked by its pods, and each rank costs this
	// much. Nodes without a zone count as one more zone. It outweighs only two pods on a node, so a large app does not
	// pile up in a small zone.
	penaltyFullerZone = 850
	// penaltyUnneededDevices keeps pods without devices off the nodes with some, whose CPU and memory the pods with
	// devices will need. It outweighs the default spread over zones, and about 13 pods of the revision on a node.
	penaltyUnneededDevices = 4_000
	// bonusRoomForAll is for a node with room for all apps that share a new volume.
	bonusRoomForAll = 5_000
	// bonusPreferred is for each preferred label, and for each host directory that was last written on the node.
	bonusPreferred = 10_000
	// penaltyFailure is for each recent failure of the revision on the node. Those of other revisions do not count,
	// because a bad image says nothing about a node.
	penaltyFailure = 20_000
	// penaltyPodInDomain is for each pod that the node's domain has more than the emptiest one. It is the largest, so a
	// declared spread comes first.
	penaltyPodInDomain = 100_000
)

// maxScoredFailures limits how many failures on a node lower its score.
const maxScoredFailures = 3

// failure is a recent failure of a revision on a node.
type failure struct {
	revision string
	node     int
	until    time.Time
}

// AvoidNode makes a node the last choice for pods of the same revision as the pod, until the given time.
func (s *State) AvoidNode(pod *api.Pod, node string, until time.Time) {
	f := failure{revision: revisionKey(OwnerOf(pod), pod.Spec.Revision), node: s.indexOf(node), until: until}

	i, _ := slices.BinarySearchFunc(s.expiring, until, func(other failure, until time.Time) int {
		return other.until.Compare(until)
	})
	s.expiring = slices.Insert(s.expiring, i, f)

	if s.failures[f.revision] == nil {
		s.failures[f.revision] = map[int]int{}
	}

	s.failures[f.revision][f.node]++
}

// ExpireFailures removes the failures that do not count any more.
func (s *State) ExpireFailures(now time.Time) {
	for len(s.expiring) > 0 && !now.Before(s.expiring[0].until) {
		f := s.expiring[0]
		s.expiring = s.expiring[1:]

		onNode := s.failures[f.revision]
		onNode[f.node]--
		if onNode[f.node] == 0 {
			delete(onNode, f.node)
		}

		if len(onNode) == 0 {
			delete(s.failures, f.revision)
		}
	}
}

// scoreStatic returns the part of the score of node i that does not depend on the load.
func (s *State) scoreStatic(r *request, i int) (score float32) {
	for label, value := range r.prefer {
		if have, ok := s.nodes[i].labels[label]; api.Selects(value, have, ok) {
			score += bonusPreferred
		}
	}

	for _, dir := range r.hostDirs {
		if s.hostDirs[dir] == s.nodes[i].name {
			score += bonusPreferred
		}
	}

	if len(r.devices) == 0 && len(s.nodes[i].capacity.devices) > 0 {
		score -= penaltyUnneededDevices
	}

	if s.nodes[i].name == r.lastNode {
		score += bonusLastNode
	}

	return score - float32(min(s.failures[r.revision][i], maxScoredFailures))*penaltyFailure
}

// scoreRoom returns the bonus of node i for having room for the followers: the apps that share a new volume with a pod,
// and so must run on its node. followers may be nil. If only a share of them fits, the node gets half of that share of
// the bonus.
func (s *State) scoreRoom(followers *resources, i int) float32 {
	if followers == nil {
		return 0
	}

	free := &s.loads[i].free
	if free.covers(followers) {
		return bonusRoomForAll
	}

	share := float32(1)
	for k, needed := range followers.amounts {
		share = min(share, float32(free.amounts[k])/float32(max(needed, 1)))
	}

	return share * bonusRoomForAll / 2
}

// findNode returns the best node for the next pod of a class, or -1 if it fits none.
// A class stands for the pods with equal requests. Its candidates are the nodes that suit them, apart from the load.
func (s *State) findNode(c *class) int {
	constraints := s.updateConstraints(c)
	penalties := s.updatePenalties(c) // for the spread, by domain (c.groups)
	s.updateRanking(c)                // sets c.ranking.scores: all other terms, by candidate

	// findBest keeps a tournament tree of the scores for each domain. That costs more than a scan for the first pod, or
	// if each node is its own domain. It also cannot check constraints.
	c.searches++
	if c.searches == 1 || c.groups.label == api.DomainNode || len(constraints) > 0 {
		return c.findAllowed(penalties, constraints)
	}

	return c.findBest(penalties)
}

// findAllowed returns the best node that the constraints allow, or -1. Constraints and the spread only make nodes
// worse, so it need not look at the domains of most candidates.
func (c *class) findAllowed(penalties []float64, constraints []constraint) int {
	best := -1
	bestScore := float64(unfit)
	for candidate := range c.ranking.scores {
		score := float64(c.ranking.scores[candidate])
		if score <= bestScore {
			continue
		}

		node := int(c.candidates[candidate])
		score -= penalties[c.groups.of(node)]

		if score > bestScore && allowsAll(constraints, node) {
			best = node
			bestScore = score
		}
	}

	return best
}

// scorer computes scores of the candidates of a class, without the penalty for the pods in their domain. Peers are the
// pods that a pod is spread away from: those of its revision, or all those of a stateful app.
type scorer struct {
	*class
	loads          []load
	ofPeers, ofApp []int32 // pods by node; nil if there are none
}

func (s *State) newScorer(c *class) scorer {
	sc := scorer{class: c, loads: s.loads}
	if count := s.counts[c.request.peers()]; count != nil {
		sc.ofPeers = count.onNode
	}

	if count := s.counts[c.request.app]; count != nil {
		sc.ofApp = count.onNode // includes the peers
	}

	return sc
}

// score returns the score of candidate k, or unfit.
func (s *scorer) score(k int) float32 {
	i := s.candidates[k]

	request := &s.request.resources
	l := &s.loads[i]

	// This is l.free.covers, which is too large to be inlined. It runs for each node.
	lacksDevices := request.devices != nil && !l.free.hasDevices(request)
	if !l.free.amounts.covers(&request.amounts) || lacksDevices {
		return unfit
	}

	score := l.score(request)
	if s.ofPeers != nil {
		// ofApp counts these pods again, which adds the rest of penaltyPodOnNode.
		score -= float32(s.ofPeers[i]) * (penaltyPodOnNode - penaltyOtherOnNode)
	}

	if s.ofApp != nil {
		score -= float32(s.ofApp[i]) * penaltyOtherOnNode
	}

	if s.staticScores != nil {
		score += s.staticScores[k]
	}

	return score
}

// score returns twice the smallest share of a scored resource, in percent, that is free after the request.
func (l *load) score(request *resources) float32 {
	least := float32(l.free.amounts[0]-request.amounts[0]) * l.percent[0]
	for k := 1; k < numScored; k++ {
		least = min(least, float32(l.free.amounts[k]-request.amounts[k])*l.percent[k])
	}

	return 2 * least
}
