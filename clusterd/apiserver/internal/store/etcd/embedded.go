// Package etcd implements store.Store with an embedded etcd member, and with an external etcd. It is
// the only package that uses etcd. Programs reach it through package etcdstore, so that the API server
// can be linked without etcd.
//
// etcd changes a member's address only through a quorum, which is gone if most members have moved. So a member without
// a leader looks for the others, and writes their addresses into its own database (moves.go). We serve the peer port
// ourselves: etcd answers a message for another member as if the sender had been removed, so two servers that swap
// addresses would stop the cluster for good.
//
// Damaged files are found before etcd starts, and never repaired automatically: a new member would forget its votes.
//
// The revision of an external etcd also grows by the writes of others. So every commit there writes a marker key, and
// reads wait for the revision of that key.
package etcd

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.uber.org/zap"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
)

// Embedded is a Store with an embedded etcd member. Clients use a unix socket that only this
// user can access.
type Embedded struct {
	tree
	member *embed.Etcd
	peers  *peerServer
	// kv calls the member in this process, which needs half the CPU time of a loopback
	// connection.
	kv *clientv3.Client
	// watch uses the socket: the in-process watch stream of etcd 3.7 can deadlock when many
	// watches are cancelled at once.
	watch  *clientv3.Client
	socket string
	// readDisk returns the state of the disk with the member's data.
	readDisk func() (diskspace.Usage, error)

	measured atomic.Int64 // revision at the last call of Space

	closing  sync.Once
	closeErr error
}

var _ store.Store = (*Embedded)(nil)

// startTimeout is how long a member may take until it is ready. Replaying a large log takes
// seconds; waiting for other members takes longer.
const startTimeout = 2 * time.Minute

// Open starts the member and waits until it is ready.
func Open(ctx context.Context, c Config) (*Embedded, error) {
	if err := c.checkData(); err != nil {
		return nil, err
	}

	for {
		s, err := c.open(ctx)

		moved, ok := errors.AsType[movedError](err)
		if !ok {
			return s, err
		}

		if err := c.saveMoves(moved); err != nil {
			return nil, fmt.Errorf("save the new addresses of other members: %w", err)
		}
	}
}

// open is one attempt of Open. It returns a movedError if the member has to start again.
func (c Config) open(ctx context.Context) (*Embedded, error) {
	hadData := c.hasData()

	cfg, socket, err := c.embed()
	if err != nil {
		return nil, fmt.Errorf("configure etcd: %w", err)
	}

	peers, err := c.listenForPeers(ctx)
	if err != nil {
		removeSocketDir(socket)
		return nil, fmt.Errorf("start etcd: %w", err)
	}

	member, err := c.startMember(ctx, cfg)
	if err != nil {
		peers.close()
		removeSocketDir(socket)

		return nil, fmt.Errorf("start etcd: %w", err)
	}

	peers.serve(member.Server)

	s := &Embedded{member: member, peers: peers, kv: v3client.New(member.Server), socket: socket}
	if err := s.waitForMajority(ctx, c, hadData); err != nil {
		member.Server.HardStop() // otherwise Close waits until it is ready

		return nil, errors.Join(fmt.Errorf("start etcd: %w", err), s.Close())
	}

	s.watch, err = clientv3.New(clientv3.Config{Endpoints: []string{"unix://" + socket}, Logger: zap.NewNop()})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("connect to etcd: %w", err), s.Close())
	}

	s.tree = tree{keys: s.kv, changes: s.watch, errDamaged: store.ErrDamaged}
	s.readDisk = func() (diskspace.Usage, error) { return diskspace.Read(c.Dir) }

	return s, nil
}

// waitForMajority waits until the member has a quorum. A member that has run before passes its local data to
// c.WithoutMajority meanwhile, and so is useful however long it waits. Any other gives up after startTimeout.
func (s *Embedded) waitForMajority(ctx context.Context, c Config, hadData bool) error {
	if hadData && c.WithoutMajority != nil {
		stop := s.offerLocalData(ctx, c)
		defer stop()

		return s.connect(ctx, c)
	}

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()

	return s.connect(ctx, c)
}

// waitUntilReady waits until the member serves requests. It returns store.ErrRemoved if the member stops.
func (s *Embedded) waitUntilReady(ctx context.Context) (err error) {
	server := s.member.Server

	select {
	case <-server.ReadyNotify():
	case <-server.StopNotify(): // see Stopped
		return store.ErrRemoved
	case err = <-s.member.Err():
	case <-ctx.Done():
		err = ctx.Err()
	}

	select {
	case <-server.StoppingNotify(): // more specific than the error from Err
		return store.ErrRemoved
	default:
		return err
	}
}

// Intervals at which WatchLeadership checks whether this member still leads: etcd reports a new
// leader, but not the loss of one.
const (
	leaderPoll = 250 * time.Millisecond
	// soleMemberPoll is for a leader without other members: nobody can replace it before
	// one joins.
	soleMemberPoll = time.Second
)

// WatchLeadership implements store.Store. The leader is the raft leader.
func (s *Embedded) WatchLeadership(ctx context.Context) iter.Seq[bool] {
	return func(yield func(bool) bool) {
		server := s.member.Server
		wasLeader := false

		for isFirst := true; ; isFirst = false {
			// Get the channel first, or a change right after the check would be missed.
			changed := server.LeaderChangedNotify()
			isLeader := server.Leader() == server.MemberID()

			if isFirst || isLeader != wasLeader {
				if !yield(isLeader) {
					return
				}
			}

			wasLeader = isLeader

			var poll <-chan time.Time // nil on followers, which learn of every new leader from etcd

			switch {
			case isLeader && len(server.Cluster().Members()) == 1:
				poll = wait.NextTick(soleMemberPoll)
			case isLeader:
				poll = wait.NextTick(leaderPoll)
			}

			select {
			case <-changed:
			case <-poll:
			case <-server.StopNotify():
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

// Stopped implements store.Store. A member also stops when it is removed from the cluster.
func (s *Embedded) Stopped() <-chan struct{} { return s.member.Server.StopNotify() }

// Close stops the member. It may be called more than once.
func (s *Embedded) Close() error {
	s.closing.Do(func() { s.closeErr = s.close() })
	return s.closeErr
}

func (s *Embedded) close() error {
	var err error
	if s.watch != nil { // nil if open has failed
		err = s.watch.Close()
	}

	err = errors.Join(err, s.kv.Close())
	s.member.Close()
	s.peers.close()
	removeSocketDir(s.socket)

	// An etcd client without a connection, such as kv, returns its own cancellation from a successful Close.
	if errors.Is(err, context.Canceled) {
		err = nil
	}

	return err
}
