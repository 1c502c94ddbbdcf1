//go:build linux

// Clusterd-init runs a command in a container and reaps every process that the command
// leaves behind.
//
// The agent uses it for all commands that it runs in a container: health checks,
// pre_stop, "clusterd exec" and "clusterd cp". Without it, orphans would become children
// of the container's PID 1. That is the user's program, which usually does not wait for
// children that it did not start. Each orphan would remain as a zombie and count against
// limits.pids.
//
// With init_process = true it is PID 1 itself, for programs that leave processes behind.
//
// By default the user's program is PID 1, because systemd and s6-overlay refuse to run otherwise.
//
// Usage: clusterd-init end|keep|init COMMAND [ARG…]
//
//	end   kills all remaining processes when the command ends
//	keep  leaves background processes running. Until they have ended, clusterd-init
//	      stays to reap them. It closes the command's streams and changes its
//	      process name to exited-CODE, so that the agent knows the exit code.
//	init  as PID 1: passes signals on to the command
//
// In the first two modes, stopSignal ends the command early. The exit code is that of the
// command, 127 if the program does not exist, and 126 if it cannot be started.
//
// A one-off command starts when its client has connected, so that it has the client's streams from the first byte:
//
//	hold COMMAND [ARG…]  as PID 1: waits for a signal, and does not start the command
//	resume               becomes the command that PID 1 holds
//
// The sequence is:
//  1. The container starts with "clusterd-init hold COMMAND" as PID 1.
//  2. When the client connects, the agent runs "clusterd-init resume" like any other command. That nests two calls:
//     "clusterd-init keep clusterd-init resume".
//  3. The inner process reads COMMAND from the arguments of PID 1 and becomes it. The outer one waits for its exit
//     code.
//  4. To stop it early, the runtime signals PID 1, or the outer process does so on stopSignal. PID 1 sends SIGTERM to
//     all processes and waits up to holdTimeout. The command then counts as failed, even if it exits with 0.
//
// It has two more modes:
//
//	launch SOCKET COMMAND [ARG…]  with CRI: becomes the command once the node allows it, see package launch
//	pause                         does nothing, as the process of a debug container or of a CRI sandbox
package main

import (
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// stopSignal is the signal by which the agent ends a command. Terminals and shells never
// send it.
const stopSignal = syscall.SIGPWR

const (
	killTimeout   = 10 * time.Second       // for processes that the kernel cannot kill immediately
	hangupTimeout = 500 * time.Millisecond // for a command to end after SIGHUP
	reapTimeout   = 50 * time.Millisecond  // for background processes that end with the command
)

// Modes, which the package comment explains.
const (
	modeEnd  = "end"
	modeKeep = "keep"
	modeInit = "init"

	modeHold   = "hold"
	modeResume = "resume"

	modeLaunch = "launch"
	modePause  = "pause"
)

// Exit codes of this program itself, as in a shell.
const (
	exitUsage       = 2
	exitCannotStart = 126
	exitNotFound    = 127
	exitTerminated  = 128 + int(syscall.SIGTERM)
)

func main() {
	runtime.GOMAXPROCS(1) // threads count against the container's limits.pids

	if len(os.Args) == 2 && os.Args[1] == modePause {
		pause()
		return
	}

	// resume and runLauncher do not return: they replace this process, or exit.
	if len(os.Args) == 2 && os.Args[1] == modeResume {
		resume()
	}

	if len(os.Args) < 3 {
		fail(exitUsage, usage)
	}

	mode := os.Args[1]
	args := os.Args[2:]

	switch mode {
	case modeEnd, modeKeep:
		os.Exit(runCommand(mode, args))
	case modeInit:
		os.Exit(runAsInit(args))
	case modeHold:
		hold()
		return
	case modeLaunch:
		runLauncher(args[0], args[1:])
	}

	fail(exitUsage, usage)
}

const usage = "usage: clusterd-init end|keep|init COMMAND [ARG…]"

// runCommand runs a command besides the container's program.
func runCommand(mode string, args []string) (code int) {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		fail(exitCannotStart, err.Error())
	}

	// A terminal also sends its signals to this process. It catches them instead of ignoring
	// them, because the command would inherit ignored signals.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM,
		syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGPIPE)

	stop := make(chan os.Signal, 1)
	signal.Notify(stop, stopSignal)

	commandPID := start(args)

	// This is the outer process of a one-off command if its command is "clusterd-init resume".
	isOneOff := slices.Equal(args, []string{os.Args[0], modeResume})

	go func() {
		<-stop

		switch {
		case isOneOff: // hangUp would kill a script, such as a database migration, before it can clean up
			_ = syscall.Kill(1, syscall.SIGTERM)
		case mode == modeKeep:
			hangUp(commandPID)
		default:
			killDescendants()
		}
	}()

	code = wait(commandPID)

	// A script that handles SIGTERM may exit with 0, and a pipeline would take its work for complete.
	if isOneOff && code == 0 && isHoldStopping() {
		fail(exitTerminated, "the pod was stopped before the command had ended")
	}

	if mode == modeEnd {
		reap(killTimeout, killDescendants)
		return code
	}

	if allEnded := reap(reapTimeout, func() {}); !allEnded {
		detach(code)
		reapAll()
	}

	return code
}

// reapAll waits until there are no children.
func reapAll() {
	for {
		if _, err := syscall.Wait4(-1, nil, 0, nil); errors.Is(err, syscall.ECHILD) {
			return
		}
	}
}

// detach reports the exit code to the agent and closes the streams.
func detach(code int) {
	null, err := syscall.Open("/dev/null", syscall.O_RDWR, 0)
	if err != nil {
		return // the agent then waits for the background processes
	}

	for fd := range 3 {
		_ = syscall.Dup3(null, fd, 0)
	}

	_ = os.WriteFile("/proc/self/comm", []byte("exited-"+strconv.Itoa(code)), 0) // after an error, the agent waits
}

// runAsInit runs the container's program. When it ends, the kernel kills all remaining
// processes of the container.
func runAsInit(args []string) (code int) {
	signals := make(chan os.Signal, 64)
	signal.Notify(signals)

	commandPID := start(args)

	go func() {
		for s := range signals {
			// The Go runtime sends SIGURG to its own process.
			if n, ok := s.(syscall.Signal); ok && n != syscall.SIGCHLD && n != syscall.SIGURG {
				_ = syscall.Kill(commandPID, n) // fails if the process has ended
			}
		}
	}()

	return wait(commandPID)
}

func fail(code int, message string) {
	_, _ = os.Stderr.WriteString("clusterd-init: " + message + "\n")
	os.Exit(code)
}

func start(args []string) (pid int) {
	path, err := exec.LookPath(args[0])
	if err != nil {
		fail(exitNotFound, err.Error())
	}

	pid, err = syscall.ForkExec(path, args, &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}})
	if err != nil {
		fail(exitCannotStart, `exec: "`+args[0]+`": `+err.Error())
	}

	return pid
}

// wait reaps every child until the command has ended. It returns the exit code like a
// shell.
func wait(commandPID int) int {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, 0, nil)
		switch {
		case err == syscall.ECHILD:
			return exitCannotStart // impossible: no other process can wait for the command
		case err != nil || pid != commandPID:
			continue
		case status.Signaled():
			return 128 + int(status.Signal())
		default:
			return status.ExitStatus()
		}
	}
}

// reap waits until there are no children, and reports whether that succeeded within
// timeout. It calls kill whenever it finds that children still run.
func reap(timeout time.Duration, kill func()) bool {
	deadline := time.Now().Add(timeout)

	for {
		pid, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
		switch {
		case err == syscall.ECHILD:
			return true
		case time.Now().After(deadline):
			return false
		case pid <= 0: // the remaining children still run
			kill()
			time.Sleep(2 * time.Millisecond)
		}
	}
}

func killDescendants() {
	for _, p := range descendants(os.Getpid()) {
		_ = syscall.Kill(p.pid, syscall.SIGKILL) // fails if the process has ended
	}
}

// hangUp ends the processes of a session like a closed terminal does. Processes that
// ignore SIGHUP, as after nohup, and those with another session continue.
func hangUp(commandPID int) {
	self := os.Getpid()
	session, _ := unix.Getsid(self)
	for _, p := range descendants(self) {
		if p.session == session {
			_ = syscall.Kill(p.pid, syscall.SIGHUP)
			_ = syscall.Kill(p.pid, syscall.SIGCONT) // a stopped process would not receive SIGHUP
		}
	}

	time.Sleep(hangupTimeout)
	_ = syscall.Kill(commandPID, syscall.SIGKILL)
}
