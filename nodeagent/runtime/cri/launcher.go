//go:build linux

package cri

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/launch"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/command"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/starterror"
)

// The runtime does not start a container's program, or an exec command, directly. It starts a launcher, which connects
// to a Unix socket of the agent. The agent checks which process has connected, and sends it a launch.Order with the
// user, the ulimits and the standard streams. The launcher then starts the program.

// firstSocket is the socket for the first process of a container. It is gone before the program starts.
const firstSocket = "first"

// maxStrangers is how many other processes of a container may connect in place of a launcher, before we give up.
const maxStrangers = 100

// errNoProcess means that a container is not a process of the node's kernel.
var errNoProcess = errors.New("the containers of the runtime are not processes of this machine, as with Kata or " +
	"gVisor, so the node could not stop them: make runc its default; " + setupAdvice)

func newLauncherArgs(socket string, args []string) []string {
	return slices.Concat([]string{command.InitPath, "launch", path.Join(runtime.SocketsPath, socket)}, args)
}

func namespacePath(pid int, kind string) string { return fmt.Sprintf("/proc/%d/ns/%s", pid, kind) }

// socket waits for one launcher of a container.
type socket struct {
	listener *net.UnixListener
	path     string
}

// listen creates a socket that every user of a container can reach, and nobody else.
func (c Config) listen(id, name string) (*socket, error) {
	dir, err := os.Open(c.workPath(id, socketsDir))
	if err != nil {
		return nil, err
	}
	defer dir.Close()

	s := &socket{path: filepath.Join(dir.Name(), name)}
	short := fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), name) // an address has at most 107 bytes

	_ = os.Remove(s.path) // that of a killed agent

	if s.listener, err = net.ListenUnix("unixpacket", &net.UnixAddr{Name: short, Net: "unixpacket"}); err != nil {
		return nil, err
	}

	// The short path is valid only while dir is open, so close removes the socket by its real one.
	s.listener.SetUnlinkOnClose(false)

	if err := os.Chmod(s.path, 0o666); err != nil {
		s.close()
		return nil, err
	}

	return s, nil
}

func (s *socket) close() {
	_ = s.listener.Close()
	_ = os.Remove(s.path)
}

// launcher is clusterd-init in a container, which waits for a launch.Order before it becomes the program. Callers must
// call close.
type launcher struct {
	conn    *net.UnixConn
	process *detached.Process
}

func (l *launcher) close() {
	_ = l.conn.Close()
	l.process.Release()
}

// accept returns the first process that connects and passes the check, and closes the socket. It ends with the
// cause of ctx.
func (s *socket) accept(ctx context.Context, check func(pid int) error) (*launcher, error) {
	defer s.close()
	defer context.AfterFunc(ctx, func() { _ = s.listener.Close() })()

	var refusal error

	for range maxStrangers {
		conn, err := s.listener.AcceptUnix()
		if err != nil {
			// An earlier refusal, such as errNoProcess, explains more than the timeout that follows it.
			return nil, cmp.Or(refusal, context.Cause(ctx), err)
		}

		process, err := openPeer(conn, check)
		if err == nil {
			return &launcher{conn: conn, process: process}, nil
		}

		refusal = err
		_ = conn.Close()
	}

	return nil, refusal
}

// openPeer returns the process at the other end of a connection. The kernel translates its ID for the node.
func openPeer(conn *net.UnixConn, check func(pid int) error) (*detached.Process, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}

	var peer *unix.Ucred

	controlErr := raw.Control(func(fd uintptr) {
		peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err := cmp.Or(controlErr, err); err != nil {
		return nil, err
	}

	// The kernel reports 0 for a process that is not visible in the agent's PID namespace.
	if peer.Pid == 0 {
		return nil, errNoProcess
	}

	process, err := detached.Open(int(peer.Pid))
	if err != nil {
		return nil, err
	}

	err = check(process.PID)
	if process.HasExited() { // the check may have seen another process
		err = detached.ErrExited
	}

	if err != nil {
		process.Release()
		return nil, err
	}

	return process, nil
}

// checkFirst returns an error unless a process is PID 1 of a container.
func checkFirst(pid int) error {
	process, err := procfs.NewProc(pid)
	if err != nil {
		return err
	}

	status, err := process.NewStatus()
	if err != nil {
		return err
	}

	// NSpids has the ID of the process in each nested PID namespace, the innermost last.
	if ids := status.NSpids; len(ids) < 2 || ids[len(ids)-1] != 1 {
		return errNoProcess
	}

	return nil
}

// checkCommand returns an error unless pid is an exec command that the runtime has started in a container. first is the
// container's PID 1, as the node sees it. Such a command has its parent outside the container. Processes that the
// container starts itself have their parent inside, even after they were orphaned.
func checkCommand(pid, first int) error {
	process, err := procfs.NewProc(pid)
	if err != nil {
		return err
	}

	stat, err := process.Stat()
	if err != nil {
		return err
	}

	container := namespacePath(first, "pid")
	isInside, ownErr := isSameFile(namespacePath(pid, "pid"), container)
	hasParentInside, parentErr := isSameFile(namespacePath(stat.PPID, "pid"), container)

	if errors.Is(parentErr, os.ErrNotExist) && hasNewParent(process, stat.PPID) {
		return checkCommand(pid, first) // runc has just left it to its monitor
	}

	if pid == first || !isInside || hasParentInside || cmp.Or(ownErr, parentErr) != nil {
		return errors.New("another process of the container has connected in place of the command")
	}

	return nil
}

func hasNewParent(process procfs.Proc, old int) bool {
	stat, err := process.Stat()
	return err == nil && stat.PPID != old
}

func isSameFile(a, b string) (bool, error) {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)

	return os.SameFile(first, second), cmp.Or(firstErr, secondErr)
}

// raiseUlimits raises the hard limits of a launcher, which it cannot do itself. Errors are ignored, because the
// launcher sets the exact limits afterwards, and reports those that the kernel refuses.
func raiseUlimits(pid int, limits []launch.Ulimit) {
	for _, limit := range limits {
		var current unix.Rlimit
		if unix.Prlimit(pid, limit.Resource, nil, &current) == nil && current.Max < limit.Hard {
			_ = unix.Prlimit(pid, limit.Resource, &unix.Rlimit{Cur: current.Cur, Max: limit.Hard}, nil)
		}
	}
}

// explainFailure returns a runtime.ErrCannotStart.
func explainFailure(failure *launch.Failure) error {
	if failure.Ulimit != nil {
		return starterror.NewUlimitError(*failure.Ulimit, failure.Message)
	}

	return fmt.Errorf("%w: %s", runtime.ErrCannotStart, failure.Message)
}
