//go:build linux

package containerd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/pkg/cio"
	"github.com/containerd/errdefs"
	"github.com/containerd/errdefs/pkg/errgrpc"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/command"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/starterror"
)

const (
	// cleanupTimeout limits the cleanup after a command, which is slow on a busy machine.
	cleanupTimeout = 30 * time.Second
	// startTimeout limits the start of a command.
	startTimeout = 30 * time.Second
)

var execSerial atomic.Int64

// Exec runs a command in a container, with the container's user and environment.
func (r *Runtime) Exec(ctx context.Context, id string, args []string, tty bool, streams runtime.ExecIO) (int, error) {
	c, err := r.load(ctx, id)
	if err != nil {
		return 0, fmt.Errorf("exec in %w", err)
	}

	cmd, err := newCommand(ctx, c, args, streams)
	if err != nil {
		return 0, fmt.Errorf("exec in container %s: %w", id, err)
	}

	ioOptions := cmd.connectStreams(r.config.pipes())

	cmd.spec.Terminal = tty
	if tty {
		// TERM comes first, so that a value of the container overrides it.
		cmd.spec.Env = append([]string{"TERM=xterm"}, cmd.spec.Env...)
		ioOptions = append(ioOptions, cio.WithTerminal)
	}

	// create and the start ignore the end of ctx (see startContext), so this is the last chance to run nothing.
	if err := ctx.Err(); err != nil {
		return 0, err
	}

	if err := cmd.create(ctx, ioOptions); err != nil {
		return 0, fmt.Errorf("exec in container %s: %w", id, execError(err))
	}

	code, err := cmd.run(ctx)

	// The command has ended, but has left background processes that may stay. The cleanup must wait for them.
	if errors.Is(err, command.ErrBackground) {
		go waitForBackground(context.WithoutCancel(ctx), cmd.process, cmd.output)
		return code, nil
	}

	if err := cmd.cleanUp(ctx, code, err); err != nil {
		return 0, fmt.Errorf("exec in container %s: %w", id, cmp.Or(ctx.Err(), err))
	}

	return code, nil
}

// execCommand is one call of Exec.
type execCommand struct {
	task     client.Task // of the container
	spec     *specs.Process
	usesInit bool // it runs below clusterd-init, the wrapper that ends and reaps its processes
	streams  runtime.ExecIO

	stdinEnded chan struct{}     // nil without standard input
	output     *command.Activity // nil unless background processes are kept
	process    client.Process
}

func newCommand(ctx context.Context, c client.Container, args []string, streams runtime.ExecIO) (*execCommand, error) {
	t, err := loadTask(ctx, c)
	if err != nil {
		return nil, err
	}

	if t == nil {
		return nil, runtime.ErrNotRunning
	}

	spec, err := readExecSpec(ctx, c)
	if err != nil {
		return nil, err
	}

	cmd := &execCommand{task: t, spec: spec.Process, streams: streams}
	cmd.spec.Args = args

	// clusterd-init ends and reaps the processes of the command. A container from another version may lack it. A
	// missing program is started without it, so that the user gets runc's error message.
	cmd.usesInit = hasInit(spec) && canRun(cmd.containerPID(), cmd.spec)
	if cmd.usesInit {
		cmd.spec.Args = command.InitArgs(args, streams.KeepBackground)
	}

	return cmd, nil
}

// readExecSpec returns the process and the mounts of a container's spec. Unlike Container.Spec, it does not ask
// containerd again, and skips the seccomp profile, which is most of the spec.
func readExecSpec(ctx context.Context, c client.Container) (*specs.Spec, error) {
	info, err := c.Info(ctx, client.WithoutRefreshedMetadata)
	if err != nil {
		return nil, err
	}

	var spec struct {
		Process     *specs.Process    `json:"process"`
		Mounts      []specs.Mount     `json:"mounts"`
		Annotations map[string]string `json:"annotations"`
	}

	if err := json.Unmarshal(info.Spec.GetValue(), &spec); err != nil {
		return nil, fmt.Errorf("read its spec: %w", err)
	}

	if file := spec.Annotations[journal.SpecAnnotation]; file != "" {
		encoded, err := os.ReadFile(file)
		if err == nil {
			err = json.Unmarshal(encoded, &spec)
		}

		if err != nil {
			return nil, fmt.Errorf("read its spec with secrets: %w", err)
		}
	}

	return &specs.Spec{Process: spec.Process, Mounts: spec.Mounts}, nil
}

func (c *execCommand) containerPID() int { return int(c.task.Pid()) }

// connectStreams returns the options for the streams of a process. Output without a
// reader is discarded, so that the process never blocks.
func (c *execCommand) connectStreams(pipeDir string) []cio.Opt {
	streams := c.streams
	if streams.KeepBackground {
		c.output = command.WatchOutput(&streams)
	}

	if streams.Stdin != nil {
		c.stdinEnded = make(chan struct{})
		streams.Stdin = &endReader{Reader: streams.Stdin, ended: c.stdinEnded}
	}

	streams.Stdout = cmp.Or(streams.Stdout, io.Discard)
	streams.Stderr = cmp.Or(streams.Stderr, io.Discard)

	return []cio.Opt{cio.WithStreams(streams.Stdin, streams.Stdout, streams.Stderr), cio.WithFIFODir(pipeDir)}
}

// startContext returns a context for the start of a command. It does not end with the
// caller's context: the shim would complete an abandoned start, and nobody would end its
// process.
func startContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), startTimeout)
}

// create prepares the process. After a success, it must be cleaned up.
func (c *execCommand) create(ctx context.Context, ioOptions []cio.Opt) (err error) {
	starting, cancel := startContext(ctx)
	defer cancel()

	// The serial keeps parallel commands apart, and the time those of an earlier agent.
	name := "exec-" + strconv.FormatInt(time.Now().UnixNano(), 36) + strconv.FormatInt(execSerial.Add(1), 36)
	c.process, err = c.task.Exec(starting, name, c.spec, cio.NewCreator(ioOptions...))

	return err
}

// run starts the process and waits until it has ended.
func (c *execCommand) run(ctx context.Context) (code int, err error) {
	exited, err := c.process.Wait(ctx)
	if err != nil {
		return 0, err
	}

	starting, cancel := startContext(ctx)
	defer cancel()

	if err := c.process.Start(starting); err != nil {
		// If the container has reached its limit of processes, report that cause in place of the runtime's error.
		if limitErr := command.CheckPIDLimit(c.containerPID()); limitErr != nil && ctx.Err() == nil {
			return 0, limitErr
		}

		return 0, execError(err)
	}

	return c.wait(ctx, exited)
}

// wait passes the end of standard input and the sizes of the terminal on, until the process has ended.
func (c *execCommand) wait(ctx context.Context, exited <-chan client.ExitStatus) (code int, err error) {
	ticker := time.NewTicker(command.QuietTime / 4)
	defer ticker.Stop()

	stdinEnded := c.stdinEnded
	sizes := c.streams.Resize

	// NotFound means that the command has just ended.
	isFailure := func(err error) bool { return err != nil && !errdefs.IsNotFound(err) && ctx.Err() == nil }

	for {
		select {
		case <-stdinEnded:
			stdinEnded = nil

			// The shim keeps the pipe open until CloseIO is called.
			if err := c.process.CloseIO(ctx, client.WithStdinCloser); isFailure(err) {
				return 0, fmt.Errorf("close stdin: %w", err)
			}
		case size, ok := <-sizes:
			if !ok {
				sizes = nil
				continue
			}

			if err := c.process.Resize(ctx, uint32(size.Cols), uint32(size.Rows)); isFailure(err) {
				return 0, fmt.Errorf("resize terminal: %w", err)
			}
		case status := <-exited:
			code, _, err := status.Result()
			if err != nil {
				return 0, errgrpc.ToNative(err)
			}

			return int(code), waitForOutput(ctx, c.process, c.output)
		case <-ticker.C:
			// If background processes are kept (c.output is set), clusterd-init stays with them, so no exit arrives.
			// Its process name shows that the command has ended.
			code, hasExited := command.ReadExit(int(c.process.Pid()))
			if c.output == nil || !hasExited {
				continue
			}

			if err := waitForOutput(ctx, c.process, c.output); err != nil {
				return code, err
			}

			return code, command.ErrBackground
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

// cleanUp removes the process and its pipes, even if ctx has ended. It gets the result of run, and returns the
// most specific error.
func (c *execCommand) cleanUp(ctx context.Context, code int, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()

	// Without an error the process has exited, and a kill would only cost two requests.
	var options []client.ProcessDeleteOpts
	if err != nil {
		options = append(options, client.WithProcessKill)
	}

	// A kill of clusterd-init would leave the processes of the command behind, so it is asked to end them first.
	if c.usesInit && err != nil {
		timeout := command.StopTimeout
		if c.streams.KeepBackground {
			timeout = command.HangUpTimeout // shorter, because clusterd-init may stay with the background processes
		}

		stopInit(ctx, c.process, timeout)
	}

	// Two results of run may have a more specific cause.
	switch {
	// clusterd-init exits with such a code at the container's limit of processes. If the limit is not reached, the
	// code is the command's own, and err stays nil.
	case c.usesInit && err == nil && command.IsInitFailure(code):
		err = command.CheckPIDLimit(c.containerPID())
	case !c.usesInit && errors.Is(err, runtime.ErrCannotStart) && !canRun(c.containerPID(), c.spec):
		err = &runtime.MissingProgramError{Err: err}
	}

	_, deleteErr := c.process.Delete(ctx, options...)
	if err != nil || errdefs.IsNotFound(deleteErr) {
		return err
	}

	return deleteErr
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

// execError returns ErrCannotStart or ErrNotRunning for errors that have one of these
// causes.
func execError(err error) error {
	if explained := starterror.Explain(err); errors.Is(explained, runtime.ErrCannotStart) {
		return explained
	}

	isStopped := errdefs.IsFailedPrecondition(err) || containsAny(err.Error(), "not running", "stopped")
	if isStopped || errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("%w: %w", runtime.ErrNotRunning, err)
	}

	return err
}
