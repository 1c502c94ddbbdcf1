// Package shutdown lets a command ask the agent to stop all pods.
//
// Before the machine shuts down, systemd stops nodeagent-pods.service, which runs
// "nodeagent stop-pods". That command writes a request file into the run directory, and the
// agent writes its progress into another file there. So an agent that is restarted meanwhile
// continues. The files are gone after a reboot.
//
// A logind inhibitor would allow only 5 seconds, and the agent's own unit also stops for upgrades.
package shutdown

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// Interval is how often the agent looks for a request, and writes its progress.
const Interval = 500 * time.Millisecond

// Progress is the agent's answer to a request to stop all pods.
type Progress struct {
	Running    []string `json:"running"`    // pods, as namespace/name
	Unreported int      `json:"unreported"` // stopped pods whose end the API server has not stored yet
}

func requestPath(runDir string) string  { return filepath.Join(runDir, "stop-pods") }
func progressPath(runDir string) string { return filepath.Join(runDir, "stop-pods.json") }

// Request asks the agent with this run directory to stop all pods. It discards the answer to an
// earlier request.
func Request(runDir string) error {
	if err := statefile.Remove(progressPath(runDir)); err != nil {
		return fmt.Errorf("request to stop all pods: %w", err)
	}

	if err := os.WriteFile(requestPath(runDir), nil, 0o600); err != nil {
		return fmt.Errorf("request to stop all pods: %w", err)
	}

	return nil
}

// Withdraw removes the request, if there is one. The agent then runs pods again.
func Withdraw(runDir string) error {
	if err := statefile.Remove(requestPath(runDir)); err != nil {
		return fmt.Errorf("withdraw the request to stop all pods: %w", err)
	}

	return nil
}

// IsRequested reports whether the agent is asked to stop all pods.
func IsRequested(runDir string) bool {
	_, err := os.Stat(requestPath(runDir))
	return err == nil
}

// WriteProgress answers a request.
func WriteProgress(runDir string, progress Progress) error {
	return statefile.Write(progressPath(runDir), progress)
}

// ReadProgress returns the agent's last answer and its time. ok is false if there is no valid answer.
func ReadProgress(runDir string) (progress Progress, at time.Time, ok bool) {
	info, err := os.Stat(progressPath(runDir))
	if err != nil {
		return progress, at, false
	}

	progress, ok, _ = statefile.Read[Progress](progressPath(runDir)) // the agent replaces a damaged file

	return progress, info.ModTime(), ok
}

// Agent is what stops the pods.
type Agent interface {
	// HandOverPods asks the cluster to replace the pods, and reports whether it has done so.
	HandOverPods() (isDone bool)
	// SetNodeShutdown sets whether all pods must stop.
	SetNodeShutdown(shutdown bool)
	// PodsToStop returns the fields of Progress.
	PodsToStop(ctx context.Context) (running []string, unreported int, err error)
}

// Responder answers requests in the agent's process.
type Responder struct {
	// HandsOver makes pods wait for their replacements before they stop. Set it before Run.
	HandsOver bool

	runDir  string
	agent   Agent
	changed func(isStopping bool)
	log     hclog.Logger
}

// NewResponder returns a Responder. When a request appears or is withdrawn, it calls changed before it tells the agent,
// so that the edge proxy learns of a shutdown before the pods stop. Nothing happens until Run.
func NewResponder(runDir string, agent Agent, changed func(isStopping bool), log hclog.Logger) *Responder {
	return &Responder{runDir: runDir, agent: agent, changed: changed, log: log}
}

// Run keeps all pods stopped while there is a request, until ctx ends.
func (r *Responder) Run(ctx context.Context) error {
	isStopping := false

	for {
		if isRequested := IsRequested(r.runDir); isRequested != isStopping {
			isStopping = isRequested
			r.changed(isStopping)

			if isStopping && r.HandsOver {
				r.handOver(ctx)

				// A withdrawn request, or a restart of the agent, must not stop the pods that are left.
				isStopping = IsRequested(r.runDir) && ctx.Err() == nil
				r.changed(isStopping)
			}

			r.agent.SetNodeShutdown(isStopping)
		}

		if isStopping {
			r.respond(ctx, 0)
		}

		if wait.SleepUntilTick(ctx, Interval) != nil {
			return nil
		}
	}
}

// handOverTimeout leaves half of the two minutes that clouds commonly give a machine for stopping its pods.
const handOverTimeout = time.Minute

// handOver waits until the pods are replaced, the request is withdrawn, or handOverTimeout has passed.
func (r *Responder) handOver(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()

	for IsRequested(r.runDir) {
		if isDone := r.agent.HandOverPods(); isDone {
			return
		}

		r.respond(ctx, 1) // a node without pods still has to report the shutdown

		if wait.Sleep(ctx, Interval) != nil {
			r.log.Warn("not all pods were replaced before the shutdown", "timeout", handOverTimeout)
			return
		}
	}
}

// respond writes the progress, with a number of further reports that the API server has yet to store.
func (r *Responder) respond(ctx context.Context, reports int) {
	running, unreported, err := r.agent.PodsToStop(ctx)
	if err == nil {
		err = WriteProgress(r.runDir, Progress{Running: running, Unreported: unreported + reports})
	}

	if err != nil {
		r.log.Debug("progress of stopping pods not written", "error", err)
	}
}
