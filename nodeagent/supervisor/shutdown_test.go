//go:build linux

package supervisor

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"
)

// stop-pods returns once no pod is running, and prints the pods that it waits for.
func TestStopPodsWaitsForTheAgent(t *testing.T) {
	s := &settings{RunDir: t.TempDir()}
	var out syncBuffer
	done := make(chan error, 1)
	go func() { done <- s.stopPods(t.Context(), &out) }()
	answer := func(p stopProgress) {
		b, err := json.Marshal(p)
		if err == nil {
			err = os.WriteFile(s.stopProgressFile()+".new", b, 0o600)
		}

		if err == nil {
			err = os.Rename(s.stopProgressFile()+".new", s.stopProgressFile())
		}

		if err != nil {
			t.Fatal(err)
		}
	}

	for _, err := os.Stat(s.stopRequestFile()); err != nil; _, err = os.Stat(s.stopRequestFile()) {
		time.Sleep(time.Millisecond)
	}

	answer(stopProgress{Running: []string{"shop/web-1", "shop/db-0"}})

	for !strings.Contains(out.String(), "waiting for pods to stop: shop/web-1, shop/db-0") {
		select {
		case err := <-done:
			t.Fatalf("returned while pods run: %v", err)
		case <-time.After(time.Millisecond):
		}
	}

	answer(stopProgress{})

	if err := <-done; err != nil {
		t.Error(err)
	}

	// A second request ignores the answer to the first one.
	ctx, cancel := context.WithTimeout(t.Context(), 3*stopInterval)
	defer cancel()

	if err := s.stopPods(ctx, &out); err == nil {
		t.Error("a request without an answer has succeeded")
	}
}

func TestStopPodsBeforeJoin(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root: otherwise every command fails for that reason")
	}

	dir := t.TempDir()
	for _, args := range [][]string{{"start-pods"}, {"stop-pods"}} {
		cmd := newRootCommand()
		cmd.SetOut(&bytes.Buffer{})
		cmd.SetArgs(append(args, "--name", "w1", "--data-dir", dir+"/data", "--run-dir", dir+"/run"))

		if err := cmd.Execute(); err != nil {
			t.Errorf("nodeagent %s: %v", args[0], err)
		}
	}
}
