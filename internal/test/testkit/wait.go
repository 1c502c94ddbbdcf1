package testkit

import (
	"errors"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Timeout is how long a test waits for anything. It ends tests that hang, and a busy machine does not reach it.
const Timeout = 2 * time.Minute

var errNotYet = errors.New("the condition is false")

// Eventually polls until isTrue returns true, and fails the test after Timeout.
// what states the condition, such as "the pod is ready".
func Eventually(t testing.TB, what string, isTrue func() bool) {
	t.Helper()

	EventuallyNoError(t, what, func() error {
		if !isTrue() {
			return errNotYet
		}

		return nil
	})
}

// EventuallyNoError polls until check returns nil. After Timeout it fails the test with the last error,
// which should say got and want.
func EventuallyNoError(t testing.TB, what string, check func() error) {
	t.Helper()

	start := time.Now()
	pause := wait.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}

	for {
		attempt := time.Now()

		err := check()
		if err == nil {
			return
		}

		if time.Since(start) > Timeout {
			t.Fatalf("waited %s until %s: %v", Timeout, what, err)
		}

		// A check that starts a program must leave CPU time for what it waits for.
		time.Sleep(pause.Next() + min(2*time.Since(attempt), 200*time.Millisecond))
	}
}

// Receive returns the next value of a channel, and fails the test after Timeout.
// what states the event, such as "the server stops".
func Receive[T any](t testing.TB, what string, values <-chan T) T {
	t.Helper()

	var value T
	select {
	case value = <-values:
	case <-time.After(Timeout):
		t.Fatalf("waited %s until %s", Timeout, what)
	}

	return value
}
