//go:build linux

package nft

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// newIdleLoop returns a loop whose tables are intact, and never change.
func newIdleLoop() RepairLoop {
	return RepairLoop{
		Watch:     func(ctx context.Context, _ func()) error { return wait.Sleep(ctx, time.Hour) },
		IsMissing: func() bool { return false },
		Check:     func() bool { return true },
		Log:       hclog.NewNullLogger(),
	}
}

func runFor(t *testing.T, loop RepairLoop, d time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()

	loop.Run(ctx)
}

func TestFailedWatchIsRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var watches, checks atomic.Int64

		loop := newIdleLoop()
		loop.Watch = func(ctx context.Context, changed func()) error {
			if watches.Add(1) < 3 {
				return errors.New("too many open files")
			}

			changed()

			return wait.Sleep(ctx, time.Hour)
		}
		loop.Check = func() bool {
			checks.Add(1)
			return true
		}
		runFor(t, loop, 3*RetryDelay)

		if watches.Load() != 3 || checks.Load() != 1 {
			t.Errorf("got %d watches and %d checks, want 3 and 1", watches.Load(), checks.Load())
		}
	})
}

func TestFailedProgramIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		attempts := 0

		loop := newIdleLoop()
		loop.Wake = wait.NewSignal()
		loop.Program = func() error {
			attempts++
			if attempts < 3 {
				return errors.New("out of memory")
			}

			return nil
		}
		loop.Wake.Notify()
		runFor(t, loop, time.Minute)

		if attempts != 3 {
			t.Errorf("got %d attempts, want 3", attempts)
		}
	})
}

// Another program changes its rules all the time, and a check takes a second.
func TestChecksArePaced(t *testing.T) {
	for _, c := range []struct {
		name      string
		isIntact  bool
		isMissing bool
		maxPause  time.Duration
		want      time.Duration // from the start of one check to the next
	}{
		{name: "intact", isIntact: true, want: 21 * time.Second},
		{name: "intact with MaxPause", isIntact: true, maxPause: 4 * time.Second, want: 5 * time.Second},
		{name: "damaged", want: 2 * time.Second},
		{name: "deleted", isIntact: true, isMissing: true, want: time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var starts []time.Time

				loop := newIdleLoop()
				loop.MaxPause = c.maxPause
				loop.IsMissing = func() bool { return c.isMissing }
				loop.Watch = func(ctx context.Context, changed func()) error {
					for wait.Sleep(ctx, 300*time.Millisecond) == nil {
						changed()
					}

					return ctx.Err()
				}
				loop.Check = func() bool {
					starts = append(starts, time.Now())
					time.Sleep(time.Second)

					return c.isIntact
				}
				runFor(t, loop, 30*time.Second)

				if got := starts[1].Sub(starts[0]); got != c.want {
					t.Errorf("got %s between two checks, want %s", got, c.want)
				}
			})
		})
	}
}

// The machine stands still during a check, as in a live migration. Then another program changes its rules.
func TestStalledCheckDoesNotSuspendRepairs(t *testing.T) {
	const stall = 2 * time.Minute

	synctest.Test(t, func(t *testing.T) {
		checks := 0

		loop := newIdleLoop()
		loop.Watch = func(ctx context.Context, changed func()) error {
			changed()
			time.Sleep(stall + time.Second)
			changed()

			return wait.Sleep(ctx, time.Hour)
		}
		loop.Check = func() bool {
			checks++
			if checks == 1 {
				time.Sleep(stall)
			}

			return true
		}
		runFor(t, loop, stall+time.Minute+time.Second)

		if checks != 2 {
			t.Errorf("got %d checks until a minute after the stall, want 2", checks)
		}
	})
}
