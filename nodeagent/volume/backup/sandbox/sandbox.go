//go:build linux

// Package sandbox runs a program of the node with the settings and the files of a team.
//
// Invariants:
//   - The program sees its mounts, and read-only the node's libraries and certificate authorities. It sees no other
//     file or process.
//   - Its only way to the network is a proxy, which connects through Sandbox.Dial.
//   - It has only the given capabilities, limited memory and processes, and a small share of the CPU.
//   - It ends with the agent.
package sandbox

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
)

var limits = cgroup.Limits{Memory: 2 << 30, Processes: 256, MilliCPU: 100}

// Sandbox has what a program may use.
type Sandbox struct {
	// Hostname must be unique among the programs that run at one time. They cannot see each other's processes, so a
	// program would conclude that another one with its host name has ended.
	Hostname     string
	Cgroup       string // is created for the program
	Mounts       []Mount
	Capabilities []int // such as unix.CAP_CHOWN
	// Dial connects to a host:port for the program, or refuses that.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// Mount is a file or directory of the node in the sandbox, without what is mounted below it.
type Mount struct {
	Source     string
	Target     string
	IsWritable bool
}

// Start is like cmd.Start, but runs the command in a new sandbox. cmd.Dir is a path in it.
func (s Sandbox) Start(cmd *exec.Cmd) error {
	if cmd.Err != nil {
		return cmd.Err
	}

	cmd.Env = append(cmd.Env, "HTTP_PROXY=http://"+proxyAddress, "HTTPS_PROXY=http://"+proxyAddress)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID, Pdeathsig: unix.SIGKILL}

	// The thread sends twice, at the start and at the end of the program. Only the first value is read.
	started := make(chan error, 2)

	// Go cannot run code between fork and exec. So a thread is confined first, and the process inherits its namespaces
	// and restrictions.
	go func() {
		started <- thread.Run(func() error { return s.runOnThread(cmd, func() { started <- nil }) })
	}()

	if err := <-started; err != nil {
		return err
	}

	if err := s.limit(cmd.Process.Pid); err != nil {
		_ = cmd.Process.Kill() // it may have ended
		_ = cmd.Wait()

		return err
	}

	return nil
}

// runOnThread confines its thread for good, and starts the command. It returns only when the command has ended, because
// Pdeathsig kills a process when the thread that started it ends.
func (s Sandbox) runOnThread(cmd *exec.Cmd, onStart func()) error {
	if err := s.enterNamespaces(cmd.Path); err != nil {
		return fmt.Errorf("create the sandbox: %w", err)
	}

	stopProxy, err := startProxy(s.Dial)
	if err != nil {
		return fmt.Errorf("start the proxy of the sandbox: %w", err)
	}
	defer stopProxy()

	if err := errors.Join(limitCapabilities(s.Capabilities), filterSystemCalls()); err != nil {
		return fmt.Errorf("drop the privileges of the sandbox: %w", err)
	}

	if err := cmd.Start(); err != nil {
		return err
	}

	pid := cmd.Process.Pid
	onStart()

	for {
		err := unix.Waitid(unix.P_PID, pid, nil, unix.WEXITED|unix.WNOWAIT, nil) // cmd.Wait gets the result
		if !errors.Is(err, unix.EINTR) {
			return nil
		}
	}
}

func (s Sandbox) enterNamespaces(program string) error {
	trees, err := cloneTrees(append(listSystemMounts(program), s.Mounts...))
	defer closeTrees(trees)

	if err != nil {
		return err
	}

	if err := unix.Unshare(unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWIPC | unix.CLONE_NEWUTS); err != nil {
		return fmt.Errorf("create namespaces: %w", err)
	}

	if err := unix.Sethostname([]byte(s.Hostname)); err != nil {
		return fmt.Errorf("set the host name: %w", err)
	}

	return replaceRoot(trees)
}

// limitCapabilities limits what the programs have that this thread starts.
func limitCapabilities(keep []int) error {
	const maxCapabilities = 64

	for capability := range maxCapabilities {
		if slices.Contains(keep, capability) {
			continue
		}

		err := unix.Prctl(unix.PR_CAPBSET_DROP, uintptr(capability), 0, 0, 0)
		if err != nil && !errors.Is(err, unix.EINVAL) { // the kernel has no such capability
			return err
		}
	}

	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}

	var sets [2]unix.CapUserData
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return err
	}

	// A program of root gets the inheritable capabilities despite the bounding set: see capabilities(7).
	sets[0].Inheritable = 0
	sets[1].Inheritable = 0

	return errors.Join(unix.Capset(&header, &sets[0]), unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
}

// limit moves a process into the cgroup, and makes it the first that the kernel kills when the node lacks memory.
func (s Sandbox) limit(pid int) error {
	err := errors.Join(
		cgroup.Confine(cgroup.Root, s.Cgroup, pid, limits),
		os.WriteFile("/proc/"+strconv.Itoa(pid)+"/oom_score_adj", []byte("1000"), 0),
	)
	if errors.Is(err, unix.ESRCH) { // it has ended already
		return nil
	}

	return err
}

// Close removes what remains after the last program has ended.
func (s Sandbox) Close() { cgroup.RemoveIfEmpty(cgroup.Root, s.Cgroup) }
