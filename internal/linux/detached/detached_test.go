//go:build linux

package detached

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// childName makes this program a child. It runs until a signal.
const childName = "detached-child"

func TestMain(m *testing.M) {
	if os.Args[0] == childName {
		time.Sleep(testkit.Timeout)
		return
	}

	testkit.Main(m)
}

func check(t *testing.T, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

func startChild(t *testing.T, program string, stdin uintptr) *Process {
	t.Helper()

	child, err := Start(Command{Path: program, Args: []string{childName}, Files: []uintptr{stdin, Null, Null}})
	check(t, err)

	t.Cleanup(func() {
		child.Kill()
		child.Release()
	})

	return child
}

func waitForExit(t *testing.T, process *Process) {
	t.Helper()

	if !process.WaitForExit(testkit.Timeout) {
		t.Fatalf("process %d still runs, want it to exit", process.PID)
	}
}

// A child that held a port or a lock of its parent would keep the next parent from starting.
func TestChildInheritsOnlyNamedFiles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")

	lock, err := unix.Open(path, unix.O_CREAT|unix.O_RDWR, 0o600) // like an inherited file, without O_CLOEXEC
	check(t, err)
	check(t, unix.Flock(lock, unix.LOCK_EX))

	child := startChild(t, ThisProgram, Null)
	check(t, unix.Close(lock))

	next, err := os.Open(path)
	check(t, err)

	defer next.Close()

	testkit.EventuallyNoError(t, "the lock is free", func() error {
		return unix.Flock(int(next.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	})

	if child.HasExited() {
		t.Error("the lock became free because the child has exited, want it free while the child runs")
	}
}

func TestChildIsDetached(t *testing.T) {
	child := startChild(t, ThisProgram, Null)

	if session, err := unix.Getsid(child.PID); session != child.PID {
		t.Errorf("session = %d (%v), want the child's own, %d", session, err, child.PID)
	}

	want := map[string]string{"cwd": "/", "fd/0": os.DevNull, "fd/1": os.DevNull, "fd/2": os.DevNull}
	got := map[string]string{}

	for name := range want {
		got[name], _ = os.Readlink(fmt.Sprintf("/proc/%d/%s", child.PID, name))
	}

	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("files of the child (-want +got):\n%s", diff)
	}
}

func TestStoppedChildLeavesNoZombie(t *testing.T) {
	for name, stop := range map[string]func(*Process){"Terminate": (*Process).Terminate, "Kill": (*Process).Kill} {
		t.Run(name, func(t *testing.T) {
			child := startChild(t, ThisProgram, Null)
			stop(child)
			waitForExit(t, child)

			testkit.Eventually(t, "the child is reaped", func() bool {
				_, err := procfs.NewProc(child.PID)
				return errors.Is(err, fs.ErrNotExist)
			})
		})
	}
}

func TestListen(t *testing.T) {
	t.Chdir(t.TempDir()) // its path may be too long for a socket

	const path = "control.sock"
	check(t, os.WriteFile(path, nil, 0o666)) // left by a dead process

	socket, err := Listen(path)
	check(t, err)

	info, err := os.Stat(path)
	check(t, err)

	if got := info.Mode().Perm(); got != 0o600 {
		t.Errorf("mode of the socket = %o, want 600", got)
	}

	child := startChild(t, ThisProgram, socket.Fd())
	check(t, socket.Close())

	conn, err := net.Dial("unix", path)
	check(t, err)
	check(t, conn.Close())

	child.Kill()
	waitForExit(t, child)

	testkit.Eventually(t, "the socket refuses connections", func() bool {
		conn, err := net.Dial("unix", path)
		if err == nil {
			conn.Close()
		}

		return err != nil
	})
}

func TestFindByPIDFile(t *testing.T) {
	dir := t.TempDir()
	pidFile := filepath.Join(dir, "child.pid")

	// The name of a program is a field of /proc/PID/stat, and may look like several.
	program := filepath.Join(dir, "a) b (c")
	check(t, os.Symlink(ThisProgram, program))

	child := startChild(t, program, Null)
	check(t, child.WritePIDFile(pidFile))

	found, err := FindByPIDFile(pidFile)
	check(t, err)

	defer found.Release()

	if found.PID != child.PID {
		t.Errorf("found process %d, want %d", found.PID, child.PID)
	}

	found.Kill()
	waitForExit(t, child)

	if _, err := FindByPIDFile(pidFile); !errors.Is(err, ErrExited) {
		t.Errorf("FindByPIDFile after the exit: got %v, want %v", err, ErrExited)
	}

	if err := child.WritePIDFile(pidFile); !errors.Is(err, ErrExited) {
		t.Errorf("WritePIDFile after the exit: got %v, want %v", err, ErrExited)
	}
}

func TestFindByPIDFileRejectsOtherProcesses(t *testing.T) {
	for name, content := range map[string]string{
		"reused ID":    fmt.Sprintf(`{"pid": %d, "start": 1}`, os.Getpid()),
		"damaged file": "nothing",
	} {
		t.Run(name, func(t *testing.T) {
			pidFile := filepath.Join(t.TempDir(), "child.pid")
			check(t, os.WriteFile(pidFile, []byte(content), 0o600))

			if found, err := FindByPIDFile(pidFile); err == nil {
				t.Errorf("found process %d, want an error", found.PID)
			}
		})
	}
}

// Threads get their IDs from the same range as processes.
func TestProcessWhoseIDAThreadHasTakenHasExited(t *testing.T) {
	threads, err := procfs.AllThreads(os.Getpid())
	check(t, err)

	i := slices.IndexFunc(threads, func(thread procfs.Proc) bool { return thread.PID != os.Getpid() })
	if _, err := Open(threads[i].PID); !errors.Is(err, ErrExited) {
		t.Errorf("got %v, want %v", err, ErrExited)
	}
}

// The next parent of a detached process may never reap it, for example in a container without init.
func TestZombieHasExited(t *testing.T) {
	cmd := &exec.Cmd{Path: ThisProgram, Args: []string{childName}}
	check(t, cmd.Start())

	defer func() { _ = cmd.Wait() }()

	child, err := Open(cmd.Process.Pid)
	check(t, err)

	defer child.Release()

	pidFile := filepath.Join(t.TempDir(), "child.pid")
	check(t, child.WritePIDFile(pidFile))

	child.Kill()
	waitForExit(t, child)

	if _, err := FindByPIDFile(pidFile); !errors.Is(err, ErrExited) {
		t.Errorf("FindByPIDFile of a zombie: got %v, want %v", err, ErrExited)
	}
}
