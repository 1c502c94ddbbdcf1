package server

import (
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
)

// register creates the admin token if one is due, writes the Server object of this server, and
// then updates its status.
func (s *Server) register(ctx context.Context) error {
	if err := s.ensureAdminToken(ctx); err != nil {
		return err
	}

	servers := client.Of(s.system, api.Servers)
	me := &api.Server{
		Meta:   api.Meta{Name: s.cfg.Name},
		Spec:   api.ServerSpec{Address: s.addr, Gossip: s.gossip.Addr(), Peer: s.peer},
		Status: api.ServerStatus{Version: daemon.Version(), Level: s.cfg.Level, StartedAt: api.Now()},
	}
	if err := s.retryUntilReady(ctx, func() error { _, err := servers.Put(ctx, me); return err }); err != nil {
		return err
	}

	close(s.ready)
	t := time.NewTicker(time.Second)
	defer t.Stop()

	var seen serverList
	for {
		if err := s.updateServers(ctx, me, &seen); err != nil {
			s.log.Debug("update of server status failed", "error", err)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-t.C:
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
func (s *Server) updateServers(ctx context.Context, me *api.Server, seen *serverList) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	role := s.api.Role()
	me.Status.Role = role

	me.Status.StoreUsed = s.api.StoreUsed()
	me.Status.Keys = s.creds.getKeyIDs()
	me.Status.Message = ""
	if role == api.ServerLearner {
		me.Status.Message = "copying the store; becomes a voter automatically afterwards"
	}

	servers := client.Of(s.system, api.Servers)
	if s.api.Revision() != seen.revision {
		all, revision, err := servers.List(ctx, "", client.Filter{"stale": {"true"}})
		if err != nil {
			return err
		}

		*seen = serverList{all, revision}
	}

	for _, listed := range seen.all {
		changed := *listed // the list is used again

		other := &changed
		switch {
		case other.Meta.Name == s.cfg.Name && other.Status != me.Status:
			other.Status = me.Status
		case other.Meta.Name != s.cfg.Name && role == api.ServerLeader && other.Status.Role != api.ServerDead &&
			s.signals.isDead(other.Meta.Name, other.Meta.CreatedAt):
			s.log.Warn("server unreachable", "server", other.Meta.Name, "address", other.Spec.Address)
			other.Status.Role = api.ServerDead
			other.Status.Message = "unreachable for the other servers: start it again, or remove it with clusterd delete server " +
				other.Meta.Name
		case other.Meta.Name != s.cfg.Name && role == api.ServerLeader && other.Status.Role == api.ServerLeader:
			other.Status.Role = s.getFollowerRole() // the previous leader may be unable to update its status
		default:
			continue
		}

		if _, err := servers.PutStatus(ctx, other); err != nil {
			return err
		}
	}

	return nil
}

// getFollowerRole returns the role of a running server that is not the leader.
func (s *Server) getFollowerRole() api.ServerRole {
	if len(s.cfg.Etcd.Endpoints) > 0 {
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

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second):
		}
	}
}
