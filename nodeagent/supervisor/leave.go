//go:build linux

package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/gossip"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/process"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/hostfirewall"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/membership"
)

const (
	// leaveSignal asks a supervisor to leave the cluster and to end.
	leaveSignal = syscall.SIGUSR1
	// leftTimeout is how long a leaving node waits until the cluster confirms that. Then the
	// node may be deleted.
	leftTimeout = 5 * time.Second
	// endTimeout is how long a supervisor may take to end after it was asked to leave.
	endTimeout = time.Minute
)

// errLeave ends the supervisor because of leaveSignal.
var errLeave = errors.New("leaving")

// Leave asks the supervisor with this run directory to leave the cluster, and waits until it has
// ended. It reports whether the cluster has confirmed that the node has left.
func Leave(ctx context.Context, runDir string) (isConfirmed bool, err error) {
	lock := lockFileIn(runDir)
	if err := lock.signalHolder(leaveSignal); err != nil {
		return false, fmt.Errorf("no nodeagent is running with --run-dir %s: %w", runDir, err)
	}

	ctx, cancel := context.WithTimeout(ctx, endTimeout)
	defer cancel()

	if err := lock.waitForRelease(ctx); err != nil {
		return false, fmt.Errorf("nodeagent has not ended yet: %w", err)
	}

	return lock.hasLeft(), nil
}

// gossipLeaveTimeout limits how long a leaving node notifies the other gossip members.
const gossipLeaveTimeout = 4 * time.Second

// leave tells the cluster that the node leaves. Each step is tried, even if another one fails.
func (s *Supervisor) leave(ctx context.Context, g *gossip.Gossip) {
	s.log.Info("leaving the cluster")

	if err := g.Leave(gossipLeaveTimeout); err != nil {
		s.log.Warn("not all gossip members were notified", "error", err)
	}

	if err := s.confirmLeft(ctx); err != nil {
		s.log.Warn("the cluster has not confirmed yet that the node has left", "error", err)
	}

	if err := process.Remove(s.cfg.EdgeDirs()); err != nil {
		s.log.Warn("certificates of routes not deleted", "error", err)
	}

	if err := hostfirewall.Clean(); err != nil {
		s.log.Warn("rules for pods not removed from Docker's firewall", "error", err)
	}
}

// confirmLeft waits until the cluster reports that the node has left, and records that for Leave.
func (s *Supervisor) confirmLeft(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, leftTimeout)
	defer cancel()

	c, member, err := membership.NewClient(s.cfg.DataDir)
	if err != nil {
		return err
	}
	defer c.Close()

	for {
		n, err := client.Of(c, api.Nodes).Get(ctx, "", member.Name)

		// The servers reject the certificate of a deleted node.
		isDeleted := api.Is(err, api.NotFound) || api.Is(err, api.Unauthenticated)
		hasLeft := err == nil && n.Status.Health.Verdict == api.VerdictLeft

		if isDeleted || hasLeft {
			return s.lock.recordLeft()
		}

		if wait.Sleep(ctx, 200*time.Millisecond) != nil {
			return cmp.Or(err, ctx.Err())
		}
	}
}
