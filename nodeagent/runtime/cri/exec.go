//go:build linux

package cri

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/launch"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/command"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/starterror"
)

// Exec runs a command in a container, with the container's user and environment. It needs no streaming protocol:
// the runtime starts a launcher, which gets its streams from the agent.
func (r *Runtime) Exec(ctx context.Context, id string, args []string, tty bool, streams runtime.ExecIO) (int, error) {
	c, err := r.config.loadRecord(id)
	if err != nil {
		return 0, fmt.Errorf("exec in %w", err)
	}

	code, err := r.exec(ctx, c, args, tty, streams)
	if err != nil {
		return 0, fmt.Errorf("exec in container %s: %w", id, cmp.Or(ctx.Err(), err))
	}

	return code, nil
}

// execution is one call of Exec.
// The runtime's ExecSync starts the launcher, which is clusterd-init in the container. The launcher connects to a
// socket of the agent, gets a launch.Order with the user and the streams, and starts the command. The exit code is the
// result of ExecSync.
type execution struct {
	container *record
	streams   runtime.ExecIO
	output    *command.Activity

	cancel context.CancelFunc // cancels ExecSync, so that the runtime kills the process that it has started
	ended  chan struct{}      // closed when the runtime has set code and err
	code   int
	err    error

	launcher *launcher
	pipes    *launch.Streams
	terminal *os.File      // nil without one
	copied   chan struct{} // closed after the end of the output
}

// exec runs ExecSync in a goroutine, waits for the launcher to connect, and then runs the command through it.
// Afterwards it stops all processes of the command, unless background processes are to be kept.
func (r *Runtime) exec(ctx context.Context, c *record, args []string, tty bool, streams runtime.ExecIO) (int, error) {
	criContainer, err := r.findContainer(ctx, c.ID)
	if err != nil {
		return 0, err
	}

	// A container that is still starting is refused, because the command could reach the socket of its first process.
	state, err := r.config.loadState(c.ID)
	if err != nil {
		return 0, err
	}

	if isStarting(state) || !c.isAlive() {
		return 0, runtime.ErrNotRunning
	}

	if criContainer == nil {
		return 0, errors.New("it runs, but the CRI runtime has lost it: replace the pod with clusterd delete")
	}

	name := rand.Text()

	socket, err := r.config.listen(c.ID, name)
	if err != nil {
		return 0, err
	}

	e := &execution{container: c, streams: streams, ended: make(chan struct{})}
	e.output = command.WatchOutput(&e.streams) // wraps the writers in e.streams, to time or discard the output

	// The wait for the launcher also ends when ExecSync returns, because no launcher can connect after that.
	acceptCtx, cancelAccept := context.WithTimeout(ctx, callTimeout)
	defer cancelAccept()

	// ExecSync must outlast ctx: on cancellation, the runtime kills only clusterd-init, and leaves the processes of the
	// command behind. So e.stop first signals clusterd-init to end them, and cancels only after a timeout.
	execCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	e.cancel = cancel

	go func() {
		defer cancelAccept()
		defer close(e.ended)

		request := &criapi.ExecSyncRequest{ContainerId: criContainer.GetId(), Cmd: newLauncherArgs(name, args)}
		reply, err := r.client.ExecSync(execCtx, request)

		e.code = int(reply.GetExitCode())
		e.err = err
	}()

	e.launcher, err = socket.accept(acceptCtx, func(pid int) error { return checkCommand(pid, c.Process.PID) })
	if err != nil {
		e.stop() // without its socket, the launcher ends

		// ExecSync has returned before a launcher connected. If ctx was cancelled instead, Exec replaces this error.
		if errors.Is(err, context.Canceled) {
			err = fmt.Errorf("%w, with the exit code %d", errNoLauncher, e.code)
		}

		return 0, e.explain(fmt.Errorf("wait for the launcher: %w", cmp.Or(e.err, err)))
	}

	code, err := e.run(ctx, tty)
	if errors.Is(err, command.ErrBackground) {
		e.output.Discard()

		go func() {
			<-e.ended
			e.release()
		}()

		return code, nil
	}

	e.stop()
	e.release()

	return code, err
}

// run starts the command, and waits for its end and its output.
// It returns command.ErrBackground with a valid exit code if the command has left background processes, which callers
// must not stop.
func (e *execution) run(ctx context.Context, tty bool) (int, error) {
	if err := e.start(ctx, tty); err != nil {
		return 0, err
	}

	e.copyStreams()

	code, isDetached, err := e.wait(ctx)
	if err != nil {
		return 0, err
	}

	// Background processes can keep the streams open. With an Activity, the wait therefore also ends when the output
	// goes quiet, with ErrBackground. With nil, it lasts until the streams are closed.
	var background *command.Activity
	if e.streams.KeepBackground {
		background = e.output
	}

	if err := command.WaitForOutput(ctx, e.copied, background); err != nil {
		return code, err
	}

	switch {
	case isDetached:
		return code, command.ErrBackground
	// clusterd-init exits with such a code at the container's limit of processes, but so may the command itself.
	// CheckPIDLimit returns an error only if it finds that limit reached.
	case command.IsInitFailure(code):
		return code, command.CheckPIDLimit(e.container.Process.PID)
	default:
		return code, nil
	}
}

func (e *execution) start(ctx context.Context, tty bool) error {
	conn := e.launcher.conn

	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })() // the container may have stopped the launcher

	order := e.container.Launch
	order.Terminal = tty
	order.Wrapper = command.InitArgs(nil, e.streams.KeepBackground)

	// The launcher sets the exact ulimits, but cannot raise its own hard limits.
	raiseUlimits(e.launcher.process.PID, order.Ulimits)

	var (
		failure *launch.Failure
		err     error
	)

	e.pipes, err = launch.SendOrder(conn, order, e.streams.Stdin != nil)
	if err == nil && tty {
		e.terminal, failure, err = launch.ReceiveTerminal(conn, order)
	}

	if err == nil && failure == nil {
		failure = launch.WaitForStart(conn, order)
	}

	switch {
	case err != nil:
		return e.explain(err)
	case failure == nil:
		return nil
	case failure.IsMissing:
		return &runtime.MissingProgramError{Err: explainFailure(failure)}
	default:
		return explainFailure(failure)
	}
}

// copyStreams discards output without a reader, so that the command never blocks.
func (e *execution) copyStreams() {
	stdout := cmp.Or(e.terminal, e.pipes.Stdout)

	if e.streams.Stdin != nil {
		go func() {
			_, _ = io.Copy(cmp.Or(e.terminal, e.pipes.Stdin), e.streams.Stdin) // fails after the end of the command
			_ = e.pipes.Stdin.Close()
		}()
	}

	e.copied = make(chan struct{})

	go func() {
		defer close(e.copied)

		var copies sync.WaitGroup
		copies.Go(func() { copyOutput(e.streams.Stdout, stdout) })
		copies.Go(func() { copyOutput(e.streams.Stderr, e.pipes.Stderr) })
		copies.Wait()
	}()
}

// copyOutput reads to the end, also after the caller's writer has failed. A terminal ends with an error.
func copyOutput(to io.Writer, from io.Reader) {
	if to != nil {
		_, _ = io.Copy(to, from)
	}

	_, _ = io.Copy(io.Discard, from)
}

// wait passes the sizes of the terminal on, until the command has ended. isDetached is whether clusterd-init
// stays with background processes.
func (e *execution) wait(ctx context.Context) (code int, isDetached bool, err error) {
	ticker := time.NewTicker(command.QuietTime / 4)
	defer ticker.Stop()

	sizes := e.streams.Resize

	for {
		select {
		case size, ok := <-sizes:
			if !ok {
				sizes = nil
				continue
			}

			e.resize(size)
		case <-ticker.C:
			// ExecSync does not return while clusterd-init stays with background processes. So clusterd-init puts the
			// command's exit code into its process name, which must be polled.
			if code, hasExited := command.ReadExit(e.launcher.process.PID); hasExited && e.streams.KeepBackground {
				return code, true, nil
			}
		case <-e.ended:
			return e.code, false, e.err
		case <-ctx.Done():
			return 0, false, ctx.Err()
		}
	}
}

// resize does nothing without a terminal, or after the end of the command.
func (e *execution) resize(size runtime.Size) {
	raw, err := e.terminal.SyscallConn()
	if err != nil {
		return
	}

	_ = raw.Control(func(fd uintptr) {
		_ = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Col: size.Cols, Row: size.Rows})
	})
}

// stop ends the command with its processes, and waits until the runtime has reaped it. It repeats the signal,
// because clusterd-init misses signals while it starts.
func (e *execution) stop() {
	e.output.Discard()

	timeout := command.StopTimeout
	if e.streams.KeepBackground {
		timeout = command.HangUpTimeout
	}

	defer time.AfterFunc(timeout, e.cancel).Stop()
	defer e.cancel()

	ticker := time.NewTicker(50 * time.Millisecond)
	defer ticker.Stop()

	for {
		if e.launcher != nil {
			e.launcher.process.Signal(command.StopSignal)
		}

		select {
		case <-e.ended:
			return
		case <-ticker.C:
		}
	}
}

// release closes the files of a command that has ended.
func (e *execution) release() {
	e.cancel()
	e.launcher.close()
	e.terminal.Close() // accepts nil

	if e.pipes != nil {
		e.pipes.Close()
	}
}

// explain returns why a launcher has not started. It first looks for the cause in the container, which may have ended
// or reached its limit of processes.
func (e *execution) explain(err error) error {
	if !e.container.isAlive() {
		return fmt.Errorf("%w: %w", runtime.ErrNotRunning, err)
	}

	return cmp.Or(command.CheckPIDLimit(e.container.Process.PID), starterror.Explain(err))
}
