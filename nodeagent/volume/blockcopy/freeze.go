//go:build linux

package blockcopy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// DefaultFreezeLimit is how long writes wait at most, unless a user accepts more.
const DefaultFreezeLimit = 5 * time.Second

// ErrFreezeLimit is returned for a copy that did not end before the file system was thawed.
var ErrFreezeLimit = errors.New("the copy did not end within the time for which writes may be frozen")

// freezeScript freezes the file system $1 until its input ends, for at most $2 seconds. The kernel never thaws by
// itself, so this needs a process that outlives a killed or stopped agent. It fails if somebody else has thawed.
const freezeScript = `
trap '' HUP INT PIPE TERM
PATH=$PATH:/usr/sbin:/sbin
fsfreeze --freeze "$1" || exit
echo
timeout --signal KILL "$2" cat
waited=$?
fsfreeze --unfreeze "$1" && exit $waited
`

// runFrozen calls work while the file system at point is frozen, and returns how long writes had to wait.
func runFrozen(
	ctx context.Context, point string, limit time.Duration, work func(context.Context) error,
) (time.Duration, error) {
	var messages bytes.Buffer

	freezer := exec.Command("/bin/sh", "-c", freezeScript, "freezer", point,
		strconv.FormatFloat(limit.Seconds(), 'f', -1, 64))

	// In its own session, the script survives a kill of the agent's process group, and can still thaw.
	freezer.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	freezer.Stderr = &messages

	hold, inputErr := freezer.StdinPipe()
	frozen, outputErr := freezer.StdoutPipe()

	if err := errors.Join(inputErr, outputErr); err != nil {
		return 0, err
	}

	startedAt := time.Now()

	if err := freezer.Start(); err != nil {
		return 0, fmt.Errorf("freeze the file system: %w", err)
	}

	// The script prints an empty line when the file system is frozen.
	if _, err := io.ReadFull(frozen, make([]byte, 1)); err != nil {
		return 0, fmt.Errorf("freeze the file system: %w: %s",
			cmp.Or(freezer.Wait(), err), bytes.TrimSpace(messages.Bytes()))
	}

	ctx, cancel := context.WithTimeoutCause(ctx, limit, ErrFreezeLimit)
	defer cancel()

	err := work(ctx)
	hold.Close()

	thawErr := freezer.Wait()
	if thawErr != nil {
		Thaw(point) // somebody may have killed the freezer
	}

	took := time.Since(startedAt)

	// At the limit, the script thaws and work is cancelled. Either may fail first, so the time tells the cause. If
	// neither has failed, the copy ended before the thaw, and is valid however long all this took.
	hasFailed := err != nil || thawErr != nil

	switch {
	case hasFailed && took >= limit:
		return took, ErrFreezeLimit
	case thawErr != nil:
		return took, fmt.Errorf("the file system was thawed during the copy: %w: %s",
			thawErr, bytes.TrimSpace(messages.Bytes()))
	}

	return took, err
}

// Thaw lets writes to the file system at point continue. It does nothing if that is not frozen.
func Thaw(point string) {
	const thawIoctl = 0xC0045878 // FITHAW

	_ = control(point, func(fd int) error { return unix.IoctlSetInt(fd, thawIoctl, 0) })
}

// control calls do with a descriptor of the directory point.
func control(point string, do func(fd int) error) error {
	dir, err := os.Open(point)
	if err != nil {
		return err
	}
	defer dir.Close()

	return do(int(dir.Fd()))
}
