//go:build linux

package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/membership"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/shutdown"
)

const (
	// stopAnswerTimeout is how long one agent may take to exit, and the next one to start and answer.
	stopAnswerTimeout = 90 * time.Second
	// takeOverDelay lets systemd restart a crashed supervisor, which has the environment of its unit.
	takeOverDelay = 2 * time.Second
	// stopReportTimeout is how long stopped pods wait for the API server to store their end.
	stopReportTimeout = 5 * time.Second
)

var errNoPods = errors.New("no pod is running")

// StopPods stops all pods of the node gracefully, and prints those that it waits for. If pods run
// without a supervisor, it runs one until they have stopped. That can begin at any time:
// "systemctl stop nodeagent nodeagent-pods" calls StopPods while the supervisor is exiting.
func (s *Supervisor) StopPods(ctx context.Context, out io.Writer) error {
	if _, err := os.Stat(membership.IdentityDir(s.cfg.DataDir)); errors.Is(err, fs.ErrNotExist) {
		return nil // the machine has not joined a cluster
	}

	// The mode lets containers in user namespaces, which are not root on the node, traverse the directory.
	if err := os.MkdirAll(s.cfg.RunDir, 0o711); err != nil {
		return fmt.Errorf("create the run directory: %w", err)
	}

	ctx, stop := context.WithCancel(ctx)
	done := make(chan error, 1)

	go func() {
		done <- s.takeOver(ctx)
		stop()
	}()

	err := requestStop(ctx, s.cfg.RunDir, out)
	stop()

	// If takeOver has ended the wait, its error is the cause.
	if takeOverErr := <-done; errors.Is(err, context.Canceled) {
		err = cmp.Or(takeOverErr, err)
	}

	if err != nil && !errors.Is(err, errNoPods) {
		return err
	}

	fmt.Fprintln(out, "all pods have stopped")

	return nil
}

// takeOver waits until the node has no supervisor, and then runs one until ctx ends. It returns errNoPods
// if none is needed.
func (s *Supervisor) takeOver(ctx context.Context) error {
	for {
		// Without a lock file, no supervisor holds the lock.
		if err := s.lock.waitForRelease(ctx); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}

		// Each running container has a monitor process, such as its shim. Without any, no pod is left to stop.
		if monitors, err := s.findMonitors(); err != nil || len(monitors) == 0 {
			return cmp.Or(err, errNoPods)
		}

		if err := wait.Sleep(ctx, takeOverDelay); err != nil {
			return err
		}

		// The configuration may name another container runtime than the one that has the running pods.
		if err := s.usePreviousRuntime(); err != nil {
			return err
		}

		// errLocked means that another supervisor has started meanwhile. It may exit too, so keep watching.
		if err := s.Run(ctx); !errors.Is(err, errLocked) {
			return err
		}
	}
}

// requestStop makes the agent stop all pods and waits until none is left.
func requestStop(ctx context.Context, runDir string, out io.Writer) error {
	if err := shutdown.Request(runDir); err != nil {
		return err
	}

	var stoppedAt time.Time // when the last pod stopped; zero: pods are running
	answeredAt := time.Now()
	printed := ""

	for {
		progress, at, ok := shutdown.ReadProgress(runDir)
		if at.After(answeredAt) {
			answeredAt = at
		}

		running := strings.Join(progress.Running, ", ")
		switch {
		case !ok || running != "":
			stoppedAt = time.Time{}
		case stoppedAt.IsZero():
			stoppedAt = time.Now()
		}

		// The servers may be shutting down too, and must not hold up this machine.
		isReportOver := progress.Unreported == 0 || time.Since(stoppedAt) > stopReportTimeout
		if !stoppedAt.IsZero() && isReportOver {
			return nil
		}

		if running != printed && running != "" {
			fmt.Fprintln(out, "waiting for pods to stop:", running)
		}

		printed = running

		if time.Since(answeredAt) > stopAnswerTimeout {
			return fmt.Errorf("the agent has not answered for %s: see journalctl -u nodeagent", stopAnswerTimeout)
		}

		if err := wait.Sleep(ctx, shutdown.Interval/5); err != nil {
			return err
		}
	}
}
