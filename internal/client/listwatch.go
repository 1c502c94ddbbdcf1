package client

import (
	"context"
	"iter"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Handlers receive the results of ListAndWatch. They are called one at a time.
type Handlers[O api.Any] struct {
	// Listed receives all objects. They replace everything that was received before.
	Listed func(all []O, revision int64)
	// Changed receives a put, a delete or a bookmark.
	Changed func(api.WatchEvent[O])
	// Failed, if set, receives the error of each failed request. first is true for the first of an outage.
	Failed func(err error, first bool)
	// Backoff, if set, paces the retries, and ends the loop with an error that no retry can fix, such as
	// api.Denied. Without it every error is retried, as in Retry.
	Backoff *Backoff
}

// ListAndWatch lists the matching objects of a namespace, or of all namespaces when it is empty, and then
// watches them: see Watcher. It returns the error of ctx, or the error that h.Backoff does not retry.
func ListAndWatch[O api.Any](ctx context.Context, k *Kind[O], namespace string, filter Filter, h Handlers[O]) error {
	return NewWatcher(k, namespace, filter, h).Run(ctx)
}

// NewWatcher returns the Watcher that ListAndWatch runs, for callers that replace a part of it.
func NewWatcher[O api.Any](k *Kind[O], namespace string, filter Filter, h Handlers[O]) Watcher[api.WatchEvent[O]] {
	return Watcher[api.WatchEvent[O]]{
		List: func(ctx context.Context) (int64, error) {
			all, revision, err := k.List(ctx, namespace, filter)
			if err != nil {
				return 0, err
			}

			h.Listed(all, revision)

			return revision, nil
		},
		Watch: func(ctx context.Context, from int64) iter.Seq2[api.WatchEvent[O], error] {
			return Watch(ctx, k, namespace, filter, from)
		},
		Changed: func(event api.WatchEvent[O]) error {
			h.Changed(event)
			return nil
		},
		Retry: h.newRetryPolicy(),
	}
}

func (h Handlers[O]) newRetryPolicy() RetryPolicy {
	failed := h.Failed
	if failed == nil {
		failed = func(error, bool) {}
	}

	if h.Backoff == nil {
		return newEndlessRetry(failed)
	}

	return reportingBackoff{Backoff: h.Backoff, failed: failed}
}

// reportingBackoff is a Backoff that passes each error to Handlers.Failed first.
type reportingBackoff struct {
	*Backoff

	failed func(err error, first bool)
}

func (b reportingBackoff) Wait(ctx context.Context, err error) error {
	// A request that failed because the caller is stopping is no outage.
	if ctx.Err() == nil {
		b.failed(err, b.outageStart.IsZero())
	}

	return b.Backoff.Wait(ctx, err)
}

// Event is an event of a watch, such as api.WatchEvent.
type Event interface {
	// ResumeFrom returns the revision from which to continue if the watch breaks after this event.
	ResumeFrom() int64
}

// RetryPolicy decides whether and when a Watcher tries again.
type RetryPolicy interface {
	// Wait sleeps and returns nil to retry after err. Otherwise it returns the error that ends the Watcher.
	// It must return an error after ctx has ended.
	Wait(ctx context.Context, err error) error
	// Reset is called after each event: the watch works.
	Reset()
}

// retryFunc is a RetryPolicy that needs no Reset.
type retryFunc func(ctx context.Context, err error) error

// Wait calls f.
func (f retryFunc) Wait(ctx context.Context, err error) error { return f(ctx, err) }

// Reset does nothing.
func (retryFunc) Reset() {}

// Watcher is the loop that lists objects and then watches them. It resumes a broken watch at the last
// revision, and lists again if the server no longer has that revision. Most callers use ListAndWatch.
type Watcher[E Event] struct {
	// List loads all objects, and returns their revision.
	List func(ctx context.Context) (revision int64, err error)
	// Watch yields the events after a revision, and ends with an error.
	Watch func(ctx context.Context, from int64) iter.Seq2[E, error]
	// Changed handles an event. An error ends the watch, and a retry delivers the event again.
	Changed func(E) error
	// Retry receives the errors of List, Watch and Changed.
	Retry RetryPolicy
	// ListAfterFailure makes every retry begin with List. The loop then polls while only watches fail, as behind
	// a proxy that buffers responses. Set it only if List is cheap.
	ListAfterFailure bool
}

// Run lists and watches until Retry returns an error, and returns that error.
func (w Watcher[E]) Run(ctx context.Context) error {
	return w.run(ctx, position{needsList: true})
}

// Resume is Run for a caller that already has all objects at a revision.
func (w Watcher[E]) Resume(ctx context.Context, revision int64) error {
	return w.run(ctx, position{revision: revision})
}

// position is where a Watcher continues.
type position struct {
	revision  int64 // all changes up to this revision were handled
	needsList bool  // the revision is unknown or compacted
}

func (w Watcher[E]) run(ctx context.Context, at position) error {
	for {
		isResumed := !at.needsList
		err := w.attempt(ctx, &at)

		if api.Is(err, api.Gone) {
			at.needsList = true

			// A compaction is no outage. But if this attempt began with a list, the next list must wait:
			// otherwise a server that keeps answering Gone would cause a busy loop.
			if isResumed {
				continue
			}
		}

		if err := w.Retry.Wait(ctx, err); err != nil {
			return err
		}

		if w.ListAfterFailure {
			at.needsList = true
		}
	}
}

// attempt lists if necessary, and then handles events until the first error.
func (w Watcher[E]) attempt(ctx context.Context, at *position) error {
	if at.needsList {
		revision, err := w.List(ctx)
		if err != nil {
			return err
		}

		*at = position{revision: revision}
	}

	for event, err := range w.Watch(ctx, at.revision) {
		if err != nil {
			return err
		}

		w.Retry.Reset()

		if err := w.Changed(event); err != nil {
			return err
		}

		at.revision = max(at.revision, event.ResumeFrom())
	}

	return api.Errorf(api.Unready, "the watch ended")
}
