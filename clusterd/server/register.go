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
	statusInterval = time.Second     // between two updates of the servers' statuses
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
		Meta:   api.Meta{Name: s.cfg.Name},
		Spec:   api.ServerSpec{Address: s.addr, Gossip: s.gossip.Addr(), Peer: s.peer},
		Status: api.ServerStatus{Version: daemon.Version(), Level: s.cfg.Level, StartedAt: api.Now()},
	}

	err := s.retryUntilReady(ctx, func() error {
		_, err := servers.Put(ctx, self)
		return err
	})
	if err != nil {
		return err
	}

	close(s.ready)

	var seen serverList
	for {
		if err := s.updateServers(ctx, self, &seen); err != nil {
			s.log.Debug("update of server status failed", "error", err)
		}

		if wait.SleepUntilTick(ctx, statusInterval) != nil {
			return nil
		}
	}
}

// serverList is a list of the servers at a revision.
type serverList struct {
	all      []*api.Server
	revision int64
}

// updateServers writes the status of this server if it has changed. The leader also marks
// unreachable servers as dead, and the previous leader as a follower. The servers are
// listed again only after a change of the cluster.
func (s *Server) updateServers(ctx context.Context, self *api.Server, seen *serverList) error {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	self.Status.Role = s.api.Role()
	self.Status.StoreUsed = s.api.StoreUsed()
	self.Status.Keys = s.creds.getKeyIDs()
	self.Status.Message = ""

	if s.snapshots != nil {
		self.Status.Snapshots = s.snapshots.Status()
	}

	if self.Status.Role == api.ServerLearner {
		self.Status.Message = "copying the store; becomes a voter automatically afterwards"
	}

	servers := client.Of(s.system, api.Servers)
	if s.api.Revision() != seen.revision {
		// This server's cache is enough: if it lags, its revision changes later, and the servers are listed again.
		all, revision, err := servers.List(ctx, "", client.Filter{"stale": {"true"}})
		if err != nil {
			return err
		}

		*seen = serverList{all: all, revision: revision}
	}

	for _, listed := range seen.all {
		status := s.computeStatus(self, listed)
		if status == listed.Status {
			continue
		}

		if status.Role == api.ServerDead {
			s.log.Warn("server unreachable", "server", listed.Meta.Name, "address", listed.Spec.Address)
		}

		updated := *listed // the list is used again
		updated.Status = status

		if _, err := servers.PutStatus(ctx, &updated); err != nil {
			return err
		}
	}

	return nil
}

// computeStatus returns the status that a listed server should have, as far as this one knows.
func (s *Server) computeStatus(self, listed *api.Server) api.ServerStatus {
	name := listed.Meta.Name
	if name == self.Meta.Name {
		return self.Status
	}

	status := listed.Status
	// A dead server that returns writes its own status again.
	if self.Status.Role != api.ServerLeader || status.Role == api.ServerDead {
		return status
	}

	// The creation time lets isDead ignore reports about a previous server with the same name.
	if s.signals.isDead(name, listed.Meta.CreatedAt) {
		status.Role = api.ServerDead
		status.Message = "unreachable for the other servers: start it again, " +
			"or remove it with clusterd delete server " + name
	} else if status.Role == api.ServerLeader {
		status.Role = s.getFollowerRole() // the previous leader may be unable to update its status
	}

	return status
}

// getFollowerRole returns the role of a running server that is not the leader.
func (s *Server) getFollowerRole() api.ServerRole {
	// The servers are not members of an external etcd, so they have no vote.
	if s.cfg.Etcd.isSet() {
		return api.ServerStandby
	}

	return api.ServerVoter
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
