package reconcile

import (
	"container/heap"
	"context"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// queue holds each ref once, with the earliest time when it is due. While a worker
// processes a ref, no other worker gets it. A ref whose namespace has its share of the workers is
// parked until one of them is done.
type queue struct {
	mu    sync.Mutex
	items map[api.Ref]*item
	due   dueHeap
	wake  wait.Signal // notified when the first item may have changed

	share   int                // most refs of one namespace that are processed at the same time; 0: no limit
	workers map[string]int     // by namespace: number of its refs that are processed
	parked  map[string][]*item // by namespace, oldest first
}

type item struct {
	ref     api.Ref
	due     time.Time
	seq     int64         // orders items that are due at the same time
	index   int           // index in the heap, or -1
	busy    bool          // a worker processes it
	parked  bool          // it is due, and waits for a worker of its namespace
	dirty   bool          // added again while busy
	backoff *wait.Backoff // nil unless the last attempt has failed
}

func newQueue(share int) *queue {
	return &queue{
		items:   map[api.Ref]*item{},
		wake:    wait.NewSignal(),
		share:   share,
		workers: map[string]int{},
		parked:  map[string][]*item{},
	}
}

// addAll makes refs due now.
func (q *queue) addAll(refs []api.Ref) {
	if len(refs) == 0 {
		return
	}

	q.mu.Lock()
	defer q.mu.Unlock()

	now := time.Now()
	for _, ref := range refs {
		q.schedule(ref, now)
	}
}

// schedule makes a ref due at the latest at due. The caller holds mu.
func (q *queue) schedule(r api.Ref, due time.Time) {
	it := q.items[r]
	if it == nil {
		it = &item{ref: r, index: -1}
		q.items[r] = it
	}

	switch {
	case it.parked:
		return
	case it.busy:
		if !it.dirty || due.Before(it.due) {
			it.dirty = true
			it.due = due
		}

		return
	case it.index < 0:
		q.due.seq++
		it.due = due
		it.seq = q.due.seq
		heap.Push(&q.due, it)
	case due.Before(it.due):
		it.due = due
		heap.Fix(&q.due, it.index)
	default:
		return
	}

	q.wake.Notify()
}

// next waits until a ref is due, marks it as busy and returns it.
func (q *queue) next(ctx context.Context) (api.Ref, error) {
	for {
		ref, delay := q.takeDue()
		if delay == 0 {
			return ref, ctx.Err()
		}

		timer := time.NewTimer(delay)

		select {
		case <-ctx.Done():
			timer.Stop()
			return api.Ref{}, ctx.Err()
		case <-q.wake:
			timer.Stop()
		case <-timer.C:
		}
	}
}

// takeDue marks the first ref as busy and returns it, if it is due. Otherwise it returns how long to wait.
func (q *queue) takeDue() (ref api.Ref, delay time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()

	for len(q.due.items) > 0 {
		first := q.due.items[0]
		if delay := time.Until(first.due); delay > 0 {
			return api.Ref{}, delay
		}

		heap.Pop(&q.due)

		namespace := first.ref.Namespace
		if q.share > 0 && q.workers[namespace] >= q.share {
			first.parked = true
			q.parked[namespace] = append(q.parked[namespace], first)

			continue
		}

		first.busy = true
		q.workers[namespace]++

		if len(q.due.items) > 0 {
			q.wake.Notify() // wake another worker for the next item
		}

		return first.ref, 0
	}

	return api.Ref{}, time.Hour
}

// release marks an item as no longer busy, and makes the oldest parked one of its namespace due again. The caller
// holds mu.
func (q *queue) release(it *item) {
	it.busy = false

	namespace := it.ref.Namespace
	q.workers[namespace]--

	if q.workers[namespace] == 0 {
		delete(q.workers, namespace)
	}

	parked := q.parked[namespace]
	if len(parked) == 0 {
		delete(q.parked, namespace)
		return
	}

	oldest := parked[0]
	q.parked[namespace] = parked[1:]

	oldest.parked = false
	q.schedule(oldest.ref, oldest.due)
}

// done ends the processing of a ref. If requeueAfter is positive, the ref is due again
// after that time.
func (q *queue) done(r api.Ref, requeueAfter time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()

	it := q.items[r]
	q.release(it)
	it.backoff = nil

	if it.dirty {
		it.dirty = false
		q.schedule(r, it.due)
	}

	if requeueAfter > 0 {
		q.schedule(r, time.Now().Add(requeueAfter))
	}

	if it.index < 0 {
		delete(q.items, r)
	}
}

// backOff ends the processing of a ref after a failure, and returns when it is due again. A ref that was added in the
// meantime is due at once if its first failure is an outdated plan: other failures would repeat.
func (q *queue) backOff(r api.Ref, wasOutdated bool) time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()

	it := q.items[r]
	q.release(it)

	isFirst := it.backoff == nil
	if isFirst {
		it.backoff = &wait.Backoff{Min: minBackoff, Max: maxBackoff}
	}

	delay := it.backoff.Next()
	if isFirst && wasOutdated && it.dirty {
		delay = 0
	}

	it.dirty = false
	q.schedule(r, time.Now().Add(delay))

	return delay
}

// dueHeap implements heap.Interface. The item that is due first is at the top.
type dueHeap struct {
	items []*item
	seq   int64
}

func (h *dueHeap) Len() int { return len(h.items) }

func (h *dueHeap) Less(i, j int) bool {
	a := h.items[i]
	b := h.items[j]

	if a.due.Equal(b.due) {
		return a.seq < b.seq
	}

	return a.due.Before(b.due)
}

func (h *dueHeap) Swap(i, j int) {
	h.items[i], h.items[j] = h.items[j], h.items[i]
	h.items[i].index = i
	h.items[j].index = j
}

func (h *dueHeap) Push(x any) {
	it := x.(*item)
	it.index = len(h.items)
	h.items = append(h.items, it)
}

func (h *dueHeap) Pop() any {
	last := len(h.items) - 1
	it := h.items[last]
	it.index = -1

	h.items[last] = nil
	h.items = h.items[:last]

	return it
}
