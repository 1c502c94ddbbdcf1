//go:build linux

package main

import (
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/launch"
)

// With a CRI runtime, this program starts in a container as the launcher of the real command. The node agent sends it
// an order: a message with the user, capabilities, ulimits and standard streams that the command must get.

// pause holds the namespaces of a sandbox until the runtime stops it.
func pause() {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM, syscall.SIGINT)
	<-stop
}

// runLauncher waits for its order at a socket of the node, and then becomes the command. Without an order the
// command never starts. It has only the privileges that the runtime has given it, so a container gains nothing by
// running it.
func runLauncher(socket string, args []string) {
	runtime.LockOSThread() // capabilities belong to a thread

	conn, err := dial(socket)
	if err != nil {
		fail(exitCannotStart, "connect to "+socket+": "+err.Error())
	}

	failure := execute(conn, args)
	if err := launch.Send(conn, launch.Answer{Failure: &failure}); err != nil {
		fail(exitCannotStart, failure.Message)
	}

	os.Exit(exitCannotStart)
}

func dial(socket string) (*os.File, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}

	return os.NewFile(uintptr(fd), socket), unix.Connect(fd, &unix.SockaddrUnix{Name: socket})
}

// execute returns only if the command cannot start.
func execute(conn *os.File, args []string) launch.Failure {
	var order launch.Order

	streams, err := launch.Receive(conn, &order)
	if err != nil {
		return launch.Failure{Message: "receive the order: " + err.Error()}
	}

	if err := dropPrivileges(order); err != nil {
		return launch.Failure{Message: "set the user and the capabilities: " + err.Error()}
	}

	if len(args) == 0 {
		return launch.Failure{Message: "neither the image nor the container has a command", IsMissing: true}
	}

	path, err := exec.LookPath(args[0])
	if err != nil {
		return launch.Failure{Message: err.Error(), IsMissing: true}
	}

	if err := connectStreams(conn, streams, order.Terminal); err != nil {
		return launch.Failure{Message: "connect the streams: " + err.Error()}
	}

	// An exec into a running container has a wrapper: an init process that runs the command.
	if order.Wrapper != nil {
		path = order.Wrapper[0]
		args = append(order.Wrapper, args...)
	}

	env := os.Environ()

	// The limits come last, because they apply to this program, too. Unlike unix.Prlimit, this call keeps Go from
	// restoring its first limit of files in Exec.
	for _, limit := range order.Ulimits {
		if err := syscall.Setrlimit(limit.Resource, &syscall.Rlimit{Cur: limit.Soft, Max: limit.Hard}); err != nil {
			return launch.Failure{Message: err.Error(), Ulimit: &limit.Resource}
		}
	}

	err = syscall.Exec(path, args, env)

	return launch.Failure{Message: "exec: " + strconv.Quote(args[0]) + ": " + err.Error()}
}

// dropPrivileges leaves only the ambient capabilities of the order. CRI-O makes all of them ambient in a privileged
// container, so its programs would have them with any user.
func dropPrivileges(order launch.Order) error {
	if order.Switch != nil {
		return switchUser(order.UID, order.GID, *order.Switch)
	}

	return unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0)
}

// switchUser gives up root, and all capabilities that the user must not have.
func switchUser(uid, gid uint32, to launch.Switch) error {
	for n := range uintptr(64) {
		if to.Bounding&(1<<n) != 0 {
			continue
		}

		if err := unix.Prctl(unix.PR_CAPBSET_DROP, n, 0, 0, 0); err != nil && !errors.Is(err, unix.EINVAL) {
			return err // EINVAL means that the kernel has no such capability
		}
	}

	var sets [2]unix.CapUserData // 32 capabilities each
	for i := range sets {
		half := uint32(to.Ambient >> (32 * i))
		sets[i] = unix.CapUserData{Effective: half, Permitted: half, Inheritable: half}
	}

	// The order matters: groups can only be set before Setuid, which clears the capabilities without KEEPCAPS. An
	// ambient capability must be permitted and inheritable first, see capabilities(7).
	err := errors.Join(
		unix.Prctl(unix.PR_SET_KEEPCAPS, 1, 0, 0, 0),
		syscall.Setgroups(to.Groups),
		syscall.Setgid(int(gid)),
		syscall.Setuid(int(uid)),
		unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]),
	)

	for n := range uintptr(64) {
		if to.Ambient&(1<<n) != 0 {
			err = errors.Join(err, unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, n, 0, 0))
		}
	}

	return err
}

// connectStreams replaces the standard streams with those of the order, or with a new terminal.
func connectStreams(conn *os.File, streams []int, hasTerminal bool) error {
	if hasTerminal {
		terminal, err := openTerminal(conn)
		if err != nil {
			return err
		}

		streams = []int{terminal, terminal, terminal}
	}

	// An order has its streams in this sequence. Those that it omits stay as the runtime has set them.
	standard := []int{syscall.Stdout, syscall.Stderr, syscall.Stdin}
	for i := range min(len(streams), len(standard)) {
		if err := unix.Dup3(streams[i], standard[i], 0); err != nil {
			return err
		}
	}

	return nil
}

// openTerminal returns the new controlling terminal of this process, and sends its master to the node.
func openTerminal(conn *os.File) (int, error) {
	const flags = unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC

	master, err := unix.Open("/dev/pts/ptmx", flags, 0)
	if err != nil {
		return 0, err
	}

	if err := unix.IoctlSetPointerInt(master, unix.TIOCSPTLCK, 0); err != nil {
		return 0, err
	}

	terminal, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, flags)
	if errno != 0 {
		return 0, errno
	}

	_, _ = unix.Setsid() // fails if the runtime has done it

	if err := unix.IoctlSetInt(int(terminal), unix.TIOCSCTTY, 0); err != nil {
		return 0, err
	}

	if _, isSet := os.LookupEnv("TERM"); !isSet {
		_ = os.Setenv("TERM", "xterm") // name and value are valid
	}

	return int(terminal), launch.Send(conn, launch.Answer{}, master)
}
