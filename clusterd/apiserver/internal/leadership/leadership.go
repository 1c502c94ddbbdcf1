// Package leadership manages the terms of the leader: it issues the fence token of each term, and grants run leases to
// nodes. A run lease is a node's time-limited permission to run containers that must not run twice; they are killed
// when it expires.
package leadership

import (
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Leadership tracks whether this server is the leader, starts its terms, and grants run leases
// during them.
type Leadership struct {
	Server string // name of this server
	Store  store.Store
	Cache  *state.Cache
	Log    hclog.Logger

	current *store.Leadership
	leases  Leases
}

// New returns the leadership of a server that grants run leases of the given length.
func New(server string, st store.Store, cache *state.Cache, lease time.Duration, log hclog.Logger) *Leadership {
	l := &Leadership{Server: server, Store: st, Cache: cache, Log: log, current: store.NewLeadership()}
	l.leases.table.Length = lease
	l.leases.table.Margin = LeaseMargin

	return l
}

// Run watches the leader election of the store until ctx ends.
func (l *Leadership) Run(ctx context.Context) {
	for isLeader := range l.Store.WatchLeadership(ctx) {
		l.current.Set(isLeader)
	}

	l.current.Set(false)
}

// IsLeader reports whether this server is the leader. For a short time two servers may consider
// themselves leaders; writes that must not overlap need a fence token, see Terms.
func (l *Leadership) IsLeader() bool {
	isLeader, _ := l.current.Get()
	return isLeader
}

// Terms yields a fence token when this server becomes the leader, and 0 when it stops being the
// leader, until ctx ends. Writes that carry the token in the header Clusterd-Fence fail as soon
// as another term has started. Run controllers only between a token and the following 0.
func (l *Leadership) Terms(ctx context.Context) iter.Seq[int64] {
	return func(yield func(int64) bool) {
		defer l.leases.endTerm()

		for {
			fence, err := l.waitForTerm(ctx)
			if err != nil {
				return
			}

			if !yield(fence) {
				return
			}

			isFenced, err := l.waitForEndOfTerm(ctx, fence)
			if err != nil {
				return
			}

			l.leases.endTerm()

			if !yield(0) {
				return
			}

			if isFenced { // two servers that consider themselves leaders must not alternate quickly
				_ = wait.Sleep(ctx, termRetry) // waitForTerm checks the context
			}
		}
	}
}

// termRetry is the delay before a term starts after a failure, or after the term of another server.
const termRetry = 500 * time.Millisecond

// waitForTerm waits until this server is the leader and has started a term. It returns the fence token,
// or the error of ctx.
func (l *Leadership) waitForTerm(ctx context.Context) (int64, error) {
	for ctx.Err() == nil {
		isLeader, changed := l.current.Get()
		if !isLeader {
			select {
			case <-ctx.Done():
			case <-changed:
			}

			continue
		}

		fence, previous, err := l.startTerm(ctx)
		if err == nil {
			l.leases.beginTerm(fence, previous)
			return fence, nil
		}

		l.Log.Warn("cannot start a term as the leader, retrying", "error", err, "retry_in", termRetry)
		_ = wait.Sleep(ctx, termRetry) // the loop checks the context
	}

	return 0, ctx.Err()
}

// waitForEndOfTerm waits until this server is no longer the leader, or is fenced: another server has
// started a term. Its only error is that of ctx.
func (l *Leadership) waitForEndOfTerm(ctx context.Context, fence int64) (isFenced bool, err error) {
	for ctx.Err() == nil {
		isLeader, leaderChanged := l.current.Get()
		cacheChanged := l.Cache.Changed()
		snap := l.Cache.Current()

		// A cache that has not reached this term yet still shows the previous leader's key.
		isFenced = snap != nil && snap.Revision >= fence && snap.RevisionOf(state.FenceKey) != fence
		if isFenced || !isLeader {
			return isFenced, nil
		}

		select {
		case <-ctx.Done():
		case <-leaderChanged:
		case <-cacheChanged:
		}
	}

	return false, ctx.Err()
}

// term is the value of the fence key.
type term struct {
	Server string       `json:"server"` // name of the leader
	Lease  api.Duration `json:"lease"`  // length of its run leases
}

// NewFenceTxn returns the transaction that starts a term. Its revision is the fence token.
func (l *Leadership) NewFenceTxn() store.Txn {
	value := term{Server: l.Server, Lease: api.Duration(l.leases.table.Length.String())}
	return store.Txn{Then: []store.Op{store.Put(state.FenceKey, state.Marshal(value))}}
}

// startTerm starts a term of this server. It returns the fence token, and the encoded term of
// the previous leader.
func (l *Leadership) startTerm(ctx context.Context) (fence int64, previous []byte, err error) {
	snap, err := l.Cache.Latest(ctx)
	if err != nil {
		return 0, nil, fmt.Errorf("read the fence key: %w", err)
	}

	if o := snap.Get(state.FenceKey); o != nil {
		previous = o.Value
	}

	// The new leader must wait for the run leases of the previous term to expire, and takes their length from previous.
	// So the commit must fail if another term has begun since the read.
	txn := l.NewFenceTxn()
	txn.If = []store.Compare{{Key: state.FenceKey, Revision: snap.RevisionOf(state.FenceKey)}}

	fence, err = l.Store.Commit(ctx, txn)

	return fence, previous, err
}
