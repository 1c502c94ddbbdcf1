//go:build linux

package containerd_test

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A container that ignores signals, leaves zombies, forks without limit and writes
// endless output does not affect others, is killed immediately, and leaves nothing
// behind.
func TestHostile(t *testing.T) {
	p := newPod(t)
	neighbour := p.container("neighbour", "forever")
	p.start(neighbour)
	bad := p.container(
		"bad", "ignore-term", "zombies=8", "inotify=500", "long=8000000", "fork=500", "flood=20000", "forever",
	)
	bad.CPU, bad.CPULimit, bad.MemoryLimit, bad.PIDLimit = 100, 500, 128<<20, 64
	p.start(bad)

	for range 5 {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		var out, said bytes.Buffer
		code, err := p.m.runtime.Exec(ctx, neighbour.ID, []string{"/toolbox", "inotify=1", "print=well"}, false,
			runtime.ExecIO{Stdout: &out, Stderr: &said})
		cancel()

		if err != nil || code != 0 || out.String() != "well\n" {
			t.Errorf("the neighbour: %d %v %s%s", code, err, out.String(), said.String())
		}
	}

	// A command may start if one of the container's processes has just ended. Otherwise it gets
	// an error.
	var err error
	// it may not be done with its lines yet
	for until := time.Now().Add(15 * time.Second); err == nil && time.Now().Before(until); {
		_, err = p.m.runtime.Exec(t.Context(), bad.ID, []string{"/toolbox", "print=in"}, false, runtime.ExecIO{})
	}

	if err != nil &&
		(!errors.Is(err, runtime.ErrCannotStart) ||
			!strings.Contains(err.Error(), "of 64 processes and threads (limits.pids)")) {
		t.Errorf("a command in a full container: %v", err)
	}

	if err := p.m.runtime.Signal(t.Context(), bad.ID, "SIGTERM"); err != nil {
		t.Error(err)
	}

	if err := p.m.runtime.Signal(t.Context(), bad.ID, "SIGKILL"); err != nil {
		t.Error(err)
	}

	if e := p.exit(bad.ID); e.Code != 137 {
		t.Errorf("it ended with %+v", e)
	}

	begin := time.Now()
	if err := p.m.runtime.Remove(t.Context(), bad.ID); err != nil || time.Since(begin) > 10*time.Second {
		t.Errorf("removed after %s: %v", time.Since(begin), err)
	}

	if _, err := p.m.runtime.Status(t.Context(), bad.ID); !errors.Is(err, runtime.ErrNotFound) {
		t.Errorf("it is still there: %v", err)
	}

	if st, err := p.m.runtime.Status(t.Context(), neighbour.ID); err != nil || st.State != runtime.Running {
		t.Errorf("the neighbour is %+v: %v", st, err)
	}
}

// A container cannot change kernel settings of its node. The test tries to write an
// invalid value, so that a failure does no harm.
func TestNodeSettingsAreReadOnly(t *testing.T) {
	p := newPod(t)

	files := []string{
		"/proc/sys/vm/swappiness", "/proc/sys/kernel/panic", "/proc/irq/default_smp_affinity", "/sys/kernel/mm/ksm/run",
	}
	var script, want []string
	for _, f := range files {
		script = append(script, "write="+f)
		want = append(want, "open "+f+": read-only file system\n")
	}

	if got := p.run(p.container("main", script...)); got != strings.Join(want, "") {
		t.Errorf("got %s", got)
	}
}
