package nodeapi

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// serveExec runs a command in a container and connects it to the caller.
func (h *handler) serveExec(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()

	name := containerOf(r)
	view, hasPod, _ := h.Pods.View(r.PathValue("uid"))
	run, hasContainer := view.Containers[name]

	command := q["command"]
	memoryAdvice := "commands share the memory of their container: raise memory, or use clusterd job run"

	// The container of a one-off command is held: its program starts only when this caller attaches (decision 118).
	isOneOff := len(command) == 0 && run.Held
	if isOneOff {
		command = runtime.ResumeCommand
		memoryAdvice = "run the command again with more --memory"
	}

	if len(command) == 0 {
		return badQuery("command", "", "the program and its arguments, each as a command parameter")
	}

	tty, err := parseFlag(q, "tty")
	if err != nil {
		return err
	}

	stdin, err := parseFlag(q, "stdin")
	if err != nil {
		return err
	}

	// This comes before the checks of the container, whose state may be outdated while the runtime is down.
	if err := h.CheckRuntime(r.Context()); err != nil {
		return err
	}

	switch {
	case !hasPod:
		return api.Errorf(api.NotFound, "the pod is no longer on node %s", h.Node)
	case !hasContainer:
		return h.noContainer(r.PathValue("uid"), name)
	case !run.Running:
		return api.Errorf(api.Conflict, "container %s is not running: try again later", name)
	}

	conn, err := tunnel.Accept(w, r, tunnel.ExecProtocol)
	if err != nil {
		return api.Errorf(api.BadRequest, "%s", err)
	}
	defer conn.Close()

	if isOneOff {
		defer h.stopHeld(r.Context(), run.ID)
	}

	frames := tunnel.NewFrames(conn)

	// The connection is hijacked, so the session ends when the caller hangs up, not with the request.
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))
	defer cancel()

	in := &execInput{frames: frames, hungUp: cancel, resize: make(chan runtime.Size, 1)}
	streams := runtime.ExecIO{
		KeepBackground: true,
		Stdout:         frames.Writer(tunnel.FrameStdout),
		Stderr:         frames.Writer(tunnel.FrameStderr),
	}
	if tty {
		streams.Resize = in.resize
	}

	stdinReader, stdinWriter := io.Pipe()
	defer stdinReader.Close()

	if stdin {
		streams.Stdin = stdinReader
	} else {
		stdinReader.Close() // discards what the caller sends anyway
	}

	go in.read(stdinWriter) // ends with the connection, which this function closes

	code, err := h.Runtime.Exec(ctx, run.ID, command, tty, streams)
	if ctx.Err() != nil {
		return nil // the caller or its server hung up, which has ended the command
	}

	exit := tunnel.Exit{Code: code}
	if err != nil {
		exit = tunnel.Exit{Code: exitCodeOf(err), Error: err.Error()}
		_, exit.MissingProgram = errors.AsType[*runtime.MissingProgramError](err)
	}

	if err == nil && code != 0 && h.awaitOOMKill(ctx, view.UID, name, run.OOMKills, code) {
		exit.Error = run.Resources().DescribeOOMKill(name) + "; " + memoryAdvice
	}

	h.Log.Debug("exec ended", "container", run.ID, "command", command[0], "exit_code", exit.Code, "error", exit.Error)
	sendExit(ctx, frames, exit)

	return nil
}

// signalTimeout limits how long a runtime that hangs delays the end of a session.
const signalTimeout = 2 * time.Second

// stopHeld ends the pod of a one-off command that has ended or lost its caller. That needs no server.
func (h *handler) stopHeld(ctx context.Context, id string) {
	ctx, cancel := stall.WithTimeout(context.WithoutCancel(ctx), signalTimeout)
	defer cancel()

	// If the signal fails, the pod still ends once its client no longer renews the pod's lease (decision 118).
	_ = h.Runtime.Signal(ctx, id, "SIGTERM")
}

// awaitOOMKill reports whether the kernel has killed more than the known number of a container's processes for memory.
// Runtimes count a kill up to a second after the process has ended, so it waits if the exit code is that of SIGKILL.
func (h *handler) awaitOOMKill(ctx context.Context, uid, container string, known, exitCode int) bool {
	const (
		exitKilled = 128 + 9
		countDelay = 3 * time.Second
	)

	ctx, cancel := stall.WithTimeout(ctx, countDelay)
	defer cancel()

	for {
		view, _, changed := h.Pods.View(uid)
		if view.Containers[container].OOMKills > known {
			return true
		}

		if exitCode != exitKilled {
			return false
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// sendExit sends the last frame of a session, and waits until ctx ends because the caller has hung up.
// If the agent closed the connection first while the caller still sends, TCP could discard unread output.
func sendExit(ctx context.Context, frames *tunnel.Frames, exit tunnel.Exit) {
	_ = frames.WriteJSON(tunnel.FrameExit, exit) // fails if the caller has hung up
	_ = wait.Sleep(ctx, hangUpTimeout)
}

// hangUpTimeout is how long a caller has to hang up after its command has ended.
const hangUpTimeout = 2 * time.Second

// exitCodeOf returns the exit code that a shell reports for a command it cannot run.
func exitCodeOf(err error) int {
	if errors.Is(err, runtime.ErrCannotStart) || errors.Is(err, runtime.ErrNotFound) {
		return 127
	}

	return 126
}

// execInput reads what the caller sends to an exec session.
type execInput struct {
	frames *tunnel.Frames
	hungUp func()
	resize chan runtime.Size
}

// read passes on frames until the caller hangs up, which ends the command.
func (in *execInput) read(stdin *io.PipeWriter) {
	defer in.hungUp()
	defer stdin.Close()

	for {
		t, data, err := in.frames.Read()
		if err != nil {
			return
		}

		switch t {
		case tunnel.FrameStdin:
			if _, err := stdin.Write(data); err != nil {
				stdin.Close() // the command may continue without reading
			}
		case tunnel.FrameCloseStdin:
			stdin.Close()
		case tunnel.FrameResize:
			var s tunnel.Size
			if json.Unmarshal(data, &s) != nil {
				continue
			}

			select { // replaces a size that was not read yet
			case <-in.resize:
			default:
			}

			in.resize <- runtime.Size(s)
		}
	}
}
