//go:build linux

package process

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

func TestRepeatPollsUnlessIdle(t *testing.T) {
	for name, c := range map[string]struct {
		isIdle bool
		err    error
		want   int64
	}{
		"idle":    {isIdle: true, want: 2},
		"serving": {want: 12},
		"failing": {isIdle: true, err: errors.New("disk full"), want: 12},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls atomic.Int64
				update := func(context.Context) (bool, error) {
					calls.Add(1)
					return c.isIdle, c.err
				}

				wake := wait.NewSignal()
				go repeat(t.Context(), wake, update, func(error) {})

				wake.Notify()
				time.Sleep(10 * checkInterval)
				synctest.Wait()

				if got := calls.Load(); got != c.want {
					t.Errorf("got %d calls, want %d", got, c.want)
				}
			})
		})
	}
}
