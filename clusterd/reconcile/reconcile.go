// Package reconcile runs reconcile loops, and maintains the snapshots that they read.
//
// A loop is level-triggered: it gets the reference of an object and a snapshot of the cluster, but not what changed.
// It computes a plan, and writes through the API. It may run at any time and any number of times.
//
// Invariants:
//   - A snapshot is a state that the store has had. It may be old, but includes all earlier writes of its loop.
//   - Request.Commit fails if the object of the plan has changed since the snapshot.
//   - One object is never reconciled twice at the same time.
//   - An object that is enqueued while it is reconciled is reconciled again.
//   - Failures are retried forever with exponential backoff.
//   - Namespaces share the workers of a loop fairly.
//   - No worker waits for a node: such calls run in Request.Await.
package reconcile

import (
	"context"
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

const (
	minBackoff = 50 * time.Millisecond
	maxBackoff = 30 * time.Second
)

// Func reconciles one object as far as possible now. If requeueAfter is positive, it runs
// again after that time. On an error it is retried with a backoff.
type Func func(ctx context.Context, r *Request) (requeueAfter time.Duration, err error)

// Loop is one controller.
type Loop struct {
	Name      string
	Watch     []Source // everything that can change a plan
	Reconcile Func
	// IgnoresStatus is true if plans do not depend on what others write into the status of their object. Such
	// writes then do not make them fail.
	IgnoresStatus bool
	// Workers is the number of objects of one namespace and its previews that are reconciled at the same time. With
	// the default of 1, the whole loop reconciles one at a time, and namespaces take turns. Otherwise it has one
	// more worker, which keeps a namespace with slow objects from delaying the others.
	Workers int
}

// Request has all that one plan may read, and the way to write it.
type Request struct {
	Ref      api.Ref // without a kind or name, it stands for many objects and has no precondition
	Snapshot *Snapshot
	Client   *client.Client // later snapshots of the loop include its writes; only Commit adds the precondition
	Log      hclog.Logger

	loop *runningLoop
}

// Commit sends one transaction, which requires that the object of r has not changed, and further preconditions.
func (r *Request) Commit(ctx context.Context, writes []api.BatchWrite, further ...api.BatchPrecondition) error {
	var preconditions []api.BatchPrecondition

	switch {
	case r.Ref.Kind == "" || r.Ref.Name == "":
	case r.loop.IgnoresStatus:
		preconditions = append(preconditions, r.Snapshot.RequireSameSpec(r.Ref))
	default:
		preconditions = append(preconditions, r.Snapshot.RequireUnchanged(r.Ref))
	}

	_, err := r.Client.BatchIf(ctx, append(preconditions, further...), writes)

	return err
}

// RecordWrite records the result of a write that has not used Client.
func (r *Request) RecordWrite(revision int64, err error) { r.loop.recordWrite(revision, err) }

// Refresh replaces the snapshot by one with all writes before the call. It is for a request that has waited long,
// or whose plan depends on too many objects for preconditions.
func (r *Request) Refresh(ctx context.Context) error {
	revision, err := r.loop.cache.feed.ReadRevision(ctx)
	if err != nil {
		return fmt.Errorf("read the revision: %w", err)
	}

	r.Snapshot, err = r.loop.cache.WaitForRevision(ctx, revision)

	return err
}

// ResumedAt returns when this server began to lead, its last stall has ended, or its clock was last set. Reports that
// are missing before that time are no evidence of a failure.
func (r *Request) ResumedAt() time.Time {
	cache := r.loop.cache
	return slices.MaxFunc([]time.Time{cache.stalls.ResumedAt(), cache.clock.SetAt()}, time.Time.Compare)
}

// Doubt returns how far the clock of this leader may be trusted to delete something by its age.
func (r *Request) Doubt() clock.Doubt { return r.loop.cache.clock.Doubt() }

// LogPlan writes a plan to the debug log.
func (r *Request) LogPlan(plan fmt.Stringer) {
	if r.Log.IsDebug() {
		r.Log.Debug("plan", "ref", r.Ref, "plan", plan.String())
	}
}

// runningLoop is what the workers of a loop share.
type runningLoop struct {
	Loop

	cache  *Cache
	client *client.Client
	queue  *queue
	log    hclog.Logger
	// newest is the latest snapshot, for findTenant. The queue must not get it from the cache, because the cache holds
	// its own lock while it calls the queue.
	newest atomic.Pointer[Snapshot]

	calls       callLimiter
	startWorker func()
	stopped     <-chan struct{} // closed when the loop ends

	mu       sync.Mutex
	written  int64 // revision that includes all writes, except failed ones that are not resolved
	failed   int   // number of writes that have failed; they may have been committed nevertheless
	resolved int   // number of failed writes that written covers
}

// Run runs the loop until ctx ends. The caller runs the cache.
func (l Loop) Run(ctx context.Context, cache *Cache, c *client.Client, log hclog.Logger) {
	var wg sync.WaitGroup

	running := &runningLoop{
		Loop:    l,
		cache:   cache,
		log:     log.Named(l.Name),
		calls:   callLimiter{byLimit: map[callLimit]*semaphore{}},
		stopped: ctx.Done(),
	}
	running.startWorker = func() { wg.Go(func() { running.runWorker(ctx) }) }

	running.queue = newQueue(max(l.Workers, 1), running.findTenant)
	cache.addQueue(running.queue)
	running.newest.Store(cache.Current())
	running.client = c.WithWriteObserver(running.recordWrite)

	stop := cache.Subscribe(func(snap *Snapshot, changes Changes) {
		running.newest.Store(snap)

		for _, source := range l.Watch {
			source.EnqueueChanged(snap, changes, func(refs []api.Ref) { source.enqueue(running.queue, snap, refs) })
		}
	})
	defer stop()

	for _, source := range l.Watch {
		if source.signal != nil {
			wg.Go(func() { source.followSignal(ctx, cache, running.queue) })
		}
	}

	workers := 1
	if l.Workers > 1 {
		workers = l.Workers + 1
	}

	for range workers {
		running.startWorker()
	}

	wg.Wait()
}

// findTenant returns the namespace to which the work for an object is charged, or "" for the cluster. Previews count
// as their template, because a pipeline can create many of them.
func (l *runningLoop) findTenant(ref api.Ref) string {
	name := namespaceOf(ref)
	if ns := Get(l.newest.Load(), api.Namespaces, "", name); ns != nil && ns.Spec.PreviewOf != "" {
		return ns.Spec.PreviewOf
	}

	return name
}

// namespaceOf returns the namespace that an object is in, or that it is.
func namespaceOf(ref api.Ref) string {
	if ref.Kind == api.Namespaces.Name {
		return ref.Name
	}

	return ref.Namespace
}

func (l *runningLoop) runWorker(ctx context.Context) {
	for {
		ref, err := l.queue.next(ctx)
		if err != nil {
			return
		}

		// Request.Await pauses its request and starts a substitute worker. Afterwards the request queues again, and the
		// worker that resumes it ends, so the number of workers stays the same.
		if wasPaused := l.queue.handOver(ref); wasPaused {
			return // the goroutine of that request is this worker from now on
		}

		requeueAfter, err := l.reconcileOnce(ctx, ref)

		switch {
		case ctx.Err() != nil:
			return
		case err == nil:
			l.queue.done(ref, requeueAfter)
		case api.Is(err, api.Precondition) || api.Is(err, api.Conflict): // another writer was faster

			// A failed precondition means that the snapshot was outdated, so the first retry may skip the delay. Any
			// other failure would probably repeat.
			delay := l.queue.backOff(ref, api.Is(err, api.Precondition))
			l.log.Debug("plan is out of date", "ref", ref, "retry_in", delay, "error", err)
		default:
			delay := l.queue.backOff(ref, false)
			l.log.Warn("reconcile failed", "ref", ref, "retry_in", delay, "error", err)
		}
	}
}

// reconcileOnce calls Reconcile. It recovers from panics, so that one object cannot stop the loop.
func (l *runningLoop) reconcileOnce(ctx context.Context, ref api.Ref) (requeueAfter time.Duration, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v\n%s", p, debug.Stack())
		}
	}()

	snap, err := l.waitForOwnWrites(ctx)
	if err != nil {
		return 0, err
	}

	// This is only for statistics: each reconcile counts as one object read.
	snap.countReads(1)

	return l.Reconcile(ctx, &Request{Ref: ref, Snapshot: snap, Client: l.client, Log: l.log, loop: l})
}

func (l *runningLoop) recordWrite(revision int64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.written = max(l.written, revision)
	if err != nil {
		l.failed++
	}
}

// waitForOwnWrites returns a snapshot with all writes of the loop. After a failed write it asks the store for its
// revision, which includes a write whose answer was lost, and the other side of a conflict.
func (l *runningLoop) waitForOwnWrites(ctx context.Context) (snap *Snapshot, err error) {
	l.mu.Lock()
	revision := l.written
	failed := l.failed
	isUncertain := l.resolved < failed
	l.mu.Unlock()

	if isUncertain {
		revision, err = l.cache.feed.ReadRevision(ctx)
		if err != nil {
			return nil, fmt.Errorf("read the revision after a failed write: %w", err)
		}

		l.mu.Lock()
		l.written = max(l.written, revision)
		l.resolved = max(l.resolved, failed)
		l.mu.Unlock()
	}

	return l.cache.WaitForRevision(ctx, revision)
}
