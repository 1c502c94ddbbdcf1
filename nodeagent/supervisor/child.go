//go:build linux

package supervisor

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	stopTimeout    = 10 * time.Second // between SIGTERM and SIGKILL
	minRestartWait = 100 * time.Millisecond
	maxRestartWait = 10 * time.Second
	stableAfter    = 10 * time.Second // a child that ran for this long restarts after minRestartWait
)

// child is a child process: this program with the arguments of one of its parts.
type child struct {
	name   string
	args   []string
	stdin  []byte
	output io.Writer  // standard output and error
	files  []*os.File // inherited from descriptor 3 on
	log    hclog.Logger

	// findDamage returns why no start of the child can succeed, or nil. It may be nil.
	findDamage func() error
}

// Run restarts the child whenever it exits. When ctx ends, it stops the child.
func (c *child) Run(ctx context.Context) error {
	delays := wait.Backoff{Min: minRestartWait, Max: maxRestartWait}

	for {
		if c.findDamage != nil {
			if err := c.findDamage(); err != nil {
				c.log.Error("child process not started", "child", c.name, "error", err)
				<-ctx.Done() // the agent keeps running, and reports the problem

				return nil
			}
		}

		startedAt := time.Now()

		err := c.runOnce(ctx)
		if ctx.Err() != nil {
			return nil
		}

		if time.Since(startedAt) > stableAfter {
			delays.Reset()
		}

		delay := delays.Next()
		c.log.Error("child process exited; restarting it", "child", c.name, "error", err, "restart_in", delay)

		if wait.Sleep(ctx, delay) != nil {
			return nil
		}
	}
}

// runOnce starts the child and waits until it exits.
func (c *child) runOnce(ctx context.Context) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}

	cmd := exec.Command(exe, c.args...)
	cmd.Stdin = bytes.NewReader(c.stdin)
	cmd.Stdout = c.output
	cmd.Stderr = c.output
	cmd.ExtraFiles = c.files

	// Only the supervisor needs the join token.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(kv string) bool { return strings.HasPrefix(kv, envToken+"=") })

	// With Pdeathsig, the kernel kills the child when the thread that started it ends. So
	// this goroutine keeps its thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	// With its own process group, the child does not get the Ctrl-C of a terminal, and is stopped in order.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	if err := cmd.Start(); err != nil {
		return err
	}

	c.log.Debug("child process started", "child", c.name, "pid", cmd.Process.Pid)

	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()

	select {
	case err := <-done:
		if err == nil {
			err = errors.New("exit status 0") // a child must never end by itself, and the log needs a cause
		}

		return err
	case <-ctx.Done():
	}

	_ = cmd.Process.Signal(syscall.SIGTERM) // fails if it has just exited
	select {
	case err = <-done:
	case <-time.After(stopTimeout):
		c.log.Warn("child process did not stop in time; killing it", "child", c.name)
		_ = cmd.Process.Kill()
		err = <-done
	}

	return err
}
