//go:build linux

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

func mustAcquire(t *testing.T, lock lockFile) *os.File {
	t.Helper()

	file, err := lock.acquire()
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { file.Close() })

	return file
}

func TestOneSupervisorPerNode(t *testing.T) {
	lock := lockFileIn(t.TempDir())
	first := mustAcquire(t, lock)

	if got, err := os.ReadFile(string(lock)); string(got) != fmt.Sprintln(os.Getpid()) {
		t.Errorf("lock file = %q, %v, want the process ID %d", got, err, os.Getpid())
	}

	if _, err := lock.acquire(); err == nil || !strings.Contains(err.Error(), "another nodeagent") {
		t.Errorf("error of a second supervisor = %v, want that another nodeagent is running", err)
	}

	first.Close()
	mustAcquire(t, lock)
}

// nodeagent leave returns once the supervisor has ended.
func TestLeaveWaitsForTheEnd(t *testing.T) {
	lock := lockFileIn(t.TempDir())
	held := mustAcquire(t, lock)

	soon, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()

	if err := lock.waitForRelease(soon); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("waiting while it runs = %v, want a timeout", err)
	}

	if pid, err := lock.findHolder(); pid != os.Getpid() {
		t.Errorf("holder while it runs = %d, %v, want %d", pid, err, os.Getpid())
	}

	held.Close()

	if pid, err := lock.findHolder(); err == nil { // the process ID may have been reused
		t.Errorf("holder after its end = %d, want none", pid)
	}

	if err := lock.waitForRelease(t.Context()); err != nil {
		t.Errorf("waiting after its end: %v", err)
	}
}

// nodeagent leave must not report a confirmation that the cluster has not given.
func TestLeaveWithoutConfirmation(t *testing.T) {
	s := newMember(t, time.Hour) // its server does not answer
	mustAcquire(t, s.lock)

	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()

	if err := s.confirmLeft(ctx); err == nil || s.lock.hasLeft() {
		t.Errorf("error = %v, has left = %t, want an error and no confirmation", err, s.lock.hasLeft())
	}
}
