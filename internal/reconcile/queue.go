package reconcile

import (
	"container/heap"
	"context"
	"runtime/debug"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// queue holds each ref once, with the earliest time when it is due. While a worker
// processes a ref, no other worker gets it.
type queue struct {
	mu    sync.Mutex
	items map[api.Ref]*item
	due   dueHeap
	wake  chan struct{} // receives a token when the first item may have changed
}

type item struct {
	ref     api.Ref
	due     time.Time
	seq     int64         // orders items that are due at the same time
	index   int           // index in the heap, or -1
	busy    bool          // a worker processes it
	dirty   bool          // added again while busy
	backoff time.Duration // last delay after a failure
}

func newQueue() *queue { return &queue{items: map[api.Ref]*item{}, wake: make(chan struct{}, 1)} }

func (q *queue) add(r api.Ref, due time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.schedule(r, due)
}

func (q *queue) schedule(r api.Ref, due time.Time) {
	it := q.items[r]
	if it == nil {
		it = &item{ref: r, index: -1}
		q.items[r] = it
	}

	switch {
	case it.busy:
		if !it.dirty || due.Before(it.due) {
			it.dirty = true
			it.due = due
		}

		return
	case it.index < 0:
		q.due.seq++
		it.due, it.seq = due, q.due.seq
		heap.Push(&q.due, it)
	case due.Before(it.due):
		it.due = due
		heap.Fix(&q.due, it.index)
	default:
		return
	}

	q.wakeWorker()
}

func (q *queue) wakeWorker() {
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// next waits until a ref is due, marks it as busy and returns it.
func (q *queue) next(ctx context.Context) (api.Ref, error) {
	for {
		q.mu.Lock()

		wait := time.Hour
		if len(q.due.items) > 0 {
			first := q.due.items[0]
			wait = time.Until(first.due)
			if wait <= 0 {
				heap.Pop(&q.due)
				first.busy = true

				if len(q.due.items) > 0 {
					q.wakeWorker() // wake another worker for the next item
				}

				q.mu.Unlock()

				return first.ref, ctx.Err()
			}
		}

		q.mu.Unlock()

		t := time.NewTimer(wait)
		select {
		case <-ctx.Done():
			t.Stop()
			return api.Ref{}, ctx.Err()
		case <-q.wake:
		case <-t.C:
		}

		t.Stop()
	}
}

// done ends the processing of a ref. If requeueAfter is positive, the ref is due again
// after that time.
func (q *queue) done(r api.Ref, requeueAfter time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()

	it := q.items[r]
	it.busy = false
	it.backoff = 0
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

// backOff ends the processing of a ref after a failure, with exponential backoff. The ref is due after the
// returned delay, even if it was added in the meantime: an immediate retry would fail
// again.
func (q *queue) backOff(r api.Ref) time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	it := q.items[r]
	it.busy = false
	it.dirty = false
	it.backoff = min(max(2*it.backoff, minBackoff), maxBackoff)
	q.schedule(r, time.Now().Add(it.backoff))

	return it.backoff
}

type dueHeap struct {
	items []*item
	seq   int64
}

func (h *dueHeap) Len() int { return len(h.items) }
func (h *dueHeap) Less(i, j int) bool {
	a := h.items[i]
	b := h.items[j]

	return a.due.Before(b.due) || a.due.Equal(b.due) && a.seq < b.seq
}
func (h *dueHeap) Swap(i, j int) {
	h.items[i], h.items[j] = h.items[j], h.items[i]
	h.items[i].index, h.items[j].index = i, j
}
func (h *dueHeap) Push(x any) {
	it := x.(*item)
	it.index = len(h.items)
	h.items = append(h.items, it)
}
func (h *dueHeap) Pop() any {
	n := len(h.items) - 1
	it := h.items[n]
	h.items[n] = nil
	h.items = h.items[:n]
	it.index = -1

	return it
}

func stack() string { return string(debug.Stack()) }
