//go:build linux

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/membership"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/shutdown"
)

const (
	// stopAnswerTimeout is how long the agent may take to start and answer.
	stopAnswerTimeout = time.Minute
	// stopReportTimeout is how long stopped pods wait for the API server to store their end.
	stopReportTimeout = 5 * time.Second
)

// StopPods stops all pods of the node gracefully, and prints those that it waits for. If pods run
// without a supervisor, it runs one until they have stopped.
func (s *Supervisor) StopPods(ctx context.Context, out io.Writer) error {
	if _, err := os.Stat(membership.IdentityDir(s.cfg.DataDir)); errors.Is(err, fs.ErrNotExist) {
		return nil // the machine has not joined a cluster
	}

	if err := os.MkdirAll(s.cfg.RunDir, 0o711); err != nil {
		return fmt.Errorf("create the run directory: %w", err)
	}

	if _, err := s.lock.findHolder(); err == nil {
		return requestStop(ctx, s.cfg.RunDir, out)
	}

	if monitors, err := s.findMonitors(); err != nil || len(monitors) == 0 {
		return err // no pod is running
	}

	if err := s.usePreviousRuntime(); err != nil {
		return err
	}

	ctx, stop := context.WithCancelCause(ctx)
	done := make(chan error, 1)

	go func() {
		err := s.Run(ctx)
		stop(err)
		done <- err
	}()

	err := requestStop(ctx, s.cfg.RunDir, out)
	stop(nil)

	return errors.Join(err, <-done)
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

		isReportOver := progress.Unreported == 0 || time.Since(stoppedAt) > stopReportTimeout
		if !stoppedAt.IsZero() && isReportOver {
			fmt.Fprintln(out, "all pods have stopped")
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
