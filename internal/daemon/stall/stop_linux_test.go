package stall

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

// TestTimeoutOutlastsSIGSTOP stops this process for longer than the timeout.
func TestTimeoutOutlastsSIGSTOP(t *testing.T) {
	const (
		resume  = `until grep -q '(stopped)' /proc/$PPID/status; do sleep 0.05; done; sleep 1; kill -CONT $PPID`
		stopped = time.Second
		timeout = 500 * time.Millisecond
	)

	resumer := exec.CommandContext(t.Context(), "sh", "-c", resume)
	if err := resumer.Start(); err != nil {
		t.Fatal(err)
	}

	start := time.Now()

	ctx, cancel := WithTimeout(t.Context(), timeout)
	defer cancel()

	if err := syscall.Kill(os.Getpid(), syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}

	<-ctx.Done()

	if got, want := time.Since(start), stopped+timeout/2; got < want {
		t.Errorf("the timeout expired after %s, want at least %s", got, want)
	}

	if err := resumer.Wait(); err != nil {
		t.Error(err)
	}
}
