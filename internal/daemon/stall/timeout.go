// Package stall keeps a process from blaming others for its own stalls. A process stalls when it is stopped,
// throttled, swapped out, or its virtual machine is paused. Afterwards its timers have expired, and the answers
// that arrived in time are still unread.
//
// Invariants:
//   - A stall is noticed by a timer that fires late, whatever its cause.
//   - Every timeout ends, also in a process that is always late.
//   - Leases do not use this package: they must expire during a stall.
package stall

import (
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	// timeoutSteps is the number of steps in which a timeout passes.
	timeoutSteps = 10
	// lateStepsPerStep is how many steps that end late count as one.
	lateStepsPerStep = 10
	// minLateness is the delay of a timer that is normal on a busy machine.
	minLateness = 50 * time.Millisecond
)

// WithTimeout is like context.WithTimeout, but the time in which this process is stalled hardly counts. Use it
// where a timeout is evidence against another party. It adds no deadline to the context.
//
// The timeout passes in ten steps. A step that takes more than twice its time counts a tenth.
func WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	t := &timeout{
		step:      d / timeoutSteps,
		left:      timeoutSteps * lateStepsPerStep,
		stepStart: time.Now(),
	}

	// The lock keeps a timer that fires at once from using t.timer before it is assigned.
	t.mu.Lock()
	defer t.mu.Unlock()

	t.timer = time.AfterFunc(t.step, func() {
		waitForDependencies(ctx)

		if hasExpired := t.endStep(ctx); hasExpired {
			cancel(context.DeadlineExceeded)
		}
	})

	return timeoutContext{ctx}, func() {
		cancel(nil)
		t.timer.Stop()
	}
}

// timeout is the progress of one call of WithTimeout.
type timeout struct {
	step time.Duration

	mu        sync.Mutex
	timer     *time.Timer
	left      int // in late steps
	stepStart time.Time
}

// endStep counts a step, and starts the next one unless the timeout has expired or ctx has ended.
func (t *timeout) endStep(ctx context.Context) (hasExpired bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if lateness := time.Since(t.stepStart) - t.step; lateness > max(t.step, minLateness) {
		t.left--
	} else {
		t.left -= lateStepsPerStep
	}

	if t.left > 0 && ctx.Err() == nil {
		t.stepStart = time.Now()
		t.timer.Reset(t.step)
	}

	return t.left <= 0
}

// timeoutContext reports an expired timeout with the same error as the standard library.
type timeoutContext struct{ context.Context }

func (c timeoutContext) Err() error {
	err := c.Context.Err()
	if err != nil && errors.Is(context.Cause(c.Context), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}

	return err
}

// dependenciesKey is the key of a context's pings.
type dependenciesKey struct{}

// WithDependency returns a context in which it also counts as a stall while ping blocks. ping asks a party through
// which the answers arrive, such as the container runtime. It is called after each step of a timeout, and must
// return when its context ends.
func WithDependency(ctx context.Context, ping func(context.Context)) context.Context {
	return context.WithValue(ctx, dependenciesKey{}, append(slices.Clone(listDependencies(ctx)), ping))
}

func listDependencies(ctx context.Context) []func(context.Context) {
	pings, _ := ctx.Value(dependenciesKey{}).([]func(context.Context))
	return pings
}

func waitForDependencies(ctx context.Context) {
	for _, ping := range listDependencies(ctx) {
		ping(ctx)
	}
}

// IsExhausted reports whether a connection failed because this process or its machine is out of file descriptors
// or memory. Such an error is no evidence against the peer.
func IsExhausted(err error) bool {
	errno, _ := errors.AsType[syscall.Errno](err)
	return errno == syscall.EMFILE || errno == syscall.ENFILE || errno == syscall.ENOMEM || errno == syscall.ENOBUFS
}
