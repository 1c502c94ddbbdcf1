//go:build linux

package containerd_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/logfile"
)

// processes returns the number of processes of a container, including zombies. first is
// its first process, whose PID namespace identifies the others.
func processes(t *testing.T, first int) (n int) {
	t.Helper()

	own, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", first))
	if err != nil {
		t.Fatal(err)
	}

	links, _ := filepath.Glob("/proc/[0-9]*/ns/pid")
	for _, l := range links {
		if to, err := os.Readlink(l); err == nil && to == own {
			n++
		}
	}

	return n
}

// All processes of a command end with it and are reaped, although the container's PID 1
// does not wait for them.
func TestExecLeavesNoProcesses(t *testing.T) {
	p := newPod(t)
	for name, user := range map[string]string{"root": "", "user": "10001:10001"} {
		c := p.container(name, "forever")
		c.PIDLimit = 60

		c.Security.User = user
		first := p.start(c).PID
		command := []string{"/toolbox", "zombies=2", "orphans=1", "fork=1", "exit=3"}
		if code, err := p.m.runtime.Exec(t.Context(), c.ID, command, false, runtime.ExecIO{}); err != nil || code != 3 {
			t.Errorf("%s: %d %v", name, code, err)
		}

		if n := processes(t, first); n != 1 {
			t.Errorf("%s: %d processes", name, n)
		}

		// Short ones are over while the command is being started.
		for _, timeout := range []time.Duration{30 * time.Millisecond, 90 * time.Millisecond, time.Second} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			_, err := p.m.runtime.Exec(
				ctx, c.ID, []string{"/toolbox", "ignore-term", "orphans=1", "forever"}, false, runtime.ExecIO{},
			)
			cancel()

			if n := processes(t, first); !errors.Is(err, context.DeadlineExceeded) || n != 1 {
				t.Errorf("%s, after %s: %d processes, %v", name, timeout, n, err)
			}
		}
	}
}

// endOthers kills the waiting processes of a container except the first one.
func endOthers(t *testing.T, first int) {
	t.Helper()

	own, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", first))
	links, _ := filepath.Glob("/proc/[0-9]*/ns/pid")
	for _, l := range links {
		var pid int
		fmt.Sscanf(l, "/proc/%d/", &pid)

		cmd, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		to, err := os.Readlink(l)
		if err == nil && to == own && pid != first && string(cmd) == "/toolbox\x00forever\x00" {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func awaitProcesses(t *testing.T, first, want int) {
	t.Helper()

	for until := time.Now().Add(10 * time.Second); processes(t, first) != want; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(until) {
			t.Fatalf("%d processes, want %d", processes(t, first), want)
		}
	}
}

// A user's command may leave background processes. The command does not wait for them,
// and they are reaped when they end.
func TestExecKeepsBackground(t *testing.T) {
	p := newPod(t)
	c := p.container("main", "forever")
	first := p.start(c).PID

	var out bytes.Buffer
	code, err := p.m.runtime.Exec(t.Context(), c.ID, []string{
		"/toolbox", "zombies=3", "fork=1", "orphans=1", "print=left", "exit=4",
	}, false,
		runtime.ExecIO{KeepBackground: true, Stdout: &out})
	if err != nil || code != 4 || out.String() != "left\n" {
		t.Errorf("code %d, %v, printed %q", code, err, &out)
	}

	awaitProcesses(t, first, 4) // PID 1, the two, and who waits for them
	endOthers(t, first)
	awaitProcesses(t, first, 1)
}

// As PID 1, clusterd-init reaps orphans, passes signals on, and exits with the program's
// exit code.
func TestInitProcess(t *testing.T) {
	p := newPod(t)
	c := p.container("main", "on-term=7", "orphans=3", "print=ready", "forever")
	c.Init = true
	first := p.start(c).PID
	p.waitFor(c, "ready")
	endOthers(t, first)
	awaitProcesses(t, first, 2)

	if err := p.m.runtime.Signal(t.Context(), c.ID, "SIGTERM"); err != nil {
		t.Fatal(err)
	}

	if e := p.exit(c.ID); e.Code != 7 {
		t.Errorf("exit %+v", e)
	}
}

// waitFor waits until a container has printed a line.
func (p *pod) waitFor(c runtime.Container, line string) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), 20*time.Second)
	defer cancel()

	for l := range logfile.Read(ctx, c.LogPath, logfile.Query{Follow: true}) {
		if l.Text == line {
			return
		}
	}

	p.t.Fatalf("%s has not printed %q", c.ID, line)
}
