//go:build linux

package main

import (
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// A one-off command must not start before its client has connected, or the client would miss output. So PID 1 of its
// container is "clusterd-init hold COMMAND", which only waits. Once the client is there, a second process,
// "clusterd-init resume", reads the command from the arguments of PID 1 and runs it.

// holdTimeout is how long a one-off command has to end when its pod stops. An interactive shell ignores SIGTERM.
const holdTimeout = 5 * time.Second

// hold keeps a container running until it gets a signal, and then ends its other processes.
func hold() {
	if os.Getpid() != 1 { // elsewhere, kill(-1) would hit every process of the user
		fail(exitUsage, "hold must be PID 1")
	}

	stop := make(chan os.Signal, 64)
	signal.Notify(stop)            // an image can declare any stop signal
	signal.Ignore(syscall.SIGCHLD) // the kernel then reaps orphans

	for s := range stop {
		if s != syscall.SIGURG { // the Go runtime sends it to its own process
			break
		}
	}

	// Mark the stop for isHoldStopping. If the write fails, the command's exit code is reported unchanged.
	_ = os.WriteFile("/proc/self/comm", []byte(stoppingName), 0)

	deadline := time.Now().Add(holdTimeout)

	err := syscall.Kill(-1, syscall.SIGTERM)
	for err == nil && time.Now().Before(deadline) {
		time.Sleep(20 * time.Millisecond)

		err = syscall.Kill(-1, 0) // fails once no other process is left
	}
}

// stoppingName is the process name of PID 1 after its signal. Unlike a file, it needs no writable directory.
const stoppingName = "hold-stopping"

// isHoldStopping reports whether PID 1 was told to stop. A command that exits with 0 after that may not have finished
// its work, so it must not count as a success.
func isHoldStopping() bool {
	name, _ := os.ReadFile("/proc/1/comm")
	return string(name) == stoppingName+"\n"
}

// resume replaces this process with the held command. It reads the command from the arguments of PID 1, because the
// runtime has added the image's entrypoint there.
func resume() {
	line, err := os.ReadFile("/proc/1/cmdline")
	if err != nil {
		fail(exitCannotStart, err.Error())
	}

	_, held, isHeld := strings.Cut(string(line), "\x00"+modeHold+"\x00")
	if !isHeld {
		fail(exitCannotStart, "the container holds no command")
	}

	args := strings.Split(strings.TrimSuffix(held, "\x00"), "\x00")

	path, err := exec.LookPath(args[0])
	if err != nil {
		fail(exitNotFound, err.Error())
	}

	err = syscall.Exec(path, args, os.Environ())
	fail(exitCannotStart, "exec: "+strconv.Quote(args[0])+": "+err.Error())
}
