package nodeapi

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// serveExec runs a command in a container and connects it to the caller.
func (h *handler) serveExec(w http.ResponseWriter, r *http.Request) error {
	name := containerOf(r)
	view, _, _ := h.Pods.View(r.PathValue("uid"))
	run := view.Containers[name]

	command := r.URL.Query()["command"]
	memoryAdvice := "commands share the memory of their container: raise memory, or use clusterd job run"

	// The container of a one-off command is held: its program starts only when this caller attaches (decision 118).
	isOneOff := len(command) == 0 && run.Held
	if isOneOff {
		command = runtime.ResumeCommand
		memoryAdvice = "run the command again with more --memory"
	}

	ctx, session, err := h.acceptSession(w, r, view, command)
	if err != nil {
		return err
	}
	defer session.close()

	if isOneOff {
		defer h.stopHeld(r.Context(), run.ID)
	}

	session.streams.KeepBackground = true

	code, err := h.Runtime.Exec(ctx, run.ID, command, session.tty, session.streams)
	if ctx.Err() != nil {
		return nil // the caller or its server hung up, which has ended the command
	}

	exit := newExit(code, err)
	if err == nil && code != 0 && h.awaitOOMKill(ctx, view.UID, name, run.OOMKills, code) {
		exit.Error = run.Resources().DescribeOOMKill(name) + "; " + memoryAdvice
	}

	h.Log.Debug("exec ended", "container", run.ID, "command", command[0], "exit_code", exit.Code, "error", exit.Error)
	sendExit(ctx, session.frames, exit)

	return nil
}

// serveDebug is serveExec in a temporary container from another image. It is a route of its own because an older
// agent would ignore a parameter of exec, and run the command in the app's container.
func (h *handler) serveDebug(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	view, _, _ := h.Pods.View(r.PathValue("uid"))
	command := q["command"]

	ctx, session, err := h.acceptSession(w, r, view, command)
	if api.Is(err, api.NotFound) { // to clients, 404 means that the agent is too old for this route
		return api.Errorf(api.Conflict, "%s", err)
	}

	if err != nil {
		return err
	}

	defer session.close()

	code, err := h.Pods.Debug(ctx, pod.DebugRequest{
		UID:     view.UID,
		Target:  containerOf(r),
		Image:   q.Get("image"),
		Ticket:  q.Get("ticket"),
		Command: command,
		TTY:     session.tty,
		Streams: session.streams,
		Waiting: func(reason string) {
			_ = session.frames.Write(tunnel.FrameWaiting, []byte(reason)) // fails if the caller has hung up
		},
	})

	exit := newExit(code, err)
	h.Log.Debug("debug container ended", "uid", view.UID, "exit_code", exit.Code, "error", exit.Error)
	sendExit(ctx, session.frames, exit)

	return nil
}

// execSession is the connection to the caller of a command.
type execSession struct {
	frames  *tunnel.Frames
	streams runtime.ExecIO
	tty     bool
	close   func()
}

// acceptSession checks the request for a command in a pod, and upgrades its connection. view is zero if the node does
// not have the pod. The context ends when the caller hangs up.
func (h *handler) acceptSession(
	w http.ResponseWriter, r *http.Request, view pod.View, command []string,
) (context.Context, *execSession, error) {
	if len(command) == 0 {
		return nil, nil, badQuery("command", "", "the program and its arguments, each as a command parameter")
	}

	tty, err := parseFlag(r.URL.Query(), "tty")
	if err != nil {
		return nil, nil, err
	}

	stdin, err := parseFlag(r.URL.Query(), "stdin")
	if err != nil {
		return nil, nil, err
	}

	if err := h.checkRunning(r.Context(), view, containerOf(r)); err != nil {
		return nil, nil, err
	}

	conn, err := tunnel.Accept(w, r, tunnel.ExecProtocol)
	if err != nil {
		return nil, nil, api.Errorf(api.BadRequest, "%s", err)
	}

	frames := tunnel.NewFrames(conn)
	stdinReader, stdinWriter := io.Pipe()

	// The connection is hijacked, so the session ends when the caller hangs up, not with the request.
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))

	session := &execSession{
		frames:  frames,
		streams: runtime.ExecIO{Stdout: frames.Writer(tunnel.FrameStdout), Stderr: frames.Writer(tunnel.FrameStderr)},
		tty:     tty,
		close: func() {
			stdinReader.Close()
			cancel()
			conn.Close()
		},
	}

	in := &execInput{frames: frames, hungUp: cancel, resize: make(chan runtime.Size, 1)}
	if tty {
		session.streams.Resize = in.resize
	}

	if stdin {
		session.streams.Stdin = stdinReader

		go in.probeCaller(ctx)
	} else {
		stdinReader.Close() // discards what the caller sends anyway
	}

	go in.read(stdinWriter) // ends with the connection

	return ctx, session, nil
}

// checkRunning returns why no command can run in a container, or nil.
func (h *handler) checkRunning(ctx context.Context, view pod.View, container string) error {
	// This comes before the checks of the container, whose state may be outdated while the runtime is down.
	if err := h.CheckRuntime(ctx); err != nil {
		return err
	}

	switch run, hasContainer := view.Containers[container]; {
	case view.UID == "":
		return api.Errorf(api.NotFound, "the pod is no longer on node %s", h.Node)
	case !hasContainer:
		return h.noContainer(view.UID, container)
	case !run.Running:
		return api.Errorf(api.Conflict, "container %s is not running: try again later", container)
	}

	return nil
}

// newExit returns the last frame for the result of a command.
func newExit(code int, err error) tunnel.Exit {
	if err == nil {
		return tunnel.Exit{Code: code}
	}

	_, isMissing := errors.AsType[*runtime.MissingProgramError](err)

	return tunnel.Exit{Code: exitCodeOf(err), Error: err.Error(), MissingProgram: isMissing}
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

	isWriting atomic.Bool // read waits for the command to take its input
}

// probeInterval is how often probeCaller looks for a caller that has gone.
const probeInterval = 2 * time.Second

// probeCaller notices a hang-up while the command does not take its input. read cannot, because the end of the
// connection lies behind that input. So this sends empty output, which fails without a caller.
func (in *execInput) probeCaller(ctx context.Context) {
	for wait.Sleep(ctx, probeInterval) == nil {
		if in.isWriting.Load() && in.frames.Write(tunnel.FrameStdout, nil) != nil {
			in.hungUp()
		}
	}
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
			in.isWriting.Store(true)

			if _, err := stdin.Write(data); err != nil {
				stdin.Close() // the command may continue without reading
			}

			in.isWriting.Store(false)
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
