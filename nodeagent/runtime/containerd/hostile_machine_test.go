//go:build linux && !short

package containerd_test

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A container that ignores signals, leaves zombies, forks without limit and writes
// endless output does not affect others, can be killed, and leaves nothing
// behind.
func TestHostile(t *testing.T) {
	p := newPod(t)
	neighbour := p.container("neighbour", "forever")
	p.start(neighbour)
	bad := p.container(
		"bad", "ignore-term", "zombies=8", "inotify=500", "long=8000000", "exhaust=500", "flood=20000", "forever",
	)
	bad.CPU = 100
	bad.CPULimit = 500
	bad.MemoryLimit = 128 << 20
	bad.PIDLimit = 64
	p.start(bad)

	for range 5 {
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
		var out, stderr bytes.Buffer
		code, err := p.m.runtime.Exec(ctx, neighbour.ID, []string{"/toolbox", "inotify=1", "print=well"}, false,
			runtime.ExecIO{Stdout: &out, Stderr: &stderr})
		cancel()

		if err != nil || code != 0 || out.String() != "well\n" {
			t.Errorf("the neighbour: got code %d (%v) and %s%s, want 0 and well", code, err, &out, &stderr)
		}
	}

	p.waitFor(bad, "line 0") // it has forked until its limit

	// A command may start if some of the container's processes have just ended. Otherwise it gets an error.
	const limit = "of 64 processes and threads (limits.pids)"

	for range 3 {
		_, err := p.m.runtime.Exec(t.Context(), bad.ID, []string{"/toolbox", "print=in"}, false, runtime.ExecIO{})
		if err == nil {
			continue
		}

		if !errors.Is(err, runtime.ErrCannotStart) || !strings.Contains(err.Error(), limit) {
			t.Errorf("a command in a full container: got %v, want %v with %q", err, runtime.ErrCannotStart, limit)
		}

		break
	}

	if err := p.m.runtime.Signal(t.Context(), bad.ID, "SIGTERM"); err != nil {
		t.Error(err)
	}

	if err := p.m.runtime.Signal(t.Context(), bad.ID, "SIGKILL"); err != nil {
		t.Error(err)
	}

	if e := p.exit(bad.ID); e.Code != 137 {
		t.Errorf("got the exit %+v, want code 137", e)
	}

	if err := p.m.runtime.Remove(t.Context(), bad.ID); err != nil {
		t.Error(err)
	}

	if _, err := p.m.runtime.Status(t.Context(), bad.ID); !errors.Is(err, runtime.ErrNotFound) {
		t.Errorf("it is still there: got %v, want %v", err, runtime.ErrNotFound)
	}

	if st, err := p.m.runtime.Status(t.Context(), neighbour.ID); err != nil || st.State != runtime.Running {
		t.Errorf("the neighbour is %+v (%v), want running", st, err)
	}
}
