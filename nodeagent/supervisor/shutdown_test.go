//go:build linux

package supervisor

import (
	"context"
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/membership"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/shutdown"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
)

// stop-pods returns once no pod is running, and prints the pods that it waits for.
func TestStopPodsWaitsForTheAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		runDir := t.TempDir()
		answer := func(progress shutdown.Progress) {
			if err := shutdown.WriteProgress(runDir, progress); err != nil {
				t.Fatal(err)
			}
		}

		var out syncBuffer
		done := make(chan error, 1)
		go func() { done <- requestStop(t.Context(), runDir, &out) }()
		synctest.Wait()

		if !shutdown.IsRequested(runDir) {
			t.Fatal("the agent was not asked to stop its pods")
		}

		answer(shutdown.Progress{Running: []string{"shop/web-1", "shop/db-0"}})

		select {
		case err := <-done:
			t.Fatalf("returned while pods run: %v", err)
		case <-time.After(shutdown.Interval):
		}

		if want := "waiting for pods to stop: shop/web-1, shop/db-0\n"; out.String() != want {
			t.Errorf("output = %q, want %q", out.String(), want)
		}

		answer(shutdown.Progress{})

		if err := <-done; err != nil {
			t.Error(err)
		}

		// A second request ignores the answer to the first one.
		ctx, cancel := context.WithTimeout(t.Context(), 3*shutdown.Interval)
		defer cancel()

		if err := requestStop(ctx, runDir, &out); err == nil {
			t.Error("a request without an answer has succeeded")
		}
	})
}

// stopPodsWhileSupervisorExits starts StopPods, and ends the supervisor before it answers.
func stopPodsWhileSupervisorExits(t *testing.T, s *Supervisor) <-chan error {
	t.Helper()

	s.cfg.Runtime.Kind = choice.Builtin
	s.cfg.Log.Level = "info"

	// The identity is empty, so a new supervisor fails before it changes the machine.
	if err := os.MkdirAll(membership.IdentityDir(s.cfg.DataDir), 0o700); err != nil {
		t.Fatal(err)
	}

	lock := mustAcquire(t, s.lock)
	done := make(chan error, 1)
	go func() { done <- s.StopPods(t.Context(), io.Discard) }()

	testkit.Eventually(t, "the stop is requested", func() bool { return shutdown.IsRequested(s.cfg.RunDir) })
	lock.Close()

	return done
}

func TestStopPodsReplacesSupervisorThatExits(t *testing.T) {
	s := newTestSupervisor(t, JoinConfig{})
	startShim(t, s)

	err := testkit.Receive(t, "StopPods returns", stopPodsWhileSupervisorExits(t, s))
	if err == nil || !strings.Contains(err.Error(), "token") {
		t.Errorf("error = %v, want that of a new supervisor, which needs a token", err)
	}
}

func TestStopPodsUsesRestartedSupervisor(t *testing.T) {
	s := newTestSupervisor(t, JoinConfig{})
	startShim(t, s)

	synctest.Test(t, func(t *testing.T) {
		done := stopPodsWhileSupervisorExits(t, s)
		time.Sleep(time.Second) // RestartSec of the unit
		mustAcquire(t, s.lock)
		time.Sleep(2 * takeOverDelay)

		if err := shutdown.WriteProgress(s.cfg.RunDir, shutdown.Progress{}); err != nil {
			t.Fatal(err)
		}

		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestStopPodsNeedsNoSupervisorWithoutPods(t *testing.T) {
	s := newTestSupervisor(t, JoinConfig{})
	s.cfg.Shim = "absent-shim"

	if err := testkit.Receive(t, "StopPods returns", stopPodsWhileSupervisorExits(t, s)); err != nil {
		t.Error(err)
	}

	if !shutdown.IsRequested(s.cfg.RunDir) {
		t.Error("the next agent would accept pods")
	}
}
