//go:build linux

package process

import (
	"context"
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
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

func TestOverloadEndsAfterItsWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		changes := 0
		m := &Manager{cfg: Config{StatusChanged: func() { changes++ }}, updated: make(chan struct{})}
		g := &group{refusedAt: time.Now()}

		for _, want := range []bool{true, true, false, false} {
			m.publish(result{isOverloaded: g.isOverloaded()})

			var s api.NodeStatus
			if m.FillStatus(&s); s.EdgeOverloaded != want || s.EdgeFailure != "" {
				t.Errorf("got %t and the failure %q, want %t and none", s.EdgeOverloaded, s.EdgeFailure, want)
			}

			time.Sleep(overloadWindow / 2)
		}

		if changes != 2 {
			t.Errorf("got %d changes of the status, want 2", changes)
		}
	})
}

func TestUpdateLearnsTheStateOfAProcess(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	listener, err := net.Listen("unix", socket)
	check(t, err)

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(headerDraining, "true")
		w.Header().Set(headerRefused, "true")
	})}
	defer server.Close()

	go func() { _ = server.Serve(listener) }()

	g := &group{timeout: func() time.Duration { return time.Hour }}
	p := newInstance(nil, socket)
	check(t, g.update(t.Context(), p, newSelection(), false))

	if !p.isDraining.Load() || !g.isOverloaded() {
		t.Errorf("got draining %t and overloaded %t, want both", p.isDraining.Load(), g.isOverloaded())
	}
}
