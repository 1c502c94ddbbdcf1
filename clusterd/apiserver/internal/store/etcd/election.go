package etcd

import (
	"context"
	"iter"
	"time"

	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Servers that share an external etcd elect their leader with leases. The first server that
// creates a key with a lease is the leader until it resigns or the lease expires; the
// others wait in a queue. The contract of Store applies: an old leader may briefly not
// notice that it lost leadership, so its writes must compare a key that the new leader
// changes.

// leaderKey is the name below the root under which each candidate has a key.
const leaderKey = "leader"

// defaultLeaseSeconds is how long the others wait for a leader that does not respond. It is longer
// than an etcd cluster needs to elect its own leader.
const defaultLeaseSeconds = 3

// campaignRetry is the delay before a failed campaign is repeated.
const campaignRetry = 500 * time.Millisecond

// WatchLeadership implements store.Store. The first call makes this server a candidate until
// Close.
func (s *External) WatchLeadership(ctx context.Context) iter.Seq[bool] {
	return func(yield func(bool) bool) {
		s.campaigning.Do(func() { s.campaigns.Go(s.campaign) })

		wasLeader := false

		for isFirst := true; ; isFirst = false {
			isLeader, changed := s.leadership.Get()
			if isFirst || isLeader != wasLeader {
				if !yield(isLeader) {
					return
				}
			}

			wasLeader = isLeader

			select {
			case <-changed:
			case <-s.ctx.Done():
				if isLeader {
					yield(false)
				}

				return
			case <-ctx.Done():
				return
			}
		}
	}
}

// campaign takes part in elections until the store is closed.
func (s *External) campaign() {
	for s.ctx.Err() == nil {
		err := s.runTerm()
		if err == nil || s.ctx.Err() != nil {
			continue
		}

		s.log.Warn("leader election failed, retrying", "error", err, "retry_in", campaignRetry)

		_ = wait.Sleep(s.ctx, campaignRetry) // the loop checks the context
	}
}

// runTerm waits until this server is elected, and then until it resigns or loses the lease.
func (s *External) runTerm() error {
	lease, err := s.client.Grant(s.ctx, int64(s.leaseSeconds))
	if err != nil {
		return wrap("create the leader lease", err)
	}

	ttl := concurrency.WithTTL(s.leaseSeconds)

	session, err := concurrency.NewSession(s.client, concurrency.WithLease(lease.ID), ttl)
	if err != nil {
		return wrap("keep the leader lease", err)
	}
	defer session.Close() // lets the next candidate lead at once

	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()

	// Without its lease, this server is neither a candidate nor the leader any more.
	stopCancel := context.AfterFunc(session.Ctx(), cancel)
	defer stopCancel()

	if err := concurrency.NewElection(session, s.prefix+leaderKey).Campaign(ctx, s.name); err != nil {
		return wrap("wait for leadership", err)
	}

	s.leadership.Set(true)
	defer s.leadership.Set(false)

	select {
	case <-ctx.Done():
	case <-s.resign:
	}

	return nil
}

// TransferLeadership resigns if this server is the leader. The candidate that has waited
// longest becomes the leader.
func (s *External) TransferLeadership(ctx context.Context, _ string) error {
	isLeader, changed := s.leadership.Get()
	if !isLeader {
		return nil
	}

	select {
	case s.resign <- struct{}{}:
		return nil
	case <-changed:
		return nil
	case <-s.ctx.Done():
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
