package scheduler

import (
	"iter"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/ordered"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placement"
)

// queue has the pods that need a node. A plan, one round of the scheduler, takes a thousand out of possibly a hundred
// thousand, so the queue keeps them sorted. A pod is active if its WaitsFor is 0. Otherwise it is not tried again
// before the cluster changes in one of the ways in WaitsFor.
type queue struct {
	all     map[string]placement.Candidate // by UID
	ordered ordered.Set[placement.Candidate]
	waiting map[string]bool // UIDs of pods that wait for a change of the cluster
}

func newQueue() *queue {
	isBefore := func(a, b placement.Candidate) bool { return placement.Compare(a, b) < 0 }

	// 32 is the degree of the B-tree, and no limit on the number of pods.
	return &queue{
		all:     map[string]placement.Candidate{},
		ordered: ordered.New(32, isBefore),
		waiting: map[string]bool{},
	}
}

// put adds or updates a pod. Its place in the order never changes.
// A pod with a nominated node, on which it has preempted others, stays in the order while it waits: see inOrder.
func (q *queue) put(c placement.Candidate) {
	uid := c.Pod.Meta.UID
	q.all[uid] = c

	if c.WaitsFor == 0 {
		delete(q.waiting, uid)
	} else {
		q.waiting[uid] = true
	}

	if c.WaitsFor == 0 || c.Nominated != "" {
		q.ordered.ReplaceOrInsert(c)
	} else {
		q.ordered.Delete(c)
	}
}

func (q *queue) remove(uid string) {
	if c, ok := q.all[uid]; ok {
		q.ordered.Delete(c)
		delete(q.all, uid)
		delete(q.waiting, uid)
	}
}

// activate adds the pods that wait for one of the changes to the next plan. It returns whether there are any.
func (q *queue) activate(changes placement.Changes) (found bool) {
	for uid := range q.waiting {
		if c := q.all[uid]; c.WaitsFor&changes != 0 {
			c.WaitsFor = 0
			q.put(c)
			found = true
		}
	}

	return found
}

// hasActive reports whether a pod does not wait for a change.
func (q *queue) hasActive() bool { return len(q.all) > len(q.waiting) }

// inOrder yields the pods for the next plan. They include those with a nominated node, even if they wait, because
// every plan has to reserve their resources again.
func (q *queue) inOrder() iter.Seq[placement.Candidate] {
	return func(yield func(placement.Candidate) bool) { q.ordered.Ascend(yield) }
}
