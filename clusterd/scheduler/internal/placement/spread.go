package placement

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A spread distributes pods over domains. A domain is the nodes with the same value of a label, such as one zone. The
// more peers of a pod a domain has, the lower its nodes score. An app that declares no label gets the default spread,
// over zones.

// maxScoredZones keeps the penalty of the default spread below what an app asks for, such as preferred labels.
const maxScoredZones = 4

// chooseSpread returns the label over whose domains the pods of a request are spread, or "" for only nodes.
func (s *State) chooseSpread(r *request) string {
	// With one zone, a node that merely lacks the label would get half of every app.
	if r.spread == "" && len(s.domainsOf(api.DomainZone).number) > 1 {
		return api.DomainZone
	}

	return r.spread
}

// peers returns the key of the pods that a pod is spread away from.
func (r *request) peers() string {
	if r.isMember {
		return r.app // in a stateful app, the pods of other revisions keep their nodes, so they count too
	}

	return r.revision
}

// groups divides the nodes by the label of a spread. Group 0 has the nodes without the label, and group d+1 those of
// domain d. Without a label, all nodes are in group 0.
type groups struct {
	label    string
	domainOf []int32 // by node; nil without a label
	count    int
}

func (s *State) groupNodes(r *request) groups {
	label := s.chooseSpread(r)
	if label == "" {
		return groups{count: 1}
	}

	d := s.domainsOf(label)

	return groups{label: label, domainOf: d.of, count: len(d.number) + 1}
}

// of returns the group of node i.
func (g *groups) of(i int) int32 {
	if g.domainOf == nil {
		return 0
	}

	return g.domainOf[i] + 1
}

// countPeers returns the number of a request's peers by group. It reuses the memory of buffer, which may be nil.
func (s *State) countPeers(r *request, g groups, buffer []int32) []int32 {
	peers := slices.Grow(buffer[:0], g.count)[:g.count]
	clear(peers)

	count := s.counts[r.peers()]
	if count == nil || g.label == "" {
		return peers
	}

	peers[0] = int32(count.total)

	for d, n := range s.countPerDomain(r.peers(), g.label) {
		peers[d+1] = n
		peers[0] -= n
	}

	return peers
}

// updatePenalties returns by how much the spread lowers the score of the nodes of each group, for the current pods.
// In float32, a large penalty would round different scores to the same.
func (s *State) updatePenalties(c *class) []float64 {
	c.peers = s.countPeers(c.request, c.groups, c.peers)
	c.penalties = c.penalties[:0]

	if c.request.spread != "" {
		// A declared spread counts each peer beyond those in the emptiest domain. Group 0 is no domain.
		emptiest := c.countEmptiest(c.peers[1:])

		c.peers[0] = slices.Max(c.peers) + 1 // nodes without the label are the last choice

		for _, n := range c.peers {
			c.penalties = append(c.penalties, float64(n-emptiest)*penaltyPodInDomain)
		}

		return c.penalties
	}

	// The default spread uses the rank of a zone instead of its number of peers. The difference in peers grows without
	// limit if a zone is full or not preferred, and would outweigh what the app asks for.
	// The constant capacity only avoids a heap allocation for the usual number of zones.
	levels := append(make([]int32, 0, 8), c.peers...)
	slices.Sort(levels)
	levels = slices.Compact(levels)

	for _, n := range c.peers {
		rank, _ := slices.BinarySearch(levels, n)
		c.penalties = append(c.penalties, float64(min(rank, maxScoredZones))*penaltyFullerZone)
	}

	return c.penalties
}
