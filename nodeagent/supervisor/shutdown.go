//go:build linux

package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// Before the machine shuts down, systemd stops nodeagent-pods.service, which runs
// "nodeagent stop-pods". That command writes a request file into the run directory, and the
// agent writes its progress into another file there. So an agent that is restarted meanwhile
// continues. The files are gone after a reboot.

const (
	stopInterval = 500 * time.Millisecond
	// stopAnswerTimeout is how long the agent may take to start and answer.
	stopAnswerTimeout = time.Minute
	// stopReportTimeout is how long stopped pods wait for the API server to store their end.
	stopReportTimeout = 5 * time.Second
)

// stopProgress is the agent's answer to a request to stop all pods.
type stopProgress struct {
	Running    []string `json:"running"`    // pods, as namespace/name
	Unreported int      `json:"unreported"` // stopped pods whose end the API server has not stored yet
}

func (s *settings) stopRequestFile() string  { return filepath.Join(s.RunDir, "stop-pods") }
func (s *settings) stopProgressFile() string { return filepath.Join(s.RunDir, "stop-pods.json") }

func (s *settings) isStopRequested() bool {
	_, err := os.Stat(s.stopRequestFile())
	return err == nil
}

// followStopRequest stops all pods while the request file exists.
func (s *settings) followStopRequest(ctx context.Context, a *agent.Agent, log hclog.Logger) error {
	for stopping := false; ; {
		if requested := s.isStopRequested(); requested != stopping {
			stopping = requested
			a.SetNodeShutdown(stopping)
		}

		if stopping {
			if err := s.answerStopRequest(ctx, a); err != nil {
				log.Debug("progress of stopping pods not written", "error", err)
			}
		}

		select {
		case <-ctx.Done():
			return nil
		case <-time.After(stopInterval):
		}
	}
}

func (s *settings) answerStopRequest(ctx context.Context, a *agent.Agent) error {
	running, unreported, err := a.PodsToStop(ctx)
	if err != nil {
		return err
	}

	return statefile.Write(s.stopProgressFile(), stopProgress{running, unreported})
}

// stopPods makes the agent stop all pods and waits until none is left. It prints the pods
// that it waits for.
func (s *settings) stopPods(ctx context.Context, out io.Writer) error {
	if err := os.Remove(s.stopProgressFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	if err := os.WriteFile(s.stopRequestFile(), nil, 0o600); err != nil {
		return err
	}

	var stoppedAt time.Time // when the last pod stopped; zero: pods are running
	answered := time.Now()
	last := ""
	for {
		progress, at, err := s.readStopProgress()
		if at.After(answered) {
			answered = at
		}

		waiting := strings.Join(progress.Running, ", ")
		switch {
		case err != nil || waiting != "":
			stoppedAt = time.Time{}
		case stoppedAt.IsZero():
			stoppedAt = time.Now()
		}

		if !stoppedAt.IsZero() && (progress.Unreported == 0 || time.Since(stoppedAt) > stopReportTimeout) {
			fmt.Fprintln(out, "all pods have stopped")
			return nil
		}

		if waiting != last && waiting != "" {
			fmt.Fprintln(out, "waiting for pods to stop:", waiting)
		}

		last = waiting

		if time.Since(answered) > stopAnswerTimeout {
			return fmt.Errorf("the agent has not answered for %s: see journalctl -u nodeagent", stopAnswerTimeout)
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(stopInterval / 5):
		}
	}
}

// readStopProgress returns the agent's last answer and its time.
func (s *settings) readStopProgress() (p stopProgress, at time.Time, err error) {
	info, err := os.Stat(s.stopProgressFile())
	if err != nil {
		return p, at, err
	}

	b, err := os.ReadFile(s.stopProgressFile())
	if err == nil {
		err = json.Unmarshal(b, &p)
	}

	return p, info.ModTime(), err
}

// withAgent calls f while a nodeagent is running. If there is none, it starts one until f
// returns. If no pod is running either, it does nothing.
func (s *settings) withAgent(ctx context.Context, log hclog.Logger, f func(context.Context) error) error {
	if _, err := s.findSupervisor(); err == nil {
		return f(ctx)
	}

	if shims, err := s.findShims(); err != nil || len(shims) == 0 {
		return err // no pod is running
	}

	ctx, stop := context.WithCancelCause(ctx)
	done := make(chan error, 1)
	go func() {
		err := s.supervise(ctx, log)
		stop(err)
		done <- err
	}()
	err := f(ctx)
	stop(nil)

	return errors.Join(err, <-done)
}

func newStopPodsCommand() *cobra.Command {
	var s settings
	cmd := &cobra.Command{
		Use:   "stop-pods",
		Short: "Stop all pods of this machine gracefully (systemd runs this before a shutdown)",
		Long: `Stop all pods of this machine gracefully: services stop sending them new connections,
then their containers are signalled in order and have their grace period. Other nodes
run the replacements. This machine gets no pods until the next boot, or until
"nodeagent start-pods".`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			log, err := s.Log.New("nodeagent", os.Stderr)
			if err == nil {
				err = s.complete()
			}

			if err != nil {
				return err
			}

			if _, err := os.Stat(s.identityDir()); errors.Is(err, fs.ErrNotExist) {
				return nil // the machine has not joined a cluster
			}

			if err := os.MkdirAll(s.RunDir, 0o711); err != nil {
				return err
			}

			return s.withAgent(cmd.Context(), log, func(ctx context.Context) error {
				return s.stopPods(ctx, cmd.OutOrStdout())
			})
		},
	}
	s.register(cmd)

	return cmd
}

func newStartPodsCommand() *cobra.Command {
	var s settings
	cmd := &cobra.Command{
		Use:   "start-pods",
		Short: "Allow pods on this machine again after stop-pods",
		Args:  cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if err := os.Remove(s.stopRequestFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}

			return nil
		},
	}
	s.register(cmd)

	return cmd
}
