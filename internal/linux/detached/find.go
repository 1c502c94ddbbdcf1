//go:build linux

package detached

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// ErrExited means that the process no longer runs.
var ErrExited = errors.New("the process has exited")

// backlog is the length of a socket's queue of connections. The kernel lowers it to net.core.somaxconn.
const backlog = 1 << 16

// Listen creates a Unix socket for a process to inherit, and replaces the one that a dead process has left.
// Only this user may connect. Connections wait until the process accepts them.
func Listen(path string) (*os.File, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}

	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}

	if err := listenPrivately(fd, path); err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}

	return os.NewFile(uintptr(fd), path), nil
}

func listenPrivately(fd int, path string) error {
	// Bind gives the file the mode of the socket, so nobody else can connect at any time.
	if err := unix.Fchmod(fd, 0o600); err != nil {
		return err
	}

	if err := unix.Bind(fd, &unix.SockaddrUnix{Name: path}); err != nil {
		return err
	}

	return unix.Listen(fd, backlog)
}

// Identity identifies a process until the next boot. It has the start time, because the kernel reuses process IDs.
// It is also the content of a PID file.
type Identity struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // in clock ticks since the machine's boot
}

// WritePIDFile records the process for FindByPIDFile, or returns ErrExited. The file is valid until the next
// boot, so it belongs below /run.
func (p *Process) WritePIDFile(path string) error {
	id, err := p.Identify()
	if err != nil {
		return err
	}

	data, err := json.Marshal(id)
	if err != nil {
		return err
	}

	return atomicfile.WriteVolatile(path, data)
}

// FindByPIDFile returns the process that WritePIDFile has recorded, or ErrExited.
func FindByPIDFile(path string) (*Process, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read a PID file: %w", err)
	}

	var recorded Identity
	if err := json.Unmarshal(data, &recorded); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}

	return Find(recorded)
}

// Find returns the process with an identity, or ErrExited.
func Find(recorded Identity) (*Process, error) {
	process, err := Open(recorded.PID)
	if err != nil {
		return nil, err
	}

	if current, err := process.Identify(); err != nil || current != recorded {
		process.Release()
		return nil, cmp.Or(err, ErrExited)
	}

	return process, nil
}

// Identify returns the identity of the process that has an ID now. It returns ErrExited if none runs.
func Identify(pid int) (Identity, error) {
	process, err := Open(pid)
	if err != nil {
		return Identity{}, err
	}
	defer process.Release()

	return process.Identify()
}

// Open returns the process that has an ID now, or ErrExited.
func Open(pid int) (*Process, error) {
	pidfd, err := unix.PidfdOpen(pid, 0)

	// If a thread has the ID by now, the error is EINVAL or ENOENT, depending on the kernel. An ID of 0 or less gives
	// EINVAL too, but is the caller's mistake and must not pass for an exit.
	isThread := pid > 0 && (errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT))
	if isThread || errors.Is(err, unix.ESRCH) {
		return nil, ErrExited
	}

	if err != nil {
		return nil, fmt.Errorf("open process %d: %w", pid, err)
	}

	return &Process{PID: pid, pidfd: pidfd}, nil
}

// Identify returns the identity of the process, or ErrExited.
func (p *Process) Identify() (Identity, error) {
	stat, err := readStat(p.PID)

	// If the process still runs after the read, the ID was still its own.
	if p.HasExited() {
		return Identity{}, ErrExited
	}

	if err != nil {
		return Identity{}, fmt.Errorf("read the start time of process %d: %w", p.PID, err)
	}

	return Identity{PID: p.PID, Start: stat.Starttime}, nil
}

func readStat(pid int) (procfs.ProcStat, error) {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return procfs.ProcStat{}, err
	}

	return proc.Stat()
}
