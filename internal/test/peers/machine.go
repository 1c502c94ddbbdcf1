//go:build linux

package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/usage"
)

// machine is a server or a node: namespaces of all kinds but users, with a cgroup. The machines of
// `clusterd dev` have only a network of their own, which is not enough for a kubelet.
type machine struct {
	bootConfig

	number  int // 0 for the server
	logs    string
	init    *exec.Cmd
	input   io.WriteCloser
	stopped context.CancelFunc // declares that the end of init is no failure
	ended   chan struct{}      // closed when all processes have ended
}

// boot starts the init process. If it ends before powerOff, fail gets the cause.
func (m *machine) boot(searchPath []string, fail func(error)) (err error) {
	var stderr bytes.Buffer

	m.init = exec.Command("/proc/self/exe", initCommand)
	m.init.Dir = "/"
	m.init.Env = []string{"PATH=" + strings.Join(searchPath, ":")} // no GOGC or proxy of the user
	m.init.Stderr = &stderr
	m.init.SysProcAttr = &syscall.SysProcAttr{
		Setsid: true,
		Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS | syscall.CLONE_NEWNET |
			syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC,
	}

	if m.input, err = m.init.StdinPipe(); err != nil {
		return err
	}

	output, err := m.init.StdoutPipe()
	if err != nil {
		return err
	}

	if err := m.init.Start(); err != nil {
		return err
	}

	running, stopped := context.WithCancel(context.Background())
	m.stopped = stopped
	m.ended = make(chan struct{})

	go func() {
		defer close(m.ended)

		if err := m.init.Wait(); running.Err() == nil {
			fail(fmt.Errorf("machine %s: %w: %s", m.Hostname, err, bytes.TrimSpace(stderr.Bytes())))
		}
	}()

	if err := json.NewEncoder(m.input).Encode(m.bootConfig); err != nil {
		return err
	}

	// The init process prints one line when it has booted.
	if _, err = bufio.NewReader(output).ReadString('\n'); err != nil {
		<-m.ended // with the cause
	}

	return err
}

// start starts a daemon, and does not wait for it.
func (m *machine) start(path string, args ...string) error {
	log := filepath.Join(m.logs, m.Hostname+"-"+filepath.Base(path)+".log")
	return json.NewEncoder(m.input).Encode(daemon{Path: path, Args: args, Log: log})
}

// resolve returns the path at which this program finds a file of the machine.
func (m *machine) resolve(path string) string {
	return fmt.Sprintf("/proc/%d/root%s", m.init.Process.Pid, path)
}

// powerOff disconnects the machine, and then kills its processes. It does not wait for them.
// In this order other machines get no TCP resets, as after a real power cut.
func (m *machine) powerOff() error {
	m.stopped()

	err := m.disconnect()
	_ = m.init.Process.Kill() // it may have ended

	return err
}

// remove waits for the end of the processes after powerOff, and removes the cgroups.
func (m *machine) remove() error {
	select {
	case <-m.ended:
	case <-time.After(stepTimeout):
		return fmt.Errorf("the processes in the cgroup %s still run %s after SIGKILL", m.Cgroup, stepTimeout)
	}

	return retry(context.Background(), "the cgroups are removed", func() error {
		_, err := cgroup.Remove(cgroup.Root, m.Cgroup)
		return err
	})
}

// resources is what processes use.
type resources struct {
	usage.Memory

	cpuSeconds float64 // including children that have ended, such as runc and iptables
}

// readResources returns the sum of what the processes of machines use, without the app itself.
func readResources(machines ...*machine) (sum resources, err error) {
	for _, m := range machines {
		dir := m.resolve("/proc")

		proc, err := procfs.NewFS(dir)
		if err != nil {
			return sum, err
		}

		processes, err := proc.AllProcs()
		if err != nil {
			return sum, err
		}

		for _, process := range processes {
			stat, err := process.Stat()
			if errors.Is(err, os.ErrPermission) {
				return sum, err
			}

			if err != nil || stat.Comm == "nginx" || stat.PID == 1 {
				continue // it has ended, or is not the orchestrator's: nginx is the app, and PID 1 our own init
			}

			const ticksPerSecond = 100

			memory := usage.ReadMemory(fmt.Sprint(dir, "/", stat.PID))
			sum.Proportional += memory.Proportional
			sum.Anonymous += memory.Anonymous
			sum.cpuSeconds += stat.CPUTime() + float64(stat.CUTime+stat.CSTime)/ticksPerSecond
		}
	}

	return sum, nil
}
