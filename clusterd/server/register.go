package server

import (
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
)

const (
	statusInterval = time.Second     // between two updates of this server's status
	statusTimeout  = 5 * time.Second // for one update
	unreadyRetry   = time.Second     // before a request is repeated while the store is not ready
)

// register creates the admin token if one is due, writes the Server object of this server, and
// then updates its status.
func (s *Server) register(ctx context.Context) error {
	if err := s.ensureAdminToken(ctx); err != nil {
		return err
	}

	servers := client.Of(s.system, api.Servers)
	self := &api.Server{
		Meta: api.Meta{Name: s.cfg.Name},
		Spec: api.ServerSpec{Address: s.addr, Gossip: s.gossip.Addr(), Peer: s.peer},
		Status: api.ServerStatus{
			Version:          daemon.Version(),
			Level:            s.cfg.Level,
			StartedAt:        api.Now(),
			StoreAuthorities: s.storeAuthorities,
		},
	}

	err := s.retryUntilReady(ctx, func() error {
		_, err := servers.Put(ctx, self)
		return err
	})
	if err != nil {
		return err
	}

	// Settings on a read-only file system must not keep a server from running.
	if err := s.retryUntilReady(ctx, func() error { return s.recordClusterID(ctx) }); err != nil {
		s.log.Warn("ID of the cluster not recorded beside the settings", "error", err)
	}

	close(s.ready)

	disk := diskWatch{readAt: time.Now()}

	for {
		disk.observe(time.Now(), readSyncTotals)
		self.Status.SlowDisk = disk.isSlow()

		if err := s.updateStatus(ctx, self); err != nil {
			s.log.Debug("update of server status failed", "error", err)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-s.termChanged: // clients look for the leader as soon as the API answers
		case <-wait.NextTick(statusInterval):
		}
	}
}

// updateStatus writes the status of this server if it has changed.
func (s *Server) updateStatus(ctx context.Context, self *api.Server) error {
	listed := s.api.Self()
	if listed == nil { // it was deleted, or the cache lags
		return nil
	}

	status := self.Status
	status.Role = s.api.Role()
	status.StoreUsed = s.api.StoreUsed()
	status.Throttled = s.api.Throttled()
	status.Unreadable = s.api.Unreadable()
	status.Keys = s.creds.getKeyIDs()

	if s.snapshots != nil {
		status.Snapshots = s.snapshots.Status()
	}

	if status.Role == api.ServerLearner {
		status.Message = "copying the store; becomes a voter automatically afterwards"
	}

	status = keepVerdicts(status, listed.Status)
	if status == listed.Status {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	updated := *listed
	updated.Status = status
	_, err := client.Of(s.system, api.Servers).PutStatus(ctx, &updated)

	return err
}

// keepVerdicts returns a server's own status with what the leader has written about this process. A server that can
// write, but does not answer the leader, would otherwise alternate between dead and alive.
func keepVerdicts(own, listed api.ServerStatus) api.ServerStatus {
	if !listed.StartedAt.Equal(own.StartedAt) {
		return own
	}

	own.Partitioned = listed.Partitioned
	own.ClockSkew = listed.ClockSkew

	if listed.Role == api.ServerDead && own.Role != api.ServerLeader {
		own.Role = listed.Role
		own.Message = listed.Message
	}

	return own
}

// retryUntilReady calls f until it returns no error of code Unready.
func (s *Server) retryUntilReady(ctx context.Context, f func() error) error {
	for {
		err := f()
		if !api.Is(err, api.Unready) {
			return err
		}

		s.log.Warn("store not ready, retrying", "error", err)

		if err := wait.Sleep(ctx, unreadyRetry); err != nil {
			return err
		}
	}
}
