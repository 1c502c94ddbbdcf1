package placement

import "math"

// A class stands for pods with equal requests, and its candidates are the nodes that may fit them. Below, i is an index
// into State.nodes, and k one into class.candidates. A group has the nodes with the same value of the spread label,
// such as one zone. They share one penalty, so a search compares only the best node of each group, which a tournament
// tree keeps ready.

// tournament is a binary tree in a slice, like a heap. Its values are indexes of candidates. The second half has the
// leaves, one for each candidate of a group. In the first half, t[m] is the winner of match m: whichever of t[2m] and
// t[2m+1] has the higher score. So t[1] is the best candidate, and t[0] is unused.
type tournament []int32

func (t tournament) decideAll(scores []float32) {
	for m := int32(len(t)/2) - 1; m > 0; m-- {
		t.decideMatch(m, scores)
	}
}

// repeatMatches decides the matches again that the new score of a leaf may change.
func (t tournament) repeatMatches(leaf int32, scores []float32) {
	for m := leaf / 2; m > 0; m /= 2 {
		previous := t[m]
		t.decideMatch(m, scores)

		// Another candidate has won before and wins again, so no later match changes.
		if previous != t[leaf] && t[m] == previous {
			return
		}
	}
}

// decideMatch decides match m. The first candidate wins among equals.
func (t tournament) decideMatch(m int32, scores []float32) {
	winner := min(t[2*m], t[2*m+1])
	if other := max(t[2*m], t[2*m+1]); scores[other] > scores[winner] {
		winner = other
	}

	t[m] = winner
}

// ranking keeps the scores of a class's candidates between the searches. After the load of a node has changed,
// only the score of that node is computed again.
type ranking struct {
	scores      []float32 // by candidate, before the penalty of its group; unfit if the node does not fit
	candidateOf []int32   // by node, or -1

	// State.changed is a log of the nodes whose load has changed, and starts a new epoch whenever it is emptied. The
	// scores include the first seen entries of this epoch.
	epoch, seen int

	tournaments []tournament // by group; nil until findBest needs them
	leafOf      []int32      // by candidate, in the tournament of its group
	isDecided   bool         // all winners are up to date; otherwise findBest decides all matches again
}

var unfit = float32(math.Inf(-1))

// logChange records that the load of node i has changed, for all rankings.
func (s *State) logChange(i int) {
	// The log must not grow forever. A ranking that finds a new epoch scores all its nodes again.
	if len(s.changed) > 4*len(s.nodes) {
		s.changed = s.changed[:0]
		s.changedEpoch++
	}

	s.changed = append(s.changed, int32(i))
}

// updateRanking computes the scores of the nodes that have changed since the last search.
func (s *State) updateRanking(c *class) {
	r := &c.ranking
	scorer := s.newScorer(c)

	// A single update also repeats matches of a tournament, so one pass over all nodes is cheaper than many updates.
	hasManyChanges := r.epoch != s.changedEpoch || 5*(len(s.changed)-r.seen) > len(c.candidates)
	if r.scores == nil || hasManyChanges {
		if r.scores == nil {
			r.scores = make([]float32, len(c.candidates))
		}

		for k := range r.scores {
			r.scores[k] = scorer.score(k)
		}

		r.isDecided = false
	} else {
		if r.candidateOf == nil {
			r.candidateOf = invert(c.candidates, len(s.nodes))
		}

		for _, node := range s.changed[r.seen:] {
			k := r.candidateOf[node]
			if k < 0 {
				continue
			}

			r.scores[k] = scorer.score(int(k))
			if r.isDecided {
				r.tournaments[c.groups.of(int(node))].repeatMatches(r.leafOf[k], r.scores)
			}
		}
	}

	r.epoch = s.changedEpoch
	r.seen = len(s.changed)
}

// invert returns the index of each node among the candidates, or -1.
func invert(candidates []int32, nodes int) []int32 {
	index := make([]int32, nodes)
	for i := range index {
		index[i] = -1
	}

	for k, i := range candidates {
		index[i] = int32(k)
	}

	return index
}

// findBest returns the node with the highest score after the penalty of its group, or -1 if none fits.
func (c *class) findBest(penalties []float64) int {
	r := &c.ranking
	if r.tournaments == nil {
		c.seedTournaments()
	}

	best := -1
	high := float64(unfit)

	for group, t := range r.tournaments {
		if len(t) == 0 {
			continue
		}

		if !r.isDecided {
			t.decideAll(r.scores)
		}

		i := int(c.candidates[t[1]])
		score := float64(r.scores[t[1]]) - penalties[group]

		// The first node wins a tie, so that the result does not depend on the order of the groups.
		if winsTie := score == high && i < best; score > high || winsTie {
			best = i
			high = score
		}
	}

	r.isDecided = true

	return best
}

// seedTournaments makes each candidate a leaf in the tournament of its group.
func (c *class) seedTournaments() {
	r := &c.ranking
	r.tournaments = make([]tournament, c.groups.count)
	r.leafOf = make([]int32, len(c.candidates))

	sizes := make([]int, c.groups.count)
	for _, i := range c.candidates {
		sizes[c.groups.of(int(i))]++
	}

	// The first half is left for the matches. The next loop appends the leaves.
	for group, size := range sizes {
		r.tournaments[group] = make(tournament, size, 2*size)
	}

	for k, i := range c.candidates {
		t := &r.tournaments[c.groups.of(int(i))]
		r.leafOf[k] = int32(len(*t))
		*t = append(*t, int32(k))
	}
}
