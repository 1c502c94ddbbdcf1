//go:build linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/usage"
)

// process is a started process of the cluster.
type process struct {
	proc  procfs.Proc
	cmd   *exec.Cmd // nil if another process has started it
	log   string
	ended chan struct{} // closed when the process has exited
}

func run(program, log string, args ...string) (*process, error) {
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer out.Close()

	p := &process{cmd: exec.Command(program, args...), log: log, ended: make(chan struct{})}
	p.cmd.Stdout = out
	p.cmd.Stderr = out
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}

	if err := p.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w; build it with: make build", program, err)
	}

	if p.proc, err = procfs.NewProc(p.cmd.Process.Pid); err != nil {
		return nil, err
	}

	go func() {
		defer close(p.ended)

		_ = p.cmd.Wait() // its log has the cause
	}()

	return p, nil
}

// stopTimeout is how long a process may take to stop before it is killed.
const stopTimeout = 20 * time.Second

func (p *process) stop() {
	_ = p.cmd.Process.Signal(syscall.SIGTERM) // it may have exited

	select {
	case <-p.ended:
	case <-time.After(stopTimeout):
		_ = p.cmd.Process.Kill()
		<-p.ended
	}
}

// lowerPriority gives the process a third of the CPU weight of others, so that simulated nodes take less from the
// servers. Linux has a priority for each thread.
func (p *process) lowerPriority() {
	const nice = 5

	threads, _ := procfs.AllThreads(p.proc.PID) // none after it has exited
	for _, thread := range threads {
		_ = syscall.Setpriority(syscall.PRIO_PROCESS, thread.PID, nice) // it may have ended
	}
}

// readMemory returns the proportional set size of the process in MB.
func (p *process) readMemory() float64 {
	return float64(usage.ReadMemory(fmt.Sprint("/proc/", p.proc.PID)).Proportional) / 1e6
}

// readPeakMemory returns the largest resident set size since the start of the process in MB, with mapped files.
func (p *process) readPeakMemory() float64 {
	status, _ := p.proc.NewStatus() // zero after it has exited
	return float64(status.VmHWM) / 1e6
}

// readCPU returns the CPU time that the process has used.
func (p *process) readCPU() time.Duration {
	stat, _ := p.proc.Stat() // zero after it has exited
	return time.Duration(stat.CPUTime() * float64(time.Second))
}

func (p *process) readIO() procfs.ProcIO {
	counters, _ := p.proc.IO() // zero after it has exited
	return counters
}

// listTree returns the process and its descendants.
func (p *process) listTree() []*process {
	tree := []*process{p}
	all, _ := procfs.AllProcs() // run has opened /proc

	for _, other := range all {
		if stat, err := other.Stat(); err == nil && stat.PPID == p.proc.PID {
			tree = append(tree, (&process{proc: other}).listTree()...)
		}
	}

	return tree
}

func sum[N float64 | time.Duration](processes []*process, read func(*process) N) (total N) {
	for _, p := range processes {
		total += read(p)
	}

	return total
}

func sumCPU(processes []*process) time.Duration { return sum(processes, (*process).readCPU) }

// sumBytesRead returns what processes have read from connections and files.
func sumBytesRead(processes []*process) float64 {
	return sum(processes, func(p *process) float64 { return float64(p.readIO().RChar) })
}

// sumBytesWritten returns what processes have written to disks.
func sumBytesWritten(processes []*process) float64 {
	return sum(processes, func(p *process) float64 { return float64(p.readIO().WriteBytes) })
}
