package testkit

import (
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// recorder is a test that records how it ends.
type recorder struct {
	testing.TB

	outcome string
}

func (r *recorder) Fatalf(format string, args ...any) { r.end("failed: "+format, args) }
func (r *recorder) Skipf(format string, args ...any)  { r.end("skipped: "+format, args) }

func (r *recorder) end(format string, args []any) {
	r.outcome = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

// checkOutcome runs test, and checks that its outcome starts with want: "passed", "failed: …" or "skipped: …".
func checkOutcome(t *testing.T, want string, test func(testing.TB)) {
	t.Helper()

	r := &recorder{TB: t, outcome: "passed"}
	done := make(chan struct{})

	go func() {
		defer close(done)

		test(r)
	}()
	<-done

	if !strings.HasPrefix(r.outcome, want) {
		t.Errorf("got %q, want %q", r.outcome, want)
	}
}

func TestEventually(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()

		checkOutcome(t, "passed", func(t testing.TB) {
			Eventually(t, "a minute is over", func() bool { return time.Since(start) > time.Minute })
		})

		if took := time.Since(start); took <= time.Minute {
			t.Errorf("returned after %s, want more than 1m", took)
		}

		checkOutcome(t, "failed: waited 2m0s until the pod runs: it is pending", func(t testing.TB) {
			EventuallyNoError(t, "the pod runs", func() error { return errors.New("it is pending") })
		})
	})
}

func TestReceive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		values := make(chan int, 1)
		values <- 7

		if got := Receive(t, "a value arrives", values); got != 7 {
			t.Errorf("got %d, want 7", got)
		}

		checkOutcome(t, "failed: waited 2m0s until a value arrives", func(t testing.TB) {
			Receive(t, "a value arrives", values)
		})
	})
}

func TestRequire(t *testing.T) {
	present := func() error { return nil }

	for _, c := range []struct {
		name        string
		ci          string
		requirement Requirement
		want        string
	}{
		{"present", "true", present, "passed"},
		{"missing program", "", Program("no-such-program"), "skipped: this test needs the program no-such-program"},
		{"missing image", "", Image("no-such-image"), "skipped: this test needs the image no-such-image"},
		{"missing in CI", "true", Program("no-such-program"), "failed: CI must run this test"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Setenv("CI", c.ci)

			want := c.want
			if IsShort(t) {
				want = "skipped: -short"
			}

			checkOutcome(t, want, func(t testing.TB) { Require(t, present, c.requirement) })
		})
	}
}

func TestFreeAddress(t *testing.T) {
	seen := map[string]bool{}

	for range 200 { // enough for random ports to collide in most runs
		address := FreeAddress(t)
		if seen[address] {
			t.Fatalf("got %s twice", address)
		}

		seen[address] = true
	}

	listener, err := net.Listen("tcp", FreeAddress(t))
	if err != nil {
		t.Fatal(err)
	}

	listener.Close()
}

func TestPathIgnoresWorkingDirectory(t *testing.T) {
	t.Chdir(t.TempDir())

	if _, err := os.Stat(Path("internal/test/testkit/testkit.go")); err != nil {
		t.Error(err)
	}
}
