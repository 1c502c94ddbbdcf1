package reconcile

import (
	"cmp"
	"container/heap"
	"context"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// queue holds each ref once, with the earliest time when it is due. While a worker
// processes a ref, no other worker gets it.
//
// Refs that are due wait in one line for each tenant. A free worker goes to the tenant with the fewest workers, and
// among those to the one that has used the least time. So many or slow objects delay mostly their own tenant.
//
// A worker takes a ref with next, and finishes it with done or backOff. In between, its goroutine may give up its place
// as a worker for the time of a slow call (see Request.Await):
//  1. It calls pause, and starts a substitute worker.
//  2. After the slow call, it calls resume and blocks, while the ref waits in its tenant's line again.
//  3. The worker that gets the ref from next calls handOver and exits. The blocked goroutine continues in its place.
type queue struct {
	mu    sync.Mutex
	items map[api.Ref]*item
	due   dueHeap
	wake  wait.Signal // notified when the first item may have changed

	share      int // most refs of one tenant that are processed at the same time
	findTenant func(api.Ref) string
	tenants    map[string]*tenant // those with refs that wait or are processed
	// fairTime is the worker time that a tenant would have used with an equal part of all work. Each tenant counts as
	// having used at least that much, so an idle one saves nothing up, and a stream of new ones starves nobody.
	fairTime time.Duration
}

// tenant is the unit of fair queuing: a namespace, together with the namespaces that are previews of it.
type tenant struct {
	name    string
	waiting []*item // oldest first
	workers int
	used    time.Duration // of workers, comparable to queue.fairTime
}

// minCost is the least time that one ref counts, so that tenants with fast refs take turns.
const minCost = time.Millisecond

// item is a ref in the queue. It is in one of four states:
//   - Scheduled: it is in the heap, and index is not negative.
//   - Waiting for a worker: it is in the line of its tenant. It is busy only if it returns from a pause.
//   - Running: it is busy, and counts as a worker of its tenant.
//   - Paused: it is busy and has no tenant. Request.Await has given up its worker during a slow call.
type item struct {
	ref     api.Ref
	due     time.Time
	seq     int64         // orders items that are due at the same time
	index   int           // index in the heap, or -1
	busy    bool          // a worker processes it
	tenant  *tenant       // nil unless it waits for a worker, or has one
	takenAt time.Time     // when it got its worker
	dirty   bool          // added again while busy
	backoff *wait.Backoff // nil unless the last attempt has failed
	resumed chan struct{} // nil unless it waits for a worker after a pause
}

func newQueue(share int, findTenant func(api.Ref) string) *queue {
	return &queue{
		items:      map[api.Ref]*item{},
		wake:       wait.NewSignal(),
		share:      share,
		findTenant: findTenant,
		tenants:    map[string]*tenant{},
	}
}

// addAll makes refs due after their delays, at the latest.
func (q *queue) addAll(refs []api.Ref, delay func(api.Ref) time.Duration) {
	if len(refs) == 0 {
		return
	}

	q.mu.Lock()
	defer q.mu.Unlock()

	now := time.Now()
	for _, ref := range refs {
		q.schedule(ref, now.Add(delay(ref)))
	}
}

// expedite makes all refs in the queue due now.
func (q *queue) expedite() {
	q.mu.Lock()
	defer q.mu.Unlock()

	now := time.Now()
	for ref := range q.items {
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
	case it.tenant != nil && !it.busy: // it already waits for a worker, and keeps its place in the line
		return
	case it.busy:
		// done schedules it again. Unless it is already dirty, it.due is left over from the run in progress.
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

// takeDue marks the next ref as busy and returns it, if one may start. Otherwise it returns how long to wait.
func (q *queue) takeDue() (ref api.Ref, delay time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()

	now := time.Now()
	delay = q.moveDueItems(now)

	var next *tenant

	for _, t := range q.tenants {
		if len(t.waiting) == 0 || t.workers >= q.share {
			continue
		}

		if next == nil || q.compareTenants(t, next) < 0 {
			next = t
		}
	}

	if next == nil {
		return api.Ref{}, delay
	}

	it := next.waiting[0]
	it.busy = true
	it.takenAt = now

	next.waiting = next.waiting[1:]
	next.workers++

	if len(q.items) > 1 {
		q.wake.Notify() // wake another worker for the next item
	}

	return it.ref, 0
}

// compareTenants orders tenants with waiting refs by who gets the next worker. The caller holds mu.
func (q *queue) compareTenants(a, b *tenant) int {
	return cmp.Or(
		cmp.Compare(a.workers, b.workers),
		cmp.Compare(max(a.used, q.fairTime), max(b.used, q.fairTime)),
		cmp.Compare(a.waiting[0].seq, b.waiting[0].seq),
	)
}

// moveDueItems moves the items that are due to their tenants, and returns when the next one is. The caller holds mu.
func (q *queue) moveDueItems(now time.Time) (delay time.Duration) {
	for len(q.due.items) > 0 {
		it := q.due.items[0]
		if it.due.After(now) {
			return it.due.Sub(now)
		}

		heap.Pop(&q.due)
		q.addToTenant(it)
	}

	// Nothing is scheduled. Any long delay will do, because schedule wakes a waiting worker.
	return time.Hour
}

// addToTenant lets an item wait for a worker. The caller holds mu.
func (q *queue) addToTenant(it *item) {
	name := q.findTenant(it.ref)
	if q.tenants[name] == nil {
		q.tenants[name] = &tenant{name: name}
	}

	it.tenant = q.tenants[name]
	it.tenant.waiting = append(it.tenant.waiting, it)
}

// pause takes the worker from a ref. The ref stays busy, so that no other worker begins with it.
func (q *queue) pause(r api.Ref) {
	q.mu.Lock()
	defer q.mu.Unlock()

	it := q.items[r]
	q.release(it)
	it.busy = true
}

// resume lets a paused ref wait for a worker. The channel is closed when it has one.
func (q *queue) resume(r api.Ref) <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()

	it := q.items[r]
	it.resumed = make(chan struct{})

	q.addToTenant(it)
	q.wake.Notify()

	return it.resumed
}

// handOver wakes the goroutine that waits to resume a ref, if there is one. Workers call it for each ref from next.
func (q *queue) handOver(r api.Ref) (wasPaused bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	it := q.items[r]
	if it.resumed == nil {
		return false
	}

	close(it.resumed)
	it.resumed = nil

	return true
}

// release marks an item as no longer busy, and charges its time to its tenant. The caller holds mu.
func (q *queue) release(it *item) {
	now := time.Now()
	q.moveDueItems(now) // tenants that have waited meanwhile have a part in this time

	t := it.tenant
	it.tenant = nil
	it.busy = false

	cost := max(now.Sub(it.takenAt), minCost)
	t.used = max(t.used, q.fairTime) + cost
	t.workers--
	q.fairTime += cost / time.Duration(len(q.tenants))

	if t.workers == 0 && len(t.waiting) == 0 {
		delete(q.tenants, t.name)
	}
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

	// A ref that was not scheduled again above has left the queue.
	if it.index < 0 {
		delete(q.items, r)
	}
}

// backOff ends the processing of a ref after a failure, and returns the delay until it is due again. wasOutdated means
// that the attempt failed because its snapshot was outdated.
func (q *queue) backOff(r api.Ref, wasOutdated bool) time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()

	it := q.items[r]
	q.release(it)

	isFirst := it.backoff == nil
	if isFirst {
		it.backoff = &wait.Backoff{Min: minBackoff, Max: maxBackoff}
	}

	// If the ref was added again meanwhile, the change that the snapshot lacked has probably arrived. So the first
	// retry need not wait.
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
