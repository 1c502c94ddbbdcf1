//go:build linux

package supervisor

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/shutdown"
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
