// Package reconcile runs reconcile loops, and maintains the caches that they read.
//
// A loop is level-triggered: it gets the reference of an object, but not what changed. It
// reads the caches, computes a plan, and writes through the client. It may run at any time
// and any number of times.
//
// Invariants:
//   - One object is never reconciled twice at the same time.
//   - An object that is enqueued while it is reconciled is reconciled again.
//   - Failures are retried forever with exponential backoff.
//   - A loop starts after all caches that it watches are filled.
//   - A loop that wrote at revision R does not plan from an older cache, see
//     Cache.WaitForRevision.
package reconcile

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Func reconciles one object as far as possible now. If requeueAfter is positive, it runs
// again after that time. On an error it is retried with a backoff.
type Func func(ctx context.Context, ref api.Ref) (requeueAfter time.Duration, err error)

// Loop is one controller.
type Loop struct {
	Name      string
	Watch     []Source // all caches that the loop reads
	Reconcile Func
	Workers   int // number of objects reconciled at the same time; default 1
	// WorkersPerNamespace is the most workers that the objects of one namespace get, so that a team whose objects
	// are slow does not delay the others. 0: no limit.
	WorkersPerNamespace int
}

// Source enqueues objects in a loop.
type Source struct {
	synced    func(context.Context) error
	subscribe func(enqueue func(api.Ref)) (stop func())
}

// Signal returns a Source that enqueues ref for every token received from c. It must be the
// only reader of c.
func Signal(c <-chan struct{}, ref api.Ref) Source {
	return SignalRefs(c, func() []api.Ref { return []api.Ref{ref} })
}

// SignalRefs is like Signal, and enqueues all objects that refs returns.
func SignalRefs(c <-chan struct{}, refs func() []api.Ref) Source {
	return Source{
		synced: func(context.Context) error { return nil },
		subscribe: func(enqueue func(api.Ref)) func() {
			end := make(chan struct{})
			ended := make(chan struct{})

			go func() {
				defer close(ended)

				for {
					select {
					case <-end:
						return
					case <-c:
						for _, ref := range refs() {
							enqueue(ref)
						}
					}
				}
			}()

			return func() {
				close(end)
				<-ended
			}
		},
	}
}

const (
	minBackoff = 50 * time.Millisecond
	maxBackoff = 30 * time.Second
)

// Run runs the loop until ctx ends, and then returns nil.
func (l Loop) Run(ctx context.Context, log hclog.Logger) error {
	log = log.Named(l.Name)
	for _, src := range l.Watch {
		if err := src.synced(ctx); err != nil {
			return nil
		}
	}

	q := newQueue(l.WorkersPerNamespace)
	for _, src := range l.Watch {
		stop := src.subscribe(func(r api.Ref) { q.add(r, time.Now()) })
		defer stop()
	}

	var wg sync.WaitGroup
	for range max(l.Workers, 1) {
		wg.Go(func() { l.runWorker(ctx, q, log) })
	}

	wg.Wait()

	return nil
}

func (l Loop) runWorker(ctx context.Context, q *queue, log hclog.Logger) {
	for {
		ref, err := q.next(ctx)
		if err != nil {
			return
		}

		requeueAfter, err := l.reconcileOnce(ctx, ref)
		if ctx.Err() != nil {
			return
		}

		if err == nil {
			q.done(ref, requeueAfter)
			continue
		}

		delay := q.backOff(ref)

		// Expected: another writer was faster, or the cache was old.
		if api.Is(err, api.Precondition) || api.Is(err, api.Conflict) {
			log.Debug("plan is out of date", "ref", ref, "retry_in", delay, "error", err)
		} else {
			log.Warn("reconcile failed", "ref", ref, "retry_in", delay, "error", err)
		}
	}
}

// reconcileOnce calls Reconcile. It recovers from panics, so that one object cannot stop
// the loop.
func (l Loop) reconcileOnce(ctx context.Context, ref api.Ref) (requeueAfter time.Duration, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v\n%s", p, debug.Stack())
		}
	}()

	return l.Reconcile(ctx, ref)
}
