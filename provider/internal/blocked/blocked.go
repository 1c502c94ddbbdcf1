// Package blocked repeats the requests of an apply that the cluster rejects until another object
// changes, see api.Blocker. Terraform orders only resources that refer to each other, so the same
// apply may still make that change.
package blocked

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/terraform-plugin-log/tflog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/notice"
)

// Waiter limits the waits of one apply. It counts only idle time, in which the provider writes
// nothing and follows no rollout, run or deletion: the change may come after a long rollout, and
// an apply with a mistake cannot end before that rollout anyway. It is safe for concurrent use.
type Waiter struct {
	// Timeout is the idle time after which a rejection is final. With 0, nothing is repeated.
	Timeout time.Duration

	mu       sync.Mutex
	working  int       // calls of BeginWork that have not ended
	lastWork time.Time // when the last of them ended
	isStuck  bool      // a wait has reached Timeout, and there was no progress since

	written map[api.Ref]bool // by this apply
}

// MarkWritten records that the apply has created or updated an object. Terraform does that only once.
func (w *Waiter) MarkWritten(ref api.Ref) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.written == nil {
		w.written = map[api.Ref]bool{}
	}

	w.written[ref] = true
}

// HasWritten reports whether the apply has created or updated an object, and so will not change it any more.
func (w *Waiter) HasWritten(ref api.Ref) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	return w.written[ref]
}

// isFinal reports whether a blocker needs another setting in an object that the apply has already written.
func (w *Waiter) isFinal(b api.Blocker) bool {
	switch b.Reason {
	case api.BlockedWriters, api.BlockedNetwork, api.BlockedNotAllowed:
		return w.HasWritten(b.Object)
	default:
		return false
	}
}

// BeginWork records that the apply makes progress until end is called.
func (w *Waiter) BeginWork() (end func()) {
	w.addWork(1)
	return func() { w.addWork(-1) }
}

func (w *Waiter) addWork(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.working += n
	w.lastWork = time.Now()
	w.isStuck = false
}

// IdleSince returns for how long the apply has made no progress, counted from began at the earliest.
func (w *Waiter) IdleSince(began time.Time) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()

	return w.idleSince(began)
}

func (w *Waiter) idleSince(began time.Time) time.Duration {
	if w.working > 0 {
		return 0
	}

	return min(time.Since(began), time.Since(w.lastWork))
}

// hasTimedOut reports whether a wait has reached Timeout, or an earlier one has with no progress since.
// Terraform starts only ten resources at a time, so one mistake would otherwise cost Timeout for every ten.
func (w *Waiter) hasTimedOut(began time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.idleSince(began) >= w.Timeout {
		w.isStuck = true
	}

	return w.isStuck
}

// Error is a rejection that has lasted until the end of the wait.
type Error struct {
	Blocker   api.Blocker
	Waited    time.Duration
	IsFinal   bool // the apply has already written the object that would have to change
	rejection error
}

func (e *Error) Error() string { return e.rejection.Error() }
func (e *Error) Unwrap() error { return e.rejection }

// Retry calls request until its result is not a rejection with a blocker. If that takes longer than
// limit or the waiter's timeout, or ctx ends, it returns an *Error.
func (w *Waiter) Retry(ctx context.Context, limit time.Duration, request func() error) error {
	began := time.Now()
	delay := wait.Backoff{Min: 50 * time.Millisecond, Max: 3 * time.Second}

	var logged api.Blocker

	defer notice.SetWait(ctx, "")

	for {
		// This is decided before the request, so that one attempt always starts after the time is up, even if the
		// process was paused.
		isLast := w.hasTimedOut(began) || time.Since(began) >= limit
		wasFinal := w.isFinal(logged)

		err := request()
		if err == nil {
			w.addWork(0) // counts as progress, because this request may unblock others
		}

		blocker := api.BlockerOf(err)
		if blocker == nil {
			return err
		}

		if *blocker == logged && wasFinal {
			return &Error{Blocker: *blocker, Waited: time.Since(began), IsFinal: true, rejection: err}
		}

		if *blocker != logged {
			logged = *blocker
			notice.SetWait(ctx, "until "+blocker.String()+", the cluster rejects this: "+err.Error())
			tflog.Warn(ctx, "waiting for another object", map[string]any{
				"until":     blocker.String(),
				"rejection": err.Error(),
			})
		}

		if isLast || delay.Sleep(ctx) != nil {
			return &Error{Blocker: *blocker, Waited: time.Since(began), rejection: err}
		}
	}
}
