//go:build linux

package runtimetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// The containers of these tests run /toolbox (see toolbox/main.go). Each argument, such as "fork=1", is one step of it.

// execLeavesNoProcesses requires that all processes of a command end with it and are reaped, although the
// container's PID 1 does not wait for them.
func (s *suite) execLeavesNoProcesses() {
	for name, user := range map[string]string{"root": "", "user": "10001:10001"} {
		c := s.container("forever")
		c.PIDLimit = 60

		c.Security.User = user
		first := s.start(s.create(c)).PID
		command := []string{"/toolbox", "zombies=2", "orphans=1", "fork=1", "exit=3"}
		if code, err := s.Runtime.Exec(s.Context(), c.ID, command, false, runtime.ExecIO{}); err != nil || code != 3 {
			s.Errorf("%s: got code %d (%v), want 3", name, code, err)
		}

		if n := len(s.listProcesses(first)); n != 1 {
			s.Errorf("%s: got %d processes, want 1", name, n)
		}

		// The short timeouts expire while the command is being started.
		for _, timeout := range []time.Duration{30 * time.Millisecond, 90 * time.Millisecond, time.Second} {
			ctx, cancel := context.WithTimeout(s.Context(), timeout)
			_, err := s.Runtime.Exec(
				ctx, c.ID, []string{"/toolbox", "ignore-term", "orphans=1", "forever"}, false, runtime.ExecIO{},
			)
			cancel()

			if n := len(s.listProcesses(first)); !errors.Is(err, context.DeadlineExceeded) || n != 1 {
				s.Errorf("%s, after %s: got %d processes and %v, want 1 and a timeout", name, timeout, n, err)
			}
		}
	}
}

// execKeepsBackground requires that a user's command may leave background processes. The command does not wait
// for them, and they are reaped when they end.
func (s *suite) execKeepsBackground() {
	c := s.container("forever")
	first := s.start(s.create(c)).PID

	var out bytes.Buffer

	command := []string{"/toolbox", "zombies=3", "fork=1", "orphans=1", "print=left", "exit=4"}

	code, err := s.Runtime.Exec(s.Context(), c.ID, command, false, runtime.ExecIO{KeepBackground: true, Stdout: &out})
	if err != nil || code != 4 || out.String() != "left\n" {
		s.Errorf("got code %d (%v) and %q, want 4 and the line", code, err, &out)
	}

	testkit.Eventually(s.T, "two background processes are left, and the process that reaps them", func() bool {
		return len(s.listIdleProcesses(first)) == 2 && len(s.listProcesses(first)) == 4
	})
	s.killUntilLeft(first, 1)
}

// initProcess requires that the init process reaps orphans, passes signals on, and exits with the program's
// exit code.
func (s *suite) initProcess() {
	c := s.container("on-term=7", "orphans=3", "print=ready", "forever")
	c.Init = true
	first := s.start(s.create(c)).PID
	s.printed(c, "ready")

	// The init process and the program remain.
	s.killUntilLeft(first, 2)
	s.signal(c.ID, "SIGTERM")

	if e := s.exit(c.ID); e.Code != 7 {
		s.Errorf("got the exit %+v, want code 7", e)
	}
}

// ulimits checks the limits of a container's first process. A limit that the kernel
// refuses is named: nobody may open more files than fs.nr_open.
func (s *suite) ulimits() {
	c := s.container("print=ready", "forever")
	c.Ulimits = []runtime.Ulimit{
		{Name: "RLIMIT_MSGQUEUE", Soft: 1000, Hard: 2000},
		{Name: "RLIMIT_NOFILE", Soft: 2000, Hard: 2000},
	}
	st := s.start(s.create(c))
	s.printed(c, "ready")

	limits, err := os.ReadFile(fmt.Sprintf("/proc/%d/limits", st.PID))
	if err != nil {
		s.Fatal(err)
	}

	for name, want := range map[string]string{"Max msgqueue size": "1000 2000", "Max open files": "2000 2000"} {
		_, rest, _ := strings.Cut(string(limits), name)
		if got := strings.Join(strings.Fields(rest)[:2], " "); got != want {
			s.Errorf("%s is %s, want %s", name, got, want)
		}
	}

	c = s.container("forever")
	c.Ulimits = []runtime.Ulimit{{Name: "RLIMIT_NOFILE", Soft: 1 << 40, Hard: 1 << 40}}

	err = s.tryStart(c)
	refused, ok := errors.AsType[*runtime.SettingError](err)
	if !ok || refused.Field != "ulimits.nofile" || !errors.Is(err, runtime.ErrCannotStart) {
		s.Errorf("more files than fs.nr_open: got %v, want a SettingError for ulimits.nofile", err)
	}
}

// nodeSettings requires that a container can neither change kernel settings of its node, nor read the files that
// describe its other processes. It tries to write an invalid value, so that a failure does no harm.
func (s *suite) nodeSettings() {
	files := []string{
		"/proc/sys/vm/swappiness", "/proc/sys/kernel/panic", "/proc/irq/default_smp_affinity", "/sys/kernel/mm/ksm/run",
	}
	var script, want []string
	for _, f := range files {
		script = append(script, "write="+f)
		want = append(want, "open "+f+": read-only file system\n")
	}

	script = append(script, "file=/proc/timer_list") // a masked file is empty

	if got := s.stdout(s.container(script...)); got != strings.Join(want, "") {
		s.Errorf("got %s, want %q", got, want)
	}
}

// listProcesses returns the processes of a container, including zombies. first is its first process.
func (s *suite) listProcesses(first int) procfs.Procs { return s.listInNamespace("pid", first) }

// listInNamespace returns the processes that share a namespace of a kind, such as ipc, with a process.
func (s *suite) listInNamespace(kind string, pid int) procfs.Procs {
	s.Helper()

	own, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/%s", pid, kind))
	if err != nil {
		s.Fatal(err)
	}

	all, err := procfs.AllProcs()
	if err != nil {
		s.Fatal(err)
	}

	return slices.DeleteFunc(all, func(process procfs.Proc) bool {
		namespace, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/%s", process.PID, kind))
		return namespace != own
	})
}

// listIdleProcesses returns the processes of a container that only wait, except the first one.
func (s *suite) listIdleProcesses(first int) procfs.Procs {
	return slices.DeleteFunc(s.listProcesses(first), func(process procfs.Proc) bool {
		args, _ := process.CmdLine()
		return process.PID == first || !slices.Equal(args, []string{"/toolbox", "forever"})
	})
}

// killUntilLeft kills idle processes until the container has a number of processes. One attempt is not enough,
// because a process that has just started has no command line yet.
func (s *suite) killUntilLeft(first, want int) {
	s.Helper()

	testkit.EventuallyNoError(s.T, "the killed processes are reaped", func() error {
		for _, process := range s.listIdleProcesses(first) {
			s.kill(process.PID)
		}

		if got := len(s.listProcesses(first)); got != want {
			return fmt.Errorf("got %d processes, want %d", got, want)
		}

		return nil
	})
}

func (s *suite) kill(pid int) {
	s.Helper()

	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
		s.Fatal(err)
	}
}

// workingDir requires that the program and commands start in the declared directory. The image does not have it, and
// the container could not create it.
func (s *suite) workingDir() {
	const (
		dir  = "/srv/new app"
		step = "link=/proc/self/cwd"
	)

	c := s.container(step, "forever")
	c.Dir = dir
	c.Security.User = "1000"
	c.Security.ReadOnlyRoot = true
	s.start(s.create(c))
	s.printed(c, dir)

	var out strings.Builder

	_, err := s.Runtime.Exec(s.Context(), c.ID, []string{"/toolbox", step}, false, runtime.ExecIO{Stdout: &out})
	if err != nil || out.String() != dir+"\n" {
		s.Errorf("a command runs in %q (%v), want %q", out.String(), err, dir)
	}
}

func (s *suite) workingDirIsAFile() {
	c := s.container("forever")
	c.Dir = "/toolbox"

	_, err := s.Runtime.Start(s.Context(), s.create(c))
	s.wantError("start", err, runtime.ErrCannotStart)
}
