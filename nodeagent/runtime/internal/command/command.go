//go:build linux

// Package command has what runtimes need to run a command in a container.
//
// Commands run below clusterd-init, which reaps their orphans. The program is mounted into every container.
package command

import (
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/stats"
)

// InitPath is the path of clusterd-init in a container.
const InitPath = runtime.InitPath

// StopSignal is the signal that makes clusterd-init end its command. Terminals and shells never send SIGPWR.
const StopSignal = syscall.SIGPWR

const (
	// StopTimeout is how long clusterd-init may take to end a command with all its processes. After that it
	// is killed, and they remain as orphans.
	StopTimeout = 20 * time.Second
	// HangUpTimeout applies instead if background processes are kept: clusterd-init then stays with them.
	HangUpTimeout = 3 * time.Second
)

// InitArgs returns the command line that runs a command below clusterd-init.
func InitArgs(command []string, keepBackground bool) []string {
	mode := "end"
	if keepBackground {
		mode = "keep"
	}

	return slices.Concat([]string{InitPath, mode}, command)
}

// ReadExit reports whether a command has ended while its background processes
// continue, and its exit code. clusterd-init sets both as its process name.
func ReadExit(pid int) (code int, exited bool) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
	if err != nil {
		return 0, false
	}

	n, err := fmt.Sscanf(string(b), "exited-%d", &code)

	return code, err == nil && n == 1
}

// IsInitFailure reports whether an exit code may mean that clusterd-init could not start
// its command. It reports that with 126, and like any Go program exits with 2 if it cannot create a thread.
func IsInitFailure(code int) bool { return code == 126 || code == 2 }

// startPIDs is how many processes and threads a command needs to start.
const startPIDs = 8

// CheckPIDLimit returns an error if the container has so many processes that no command
// can start in it.
func CheckPIDLimit(pid int) error {
	group, err := stats.OfProcess(pid)
	if err != nil {
		return nil // the container has ended
	}

	// Without the numbers, the limit cannot be blamed, so an error is dropped. A limit of 0 means none.
	used, limit, err := group.ReadPIDs()
	if err != nil || limit == 0 || used+startPIDs <= limit {
		return nil
	}

	return fmt.Errorf("%w: the container already has %d of %d processes and threads (limits.pids)",
		runtime.ErrCannotStart, used, limit)
}
