//go:build linux

// Package detached starts processes that outlive the program that started them, and finds them again.
//
// Invariants:
//   - A process has its own session, so signals to its parent's terminal or process group do not reach it.
//   - A process inherits only the files that its Command names. Otherwise it would hold its parent's ports and locks.
//   - A Process never refers to another process, even after the kernel has reused its ID.
package detached

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// ThisProgram is the path of the running program, also after an upgrade has replaced its file.
const ThisProgram = "/proc/self/exe"

// Null stands for /dev/null in Command.Files.
const Null = ^uintptr(0)

// Command describes a process to start.
type Command struct {
	// Path is the absolute path of the program.
	Path string
	// Args is the command line. It begins with the name of the program.
	Args []string
	// Env is the whole environment.
	Env []string
	// Dir is the working directory. The default is "/", which keeps no other file system busy.
	Dir string
	// Files has the descriptors that the process inherits. The index is the number that they get, so the
	// first three are standard input, output and error.
	Files []uintptr
}

// Process is a handle of a process. Callers must call Release.
type Process struct {
	PID int

	pidfd int
}

// Start starts a process in the namespaces of the calling thread.
func Start(cmd Command) (*Process, error) {
	if err := closeFilesOnExec(); err != nil {
		return nil, fmt.Errorf("list the open files: %w", err)
	}

	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer null.Close()

	files := slices.Clone(cmd.Files)
	for i, fd := range files {
		if fd == Null {
			files[i] = null.Fd()
		}
	}

	process := &Process{}

	process.PID, err = syscall.ForkExec(cmd.Path, cmd.Args, &syscall.ProcAttr{
		Dir:   cmp.Or(cmd.Dir, "/"),
		Env:   cmd.Env,
		Files: files,
		Sys:   &syscall.SysProcAttr{Setsid: true, PidFD: &process.pidfd},
	})
	if err != nil {
		return nil, fmt.Errorf("run %s: %w", cmd.Path, err)
	}

	go reap(process.PID)

	return process, nil
}

// closeFilesOnExec marks all files but the standard streams close-on-exec, so that children do not get those that this
// program has inherited. Go marks only the files that it opens itself.
func closeFilesOnExec() error {
	files, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return err
	}

	for _, file := range files {
		if fd, _ := strconv.Atoi(file.Name()); fd > syscall.Stderr {
			syscall.CloseOnExec(fd)
		}
	}

	return nil
}

// reap waits for a child, which would otherwise stay a zombie for as long as this program runs.
func reap(pid int) {
	for {
		if _, err := unix.Wait4(pid, nil, 0, nil); !errors.Is(err, unix.EINTR) {
			return
		}
	}
}

// Signal sends a signal, unless the process has exited. It does not wait.
func (p *Process) Signal(signal syscall.Signal) { _ = unix.PidfdSendSignal(p.pidfd, signal, nil, 0) }

// FD returns the pidfd of the process, for Command.Files. It is valid until Release.
func (p *Process) FD() uintptr { return uintptr(p.pidfd) }

// Terminate sends SIGTERM, unless the process has exited. It does not wait.
func (p *Process) Terminate() { p.Signal(unix.SIGTERM) }

// Kill sends SIGKILL, unless the process has exited. It does not wait.
func (p *Process) Kill() { p.Signal(unix.SIGKILL) }

// HasExited reports whether all threads of the process have ended.
func (p *Process) HasExited() bool { return p.WaitForExit(0) }

// WaitForExit reports whether the process has exited before the timeout.
func (p *Process) WaitForExit(timeout time.Duration) bool {
	deadline := time.Now().Add(timeout)
	exit := []unix.PollFd{{Fd: int32(p.pidfd), Events: unix.POLLIN}}

	for {
		left := max(0, time.Until(deadline))

		ready, err := unix.Poll(exit, int(left.Milliseconds()))
		if !errors.Is(err, unix.EINTR) {
			return ready > 0
		}
	}
}

// CopyFile returns a copy of a descriptor of the process. That works even if the process hangs.
func (p *Process) CopyFile(fd int) (int, error) {
	duplicate, err := unix.PidfdGetfd(p.pidfd, fd, 0)
	if err != nil {
		return 0, fmt.Errorf("copy file %d of process %d: %w", fd, p.PID, err)
	}

	return duplicate, nil
}

// Release closes the handle. The process keeps running.
func (p *Process) Release() {
	_ = unix.Close(p.pidfd)
	p.pidfd = -1
}
