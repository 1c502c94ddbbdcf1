package stall

import (
	"context"
	"errors"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

// withStall returns a context whose timers are held for a time from now on.
func withStall(ctx context.Context, d time.Duration) context.Context {
	end := time.Now().Add(d)

	return WithDependency(ctx, func(ctx context.Context) {
		_ = wait.Sleep(ctx, time.Until(end)) // the caller checks ctx
	})
}

func TestTimeoutLeavesOutStalls(t *testing.T) {
	alwaysLate := func(ctx context.Context) context.Context {
		return WithDependency(ctx, func(context.Context) { time.Sleep(900 * time.Millisecond) })
	}

	for name, test := range map[string]struct {
		prepare func(context.Context) context.Context
		want    time.Duration
	}{
		"no stall": {
			prepare: func(ctx context.Context) context.Context { return ctx },
			want:    time.Second,
		},
		"one stall": {
			prepare: func(ctx context.Context) context.Context { return withStall(ctx, time.Hour) },
			want:    time.Hour + time.Second,
		},
		"stall of the first of two dependencies": {
			prepare: func(ctx context.Context) context.Context { return withStall(withStall(ctx, time.Hour), 0) },
			want:    time.Hour + time.Second,
		},
		"always late": {prepare: alwaysLate, want: 100 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()

				ctx, cancel := WithTimeout(test.prepare(t.Context()), time.Second)
				defer cancel()

				<-ctx.Done()

				if got := time.Since(start); got != test.want || !errors.Is(ctx.Err(), context.DeadlineExceeded) {
					t.Errorf("ended after %s with %v, want an exceeded deadline after %s", got, ctx.Err(), test.want)
				}
			})
		})
	}
}

func TestCancelledTimeoutHasNotExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := WithTimeout(withStall(t.Context(), time.Hour), time.Second)
		time.Sleep(time.Minute)
		cancel()
		time.Sleep(2 * time.Hour)

		if err := ctx.Err(); !errors.Is(err, context.Canceled) {
			t.Errorf("error = %v, want %v", err, context.Canceled)
		}
	})
}

func TestMonitorReportsTheEndOfAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		m := NewMonitor()

		go m.Run(withStall(t.Context(), time.Minute))

		time.Sleep(30 * time.Second)

		if got := m.ResumedAt().Sub(start); got != 30*time.Second {
			t.Errorf("before Run has woken up: resumed after %s, want 30s", got)
		}

		time.Sleep(time.Hour)

		if got := m.ResumedAt().Sub(start); got != time.Minute {
			t.Errorf("an hour later: resumed after %s, want 1m", got)
		}
	})
}

func TestIsExhausted(t *testing.T) {
	for errno, want := range map[syscall.Errno]bool{
		syscall.EMFILE:       true,
		syscall.ENOBUFS:      true,
		syscall.ECONNREFUSED: false,
		syscall.ETIMEDOUT:    false,
	} {
		err := &net.OpError{Op: "dial", Err: os.NewSyscallError("socket", errno)}
		if got := IsExhausted(err); got != want {
			t.Errorf("IsExhausted(%v) = %t, want %t", err, got, want)
		}
	}
}
