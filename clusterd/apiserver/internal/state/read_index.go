package state

import (
	"context"
	"sync"
	"time"
)

// readIndexTimeout is how long the store may take to return its newest revision.
const readIndexTimeout = 5 * time.Second

// readIndex gets the newest revision of the store for linearizable reads. Reads that begin
// while a call is under way share the next call: the answer of an earlier one may lack
// writes that were acknowledged before they began.
type readIndex struct {
	mu     sync.Mutex
	isBusy bool           // a call is under way, or one of the waiting reads starts it now
	next   *readIndexCall // call that new reads wait for; nil if there is none
}

// readIndexCall is one call of the store, for all reads that wait for it.
type readIndexCall struct {
	start    chan struct{} // the read that receives from it starts the call
	done     chan struct{} // closed when revision and err are set
	revision int64
	err      error
}

// get returns a revision that ask has returned for a call which started after get.
func (r *readIndex) get(ctx context.Context, ask func(context.Context) (int64, error)) (int64, error) {
	c := r.joinNextCall()

	select {
	case <-c.done:
		return c.revision, c.err
	case <-ctx.Done():
		return 0, ctx.Err()
	case <-c.start:
		go r.call(context.WithoutCancel(ctx), c, ask) // other reads need the answer even if this one ends
	}

	select {
	case <-c.done:
		return c.revision, c.err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// joinNextCall returns the next call, and lets it start if none is under way.
func (r *readIndex) joinNextCall() *readIndexCall {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.next == nil {
		r.next = &readIndexCall{start: make(chan struct{}, 1), done: make(chan struct{})}
	}

	if !r.isBusy {
		r.isBusy = true
		r.next.start <- struct{}{}
	}

	return r.next
}

// call runs c, and then lets one of the reads that wait for the next call start it.
func (r *readIndex) call(ctx context.Context, c *readIndexCall, ask func(context.Context) (int64, error)) {
	r.mu.Lock()
	r.next = nil // reads that begin from now on need a later answer
	r.mu.Unlock()

	ctx, cancel := context.WithTimeoutCause(ctx, readIndexTimeout, ErrStoreTimeout)
	defer cancel()

	c.revision, c.err = ask(ctx)
	c.err = explainTimeout(ctx, c.err)
	close(c.done)

	r.mu.Lock()
	defer r.mu.Unlock()

	r.isBusy = r.next != nil
	if r.isBusy {
		r.next.start <- struct{}{}
	}
}
