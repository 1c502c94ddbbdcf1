//go:build linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// process is a started process of the cluster.
type process struct {
	cmd   *exec.Cmd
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

	go func() { p.cmd.Wait(); close(p.ended) }()

	return p, nil
}

// stopTimeout is how long a process may take to stop before it is killed.
const stopTimeout = 20 * time.Second

func (p *process) stop() {
	p.cmd.Process.Signal(syscall.SIGTERM)

	select {
	case <-p.ended:
	case <-time.After(stopTimeout):
		p.cmd.Process.Kill()
		<-p.ended
	}
}

// memory returns the proportional set size of the process in MB, so that a sum counts
// shared pages only once. It excludes the pages of the store's database, which the kernel
// can drop at any time.
func (p *process) memory() float64 {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps", p.cmd.Process.Pid))
	if err != nil {
		return 0
	}

	sum := 0
	database := false
	for line := range strings.Lines(string(b)) {
		switch f := strings.Fields(line); {
		case !strings.HasSuffix(f[0], ":"): // first line of a mapping, with the file at its end
			database = strings.HasSuffix(f[len(f)-1], "/snap/db")
		case f[0] == "Pss:" && !database:
			kb, _ := strconv.Atoi(f[1])
			sum += kb
		}
	}

	return float64(sum) / 1000
}

// ticks is the number of clock ticks per second in /proc.
const ticks = 100

// cpu returns the CPU time that the process has used.
func (p *process) cpu() time.Duration {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.cmd.Process.Pid))
	if err != nil {
		return 0
	}

	_, after, _ := strings.Cut(string(b), ") ") // the process name may contain spaces

	f := strings.Fields(after)
	if len(f) < 13 {
		return 0
	}

	user, _ := strconv.Atoi(f[11])
	system, _ := strconv.Atoi(f[12])

	return time.Duration(user+system) * time.Second / ticks
}
