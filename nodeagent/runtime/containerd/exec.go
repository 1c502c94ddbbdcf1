//go:build linux

package containerd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/pkg/cio"
	"github.com/containerd/errdefs"
	"github.com/containerd/errdefs/pkg/errgrpc"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup/stats"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const (
	// cleanupTimeout limits the cleanup after a command.
	cleanupTimeout = 5 * time.Second
	// startTimeout limits the start of a command, which is slow on a busy machine.
	startTimeout = 30 * time.Second
)

var execSerial atomic.Int64

// Exec runs a command in a container, with the container's user and environment.
func (r *Runtime) Exec(
	ctx context.Context,
	id string,
	command []string,
	tty bool,
	streams runtime.ExecIO,
) (int, error) {
	c, err := r.load(ctx, id)
	if err != nil {
		return 0, fmt.Errorf("exec in %w", err)
	}

	t, err := task(ctx, c)
	if err != nil {
		return 0, fmt.Errorf("exec in %w", err)
	}

	if t == nil {
		return 0, fmt.Errorf("exec in container %s: %w", id, runtime.ErrNotRunning)
	}

	spec, err := c.Spec(ctx)
	if err != nil {
		return 0, fmt.Errorf("exec in container %s: %w", id, err)
	}

	process := *spec.Process

	process.Args = command
	process.Terminal = tty
	useInit := hasInit(spec) && canRun(int(t.Pid()), &process)
	if useInit {
		process.Args = initArgs(command, streams.KeepBackground)
	}

	if tty {
		process.Env = append([]string{"TERM=xterm"}, process.Env...)
	}

	var output *activity
	if streams.KeepBackground {
		output = watchOutput(&streams)
	}

	stdin, opts := r.connectStreams(tty, streams)
	name := "exec-" + strconv.FormatInt(time.Now().UnixNano(), 36) + strconv.FormatInt(execSerial.Add(1), 36)

	if err := ctx.Err(); err != nil {
		return 0, err
	}

	starting, cancel := startContext(ctx)
	defer cancel()

	p, err := t.Exec(starting, name, &process, cio.NewCreator(opts...))
	if err != nil {
		return 0, fmt.Errorf("exec in container %s: %w", id, execError(err))
	}

	code, err := runProcess(ctx, t, p, stdin, streams.Resize, output)
	if errors.Is(err, errBackground) {
		go waitForBackground(context.WithoutCancel(ctx), p, output)
		return code, nil
	}

	// The process and its pipes are removed in any case.
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()

	switch {
	case useInit && err != nil:
		stopInit(cleanup, p)
	case useInit && isInitFailure(code):
		err = checkPIDLimit(int(t.Pid()))
	case errors.Is(err, runtime.ErrCannotStart) && !canRun(int(t.Pid()), &process):
		err = &runtime.MissingProgramError{Err: err}
	}

	_, deleteErr := p.Delete(cleanup, client.WithProcessKill)
	if deleteErr != nil && err == nil && !errdefs.IsNotFound(deleteErr) {
		err = deleteErr
	}

	if err != nil {
		return 0, fmt.Errorf("exec in container %s: %w", id, cmp.Or(ctx.Err(), err))
	}

	return code, nil
}

// connectStreams returns the options for the streams of a process. Output without a
// reader is discarded, so that the process never blocks.
func (r *Runtime) connectStreams(tty bool, streams runtime.ExecIO) (*endReader, []cio.Opt) {
	var in io.Reader
	var end *endReader
	if streams.Stdin != nil {
		end = &endReader{Reader: streams.Stdin, ended: make(chan struct{})}
		in = end
	}

	out := streams.Stdout
	errs := streams.Stderr

	if out == nil {
		out = io.Discard
	}

	if errs == nil {
		errs = io.Discard
	}

	opts := []cio.Opt{cio.WithStreams(in, out, errs), cio.WithFIFODir(r.config.pipes())}
	if tty {
		opts = append(opts, cio.WithTerminal)
	}

	return end, opts
}

// startContext returns a context for the start of a command. It does not end with the
// caller's context: the shim would complete an abandoned start, and nobody would end its
// process.
func startContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), startTimeout)
}

// runProcess starts a prepared process and waits until it has ended.
func runProcess(
	ctx context.Context,
	t client.Task,
	p client.Process,
	stdin *endReader,
	sizes <-chan runtime.Size,
	output *activity,
) (int, error) {
	exited, err := p.Wait(ctx)
	if err != nil {
		return 0, err
	}

	starting, cancel := startContext(ctx)
	defer cancel()

	if err := p.Start(starting); err != nil {
		if limitErr := checkPIDLimit(int(t.Pid())); limitErr != nil && ctx.Err() == nil {
			return 0, limitErr
		}

		return 0, execError(err)
	}

	ticker := time.NewTicker(quietTime / 4)
	defer ticker.Stop()

	var stdinEnded <-chan struct{}
	if stdin != nil {
		stdinEnded = stdin.ended
	}

	for {
		select {
		case <-stdinEnded:
			stdinEnded = nil
			// The shim keeps the pipe open until CloseIO is called.
			if err := p.CloseIO(ctx, client.WithStdinCloser); err != nil && !errdefs.IsNotFound(err) &&
				ctx.Err() == nil {
				return 0, fmt.Errorf("close stdin: %w", err)
			}
		case s, ok := <-sizes:
			if !ok {
				sizes = nil
				continue
			}

			// The command may have just ended.
			if err := p.Resize(ctx, uint32(s.Cols), uint32(s.Rows)); err != nil && !errdefs.IsNotFound(err) &&
				ctx.Err() == nil {
				return 0, fmt.Errorf("resize terminal: %w", err)
			}
		case status := <-exited:
			code, _, err := status.Result()
			if err != nil {
				return 0, errgrpc.ToNative(err)
			}

			return int(code), waitForOutput(ctx, p, output)
		case <-ticker.C:
			if code, exited := readInitExit(int(p.Pid())); output != nil && exited {
				return code, cmp.Or(waitForOutput(ctx, p, output), errBackground)
			}
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

// endReader closes ended when its reader has ended.
type endReader struct {
	io.Reader
	ended  chan struct{}
	closed bool
}

func (e *endReader) Read(b []byte) (int, error) {
	n, err := e.Reader.Read(b)
	if err != nil && !e.closed {
		e.closed = true
		close(e.ended)
	}

	return n, err
}

// startPIDs is how many processes and threads a command needs to start.
const startPIDs = 8

// checkPIDLimit returns an error if the container has so many processes that no command
// can start in it.
func checkPIDLimit(pid int) error {
	group, err := stats.OfProcess(pid)
	if err != nil {
		return nil // the container has ended
	}

	used, limit, err := group.ReadPIDs()
	if err != nil || limit == 0 || used+startPIDs <= limit {
		return nil
	}

	return fmt.Errorf("%w: the container already has %d of %d processes and threads (limits.pids)",
		runtime.ErrCannotStart, used, limit)
}

// execError returns ErrCannotStart or ErrNotRunning for errors that have one of these
// causes.
func execError(err error) error {
	if s := startError(err); errors.Is(s, runtime.ErrCannotStart) {
		return s
	}

	if errdefs.IsFailedPrecondition(err) || strings.Contains(err.Error(), "not running") ||
		strings.Contains(err.Error(), "stopped") || errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("%w: %w", runtime.ErrNotRunning, err)
	}

	return err
}
