// Package flowcontrol limits how many requests the API server works on at a time,
// and queues the others with fair queuing.
//
// It works like Kubernetes' API Priority and Fairness: each client has a queue of
// its own, and the client that was served least is served next. So a client that
// floods the server delays the others by no more than the requests in progress.
//
// Controllers, other servers, and the leases and statuses of nodes never wait: they keep the cluster alive.
package flowcontrol

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/ordered"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// QueueTimeout is how long a request waits for slots before it is rejected.
const QueueTimeout = 15 * time.Second

// Config sets the limits of a Queue.
type Config struct {
	// Slots is the number of slots. A request takes at least one.
	Slots int
	// SlotsPerClient is the number of slots that one client may use at a time.
	SlotsPerClient int
	// QueuedPerClient is the number of requests that one client may have waiting.
	QueuedPerClient int
	// Overflowed is called for a client that sends more. It may be nil.
	Overflowed func(client string)
}

// Queue hands out slots to requests. Its methods may be called concurrently.
//
// Invariants: the slots in use never exceed Slots, nor those of one client
// SlotsPerClient. The requests of a client are served in the order in which they
// arrived. No request waits while the slots that it is next for are free.
type Queue struct {
	cfg Config

	mu       sync.Mutex
	inUse    int   // slots in use
	queued   int   // requests that wait
	rejected int64 // requests rejected since the start
	arrivals uint64
	// virtualTime is the largest start time of all requests served so far. It measures service in slots, not seconds: a
	// request puts its client's nextTime ahead by the slots that it takes, so other clients go first.
	virtualTime uint64
	clients     map[string]*client // those with requests in progress or waiting
	// Clients whose next request fits into their share (SlotsPerClient) are in one of two sets.
	// eligible has those whose virtual time has come, ordered by arrival; ahead has
	// those that were served more than others, ordered by virtual time.
	eligible, ahead ordered.Set[*client]
}

// client is a client with requests in progress or waiting.
type client struct {
	inUse    int    // slots in use
	nextTime uint64 // virtual time at which its next request may start
	waiting  []*request
	set      ordered.Set[*client] // the set that it is in; nil if no request of it can be next
}

// arrival returns when the first waiting request arrived.
func (c *client) arrival() uint64 { return c.waiting[0].arrival }

// request is a request that waits or is in progress.
type request struct {
	slots   int
	arrival uint64
	started chan struct{} // closed when it gets its slots
}

// New returns an empty queue.
func New(cfg Config) *Queue {
	const degree = 16 // of the B-trees; it affects only their speed

	return &Queue{
		cfg:      cfg,
		clients:  map[string]*client{},
		eligible: ordered.New(degree, func(a, b *client) bool { return a.arrival() < b.arrival() }),
		ahead: ordered.New(degree, func(a, b *client) bool {
			if a.nextTime != b.nextTime {
				return a.nextTime < b.nextTime
			}

			return a.arrival() < b.arrival()
		}),
	}
}

// Acquire waits until the client gets slots for a request. The caller must call
// release when the request is done. The error is an *api.Error with the code
// TooMany if the client's queue is full or the request waited for QueueTimeout, or
// the error of ctx.
func (q *Queue) Acquire(ctx context.Context, client string, slots int) (release func(), err error) {
	q.mu.Lock()
	r := q.enqueue(client, slots)
	q.mu.Unlock()

	if r == nil {
		if q.cfg.Overflowed != nil {
			q.cfg.Overflowed(client)
		}

		return nil, api.Errorf(api.TooMany,
			"%s already has %d requests waiting: try again in a moment, and send fewer requests at a time",
			client, q.cfg.QueuedPerClient)
	}

	release = func() { q.release(client, r) }

	// This shortcut saves the timer for a request that does not have to wait.
	select {
	case <-r.started:
		return release, nil
	default:
	}

	timeout := time.NewTimer(QueueTimeout)
	defer timeout.Stop()

	select {
	case <-r.started:
		return release, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-timeout.C:
		q.countRejection()
		err = api.Errorf(api.TooMany,
			"the server is busy: the request waited for %s; try again in a moment", QueueTimeout)
	}

	// This takes the request out of the queue, or returns its slots if it has got them just now.
	release()

	return nil, err
}

func (q *Queue) countRejection() {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.rejected++
}

// Stats is the load of a queue.
type Stats struct {
	InUse    int   // slots in use
	Queued   int   // requests that wait
	Rejected int64 // requests rejected since the start
}

// Stats returns the load of the queue.
func (q *Queue) Stats() Stats {
	q.mu.Lock()
	defer q.mu.Unlock()

	return Stats{InUse: q.inUse, Queued: q.queued, Rejected: q.rejected}
}

// enqueue adds a request and starts those that can start now. It returns nil if the
// client's queue is full. The caller holds the lock.
func (q *Queue) enqueue(name string, slots int) *request {
	c := q.clients[name]
	if c == nil {
		c = &client{nextTime: q.virtualTime}
		q.clients[name] = c
	}

	if len(c.waiting) >= q.cfg.QueuedPerClient {
		q.rejected++
		return nil
	}

	q.arrivals++

	// A request for more than a client's share could never start.
	r := &request{
		slots:   max(1, min(slots, q.cfg.SlotsPerClient)),
		arrival: q.arrivals,
		started: make(chan struct{}),
	}

	q.update(c, func() { c.waiting = append(c.waiting, r) })
	q.queued++
	q.startRequests()

	return r
}

// startRequests starts waiting requests as long as there are slots for the next one.
func (q *Queue) startRequests() {
	for q.queued > 0 {
		c := q.next()
		if c == nil || q.inUse+c.waiting[0].slots > q.cfg.Slots {
			// Smaller requests do not overtake the next one, or a large list could starve.
			return
		}

		r := c.waiting[0]
		q.queued--
		q.virtualTime = max(q.virtualTime, c.nextTime)
		q.update(c, func() {
			c.waiting = c.waiting[1:]
			c.nextTime = q.virtualTime + uint64(r.slots)
			c.inUse += r.slots
		})
		q.inUse += r.slots
		close(r.started)
	}
}

// next returns the client to serve next, or nil. Of the clients whose next request
// fits into their share, it is the one that was served least, and of equal ones the
// one that has waited longest.
func (q *Queue) next() *client {
	for {
		c, ok := q.ahead.Min()
		if !ok || c.nextTime > q.virtualTime {
			break
		}

		q.update(c, func() {}) // moves it to eligible
	}

	if c, ok := q.eligible.Min(); ok {
		return c
	}

	c, _ := q.ahead.Min()

	return c
}

// update changes a client and moves it to the set that it then belongs to.
func (q *Queue) update(c *client, change func()) {
	// The client leaves its set first, because change alters the fields by which the set finds it.
	if c.set != nil {
		c.set.Delete(c)
		c.set = nil
	}

	change()

	if len(c.waiting) == 0 || c.inUse+c.waiting[0].slots > q.cfg.SlotsPerClient {
		return
	}

	c.set = q.ahead
	if c.nextTime <= q.virtualTime { // a client that was idle does not save up slots
		c.set = q.eligible
	}

	c.set.ReplaceOrInsert(c)
}

// release returns the slots of a request, or removes it from the queue.
func (q *Queue) release(name string, r *request) {
	q.mu.Lock()
	defer q.mu.Unlock()

	c := q.clients[name]
	select {
	case <-r.started:
		q.update(c, func() { c.inUse -= r.slots })
		q.inUse -= r.slots
	default:
		if i := slices.Index(c.waiting, r); i >= 0 {
			q.update(c, func() { c.waiting = slices.Delete(c.waiting, i, i+1) })
			q.queued--
		}
	}

	if c.inUse == 0 && len(c.waiting) == 0 {
		delete(q.clients, name)
	}

	q.startRequests()
}
