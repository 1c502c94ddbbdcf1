//go:build linux

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// lockFile is the path of the file that the supervisor of a node locks while it runs. It has the
// supervisor's process ID. The kernel releases the lock when the process ends.
type lockFile string

// leftLine is the second line of the lock file once the cluster has confirmed that the node has left.
const leftLine = "left"

var errLocked = errors.New("another nodeagent is running")

func lockFileIn(runDir string) lockFile { return lockFile(filepath.Join(runDir, "nodeagent.pid")) }

// acquire makes sure that this is the only supervisor of the node. Closing the file releases the lock.
func (l lockFile) acquire() (*os.File, error) {
	file, err := os.OpenFile(string(l), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock the run directory: %w", err)
	}

	if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		file.Close()

		return nil, fmt.Errorf("%w with --run-dir %s: stop it, or use another directory",
			errLocked, filepath.Dir(string(l)))
	}

	if err := l.write(strconv.Itoa(os.Getpid())); err != nil {
		file.Close()
		return nil, fmt.Errorf("write the process ID: %w", err)
	}

	return file, nil
}

// write overwrites the file. Replacing it would lose the lock.
func (l lockFile) write(lines ...string) error {
	return os.WriteFile(string(l), []byte(strings.Join(lines, "\n")+"\n"), 0o600)
}

func (l lockFile) recordLeft() error { return l.write(strconv.Itoa(os.Getpid()), leftLine) }

func (l lockFile) hasLeft() bool {
	text, err := os.ReadFile(string(l))
	return err == nil && slices.Contains(strings.Fields(string(text)), leftLine)
}

// findHolder returns the process ID of the supervisor that holds the lock.
func (l lockFile) findHolder() (pid int, err error) {
	file, err := os.Open(string(l))
	if err != nil {
		return 0, err
	}
	defer file.Close()

	err = syscall.Flock(int(file.Fd()), syscall.LOCK_SH|syscall.LOCK_NB)
	if err == nil {
		return 0, fmt.Errorf("%s is not locked", l)
	}

	if !errors.Is(err, syscall.EWOULDBLOCK) {
		return 0, err
	}

	// Callers signal the process. With 1 or less, that would hit init or whole groups of processes.
	if _, err := fmt.Fscan(file, &pid); err != nil || pid <= 1 {
		return 0, fmt.Errorf("%s has no process ID", l)
	}

	return pid, nil
}

func (l lockFile) signalHolder(signal syscall.Signal) error {
	pid, err := l.findHolder()
	if err != nil {
		return err
	}

	return syscall.Kill(pid, signal)
}

// waitForRelease waits until no supervisor holds the lock.
func (l lockFile) waitForRelease(ctx context.Context) error {
	file, err := os.Open(string(l))
	if err != nil {
		return err
	}
	defer file.Close()

	for {
		err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return err
		}

		if err := wait.Sleep(ctx, 100*time.Millisecond); err != nil {
			return err
		}
	}
}
