package placement

import "math"

// ranking keeps the scores of a class's candidates between the searches. After the load of a node has changed,
// only the score of that node is computed again.
type ranking struct {
	scores      []float32 // by candidate, without the domain of the spread label; unfit if the node does not fit
	candidateOf []int32   // by node, or -1
	epoch, seen int       // position in the log of changed nodes

	// winners is a tournament tree: it has the winner of each match, as the index of a candidate, or -1. The
	// children of match m are 2m and 2m+1, and the leaves start at size. It is nil until findBest needs it.
	winners []int32
	size    int
}

var unfit = float32(math.Inf(-1))

// logChange records that the load of node i has changed, for all rankings.
func (s *State) logChange(i int) {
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

	hasManyChanges := r.epoch != s.changedEpoch || 5*(len(s.changed)-r.seen) > len(c.candidates)
	if r.scores == nil || hasManyChanges {
		if r.scores == nil {
			r.scores = make([]float32, len(c.candidates))
		}

		for k := range r.scores {
			r.scores[k] = scorer.score(k)
		}

		r.winners = nil
	} else {
		if r.candidateOf == nil {
			r.candidateOf = invert(c.candidates, len(s.nodes))
		}

		for _, node := range s.changed[r.seen:] {
			if k := r.candidateOf[node]; k >= 0 {
				r.scores[k] = scorer.score(int(k))
				r.repeatMatches(k)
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

// findBest returns the index of the candidate with the highest score, or -1 if none fits.
func (r *ranking) findBest() int32 {
	if r.winners == nil {
		r.decideAll()
	}

	if w := r.winners[1]; w >= 0 && r.scores[w] != unfit {
		return w
	}

	return -1
}

// decideAll builds the tournament tree.
func (r *ranking) decideAll() {
	r.size = 1
	for r.size < len(r.scores) {
		r.size *= 2
	}

	r.winners = make([]int32, 2*r.size)
	for k := range r.size {
		r.winners[r.size+k] = -1
		if k < len(r.scores) {
			r.winners[r.size+k] = int32(k)
		}
	}

	for m := r.size - 1; m > 0; m-- {
		r.decideMatch(m)
	}
}

// repeatMatches decides the matches again that the new score of candidate k may change.
func (r *ranking) repeatMatches(k int32) {
	if r.winners == nil {
		return
	}

	for m := (r.size + int(k)) / 2; m > 0; m /= 2 {
		previous := r.winners[m]
		r.decideMatch(m)

		if previous != k && r.winners[m] == previous {
			return
		}
	}
}

// decideMatch decides match m. The first candidate wins among equals.
func (r *ranking) decideMatch(m int) {
	a := r.winners[2*m]
	b := r.winners[2*m+1]
	if b >= 0 && (a < 0 || r.scores[b] > r.scores[a]) {
		a = b
	}

	r.winners[m] = a
}
