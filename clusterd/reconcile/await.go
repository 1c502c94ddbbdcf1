package reconcile

import (
	"context"
	"sync"
	"time"
)

// tenantsPerPeer is how many tenants can have their full number of calls to one peer at the same time.
// A tenant is a namespace together with its previews, see findTenant.
const tenantsPerPeer = 4

type awaitingKey struct{}

// Await runs a call that waits for a node, or for another peer outside of the control plane. Meanwhile the worker
// reconciles other objects, so a peer that hangs delays only those that need it. See decision 125.
//
// The calls with one name of a peer are limited to Loop.Workers for each tenant, and to tenantsPerPeer times that in
// all. Further ones wait, so the snapshot may be old when the call begins. A request makes one call at a time.
func (r *Request) Await(ctx context.Context, peer string, call func(context.Context) error) error {
	l := r.loop

	// This goroutine stops being a worker, and a new one takes its place. The worker that later resumes the request
	// ends (see runWorker), so their number stays the same.
	l.queue.pause(r.Ref)
	l.startWorker()

	defer func() {
		select {
		case <-l.queue.resume(r.Ref):
		case <-l.stopped: // ctx may end earlier, and the request must not go on without a worker then
		}
	}()

	// The queue's share is how many objects of one tenant the loop reconciles at the same time.
	ofTenant := callLimit{peer: peer, tenant: l.findTenant(r.Ref), calls: l.queue.share}
	ofPeer := callLimit{peer: peer, calls: tenantsPerPeer * l.queue.share}

	// The tenant's limit comes first. Otherwise the backlog of one tenant would queue for the peer ahead of the others.
	return l.calls.run(ctx, ofTenant, func() error {
		return l.calls.run(ctx, ofPeer, func() error { return call(context.WithValue(ctx, awaitingKey{}, true)) })
	})
}

// WithoutWorker returns a Func that runs all of f in Await.
func WithoutWorker(peer string, f Func) Func {
	return func(ctx context.Context, r *Request) (requeueAfter time.Duration, err error) {
		err = r.Await(ctx, peer, func(ctx context.Context) (err error) {
			requeueAfter, err = f(ctx, r)
			return err
		})

		return requeueAfter, err
	}
}

// IsAwaiting reports whether ctx is that of a call in Await.
func IsAwaiting(ctx context.Context) bool { return ctx.Value(awaitingKey{}) != nil }

// callLimit identifies a semaphore, and has its size.
type callLimit struct {
	peer, tenant string
	calls        int
}

// callLimiter has a semaphore for each limit that is in use. Unlike slots.Pool, it never exceeds a limit.
type callLimiter struct {
	mu      sync.Mutex
	byLimit map[callLimit]*semaphore
}

type semaphore struct {
	slots chan struct{}
	users int // calls that have a slot or wait for one
}

// run makes a call as soon as the limit allows it.
func (c *callLimiter) run(ctx context.Context, limit callLimit, call func() error) error {
	slots := c.addUsers(limit, +1)
	defer c.addUsers(limit, -1)

	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
		return call()
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *callLimiter) addUsers(limit callLimit, n int) (slots chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()

	s := c.byLimit[limit]
	if s == nil {
		s = &semaphore{slots: make(chan struct{}, limit.calls)}
		c.byLimit[limit] = s
	}

	s.users += n
	if s.users == 0 {
		delete(c.byLimit, limit)
	}

	return s.slots
}
