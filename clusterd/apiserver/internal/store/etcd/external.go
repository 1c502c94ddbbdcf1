package etcd

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// External is a Store in an external etcd, which may be shared by several servers and other
// programs. Its operator manages members, quota and backups.
// Other programs raise etcd's revision, too. So each commit also writes the revision key, whose revision is the newest
// one that the watches of this store can reach.
type External struct {
	tree
	client *clientv3.Client
	name   string
	log    hclog.Logger

	newestRevision atomic.Int64 // newest revision that was returned
	watches        atomic.Int64 // number of watches that were started

	campaigning  sync.Once
	campaigns    sync.WaitGroup
	leadership   *store.Leadership
	leaseSeconds int
	resign       chan struct{} // receives a token when the leader should resign

	ctx      context.Context // cancelled by Close, or when etcd has lost writes
	stop     context.CancelFunc
	closing  sync.Once
	closeErr error
}

var (
	_ store.Store                 = (*External)(nil)
	_ store.LeadershipTransferrer = (*External)(nil)
)

// errTransactionLimits is returned if etcd's default limits are too low for large
// transactions.
var errTransactionLimits = fmt.Errorf(
	"%w: start its members with --max-txn-ops=%d --max-request-bytes=%d",
	store.ErrLimitsTooLow, maxExternalOps, maxRequest,
)

// Errors of authentication and authorization in etcd.
var (
	errNoUser = fmt.Errorf("%w: etcd requires a user: set --etcd-username and --etcd-password-file", store.ErrAuth)
	errLogin  = fmt.Errorf(
		"%w: unknown user or wrong password: check --etcd-username with etcdctl user list, "+
			"and set the password of --etcd-password-file with etcdctl user passwd",
		store.ErrAuth,
	)
	errPermission = fmt.Errorf(
		"%w: the user must be allowed to read and write all keys below --etcd-prefix: "+
			"etcdctl role grant-permission ROLE readwrite --prefix=true PREFIX/, and etcdctl user grant-role USER ROLE",
		store.ErrAuth,
	)
	errToken = fmt.Errorf("%w: it rejected the auth token (expired or revoked)", store.ErrAuth)
)

// maxExternalOps is store.MaxOps with room for the revision key.
const maxExternalOps = 1024

// Timeouts and retries for requests to etcd.
const (
	// openTimeout is how long a server waits at its start for an etcd that may only be slow.
	openTimeout = time.Minute
	openRetry   = time.Second
	dialTimeout = 2 * time.Second
	closeWait   = 3 * time.Second
	tokenRetry  = 50 * time.Millisecond
	tokenTries  = 20
)

// OpenExternal connects to etcd, and checks that it accepts the writes of clusterd.
func OpenExternal(ctx context.Context, c ExternalConfig) (*External, error) {
	conf, err := c.clientConfig()
	if err != nil {
		return nil, err
	}

	log := c.Log
	if log == nil {
		log = hclog.NewNullLogger()
	}

	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()

	if err := retryWhileSlow(ctx, log, func() error { return checkReachable(ctx, conf) }); err != nil {
		return nil, err
	}

	target := "etcd at " + strings.Join(c.Endpoints, ", ")
	if c.Username != "" {
		target += " as " + c.Username
	}

	var client *clientv3.Client

	// etcd cannot authenticate clients while it elects a leader. The client gives up after dialTimeout.
	err = retryWhileSlow(ctx, log, func() error {
		client, err = clientv3.New(conf)
		return wrap("authenticate", err)
	})
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", target, err)
	}

	s := &External{
		tree: tree{
			keys:        client,
			changes:     client,
			prefix:      c.Prefix + "/",
			objects:     c.Prefix + "/objects",
			revisionKey: c.Prefix + "/revision",
			errDamaged:  errDamagedMember,
		},
		client:       client,
		name:         c.Name,
		log:          log,
		leadership:   store.NewLeadership(),
		leaseSeconds: defaultLeaseSeconds,
		resign:       make(chan struct{}),
	}

	s.ctx, s.stop = context.WithCancel(context.Background())
	s.lifetime = s.ctx

	if err := retryWhileSlow(ctx, log, func() error { return s.verifyAccess(ctx) }); err != nil {
		return nil, errors.Join(fmt.Errorf("use %s: %w", target, err), s.Close())
	}

	return s, nil
}

// retryWhileSlow repeats try while it times out or etcd has no leader, until ctx ends. It returns the last error.
func retryWhileSlow(ctx context.Context, log hclog.Logger, try func() error) error {
	for {
		err := try()
		if !isSlow(err) {
			return err
		}

		log.Warn("waiting for etcd", "error", err)

		if wait.Sleep(ctx, openRetry) != nil {
			return err
		}
	}
}

func isSlow(err error) bool {
	return errors.Is(err, store.ErrNoLeader) ||
		errors.Is(err, context.DeadlineExceeded) ||
		errors.Is(err, os.ErrDeadlineExceeded)
}

// verifyAccess checks with a transaction of the maximum size, and with one that writes
// nothing, that the limits and permissions are sufficient. Then it creates the revision
// key.
func (s *External) verifyAccess(ctx context.Context) error {
	// The one operation beyond store.MaxOps stands for the write of the revision key.
	largest := slices.Repeat([]clientv3.Op{clientv3.OpGet(s.revisionKey, clientv3.WithCountOnly())}, store.MaxOps+1)
	if _, err := s.client.Txn(ctx).Then(largest...).Commit(); err != nil {
		return wrap("read", err)
	}

	// etcd checks the permissions of both branches. The condition is never true, so nothing
	// is written.
	created := clientv3.CreateRevision(s.revisionKey)

	writes := []clientv3.Op{
		clientv3.OpPut(s.revisionKey, ""),
		clientv3.OpPut(s.objects+"/", ""),
		clientv3.OpPut(s.prefix+leaderKey+"/", ""),
	}
	read := clientv3.OpGet(s.prefix, clientv3.WithPrefix(), clientv3.WithLimit(1), clientv3.WithKeysOnly())

	_, err := s.client.Txn(ctx).If(clientv3.Compare(created, "<", 0)).Then(writes...).Else(read).Commit()
	if err != nil {
		return wrap("read and write", err)
	}

	_, err = s.client.Txn(ctx).If(clientv3.Compare(created, "=", 0)).Then(clientv3.OpPut(s.revisionKey, "")).Commit()

	return wrap("write", err)
}

// Watch implements store.Store. Each watch gets its own stream, for which the client requests a
// new token: on an existing stream, etcd would use the token of that stream, which may have
// expired. A member may not know a new token yet. The client retries in that case, except
// for watches, so Watch does.
func (s *External) Watch(ctx context.Context, prefix string, from int64) iter.Seq2[store.Batch, error] {
	return func(yield func(store.Batch, error) bool) {
		for tries := 0; ; tries++ {
			retry := false

			// The client shares a stream among watches with the same metadata, so a unique value forces a new stream.
			streamID := strconv.FormatInt(s.watches.Add(1), 10)
			streamCtx := metadata.AppendToOutgoingContext(ctx, "clusterd-watch", streamID)

			for batch, err := range s.tree.Watch(streamCtx, prefix, from) {
				retry = errors.Is(err, errToken) && tries < tokenTries
				if retry {
					break
				}

				if !yield(batch, err) {
					return
				}

				from = max(from, batch.Revision)
				tries = 0
			}

			if !retry {
				return
			}

			if err := wait.Sleep(ctx, tokenRetry); err != nil {
				return
			}
		}
	}
}

// Revision implements store.Store. If etcd has lost committed writes, for example because it was
// restored from a backup, the store stops: this server has read data that no longer exists,
// and must start again.
func (s *External) Revision(ctx context.Context) (int64, error) {
	// Load it before the read. A commit during the read would otherwise look like a lost write.
	before := s.newestRevision.Load()

	rev, err := s.tree.Revision(ctx)
	if err != nil {
		return 0, err
	}

	if rev < before {
		s.log.Error("etcd has lost committed writes, probably by a restore: restarting this server",
			"seen_revision", before, "revision", rev, "prefix", s.prefix)
		s.stop()

		return 0, fmt.Errorf("read index: %w", errLostWrites)
	}

	s.recordRevision(rev)

	return rev, nil
}

// errDamagedMember is not store.ErrDamaged, because the server's own files are intact, and its next read may reach
// another member.
var errDamagedMember = errors.New("etcd has damaged data: find the member that differs with " +
	"etcdctl endpoint hashkv --cluster, and replace it; if none differs, restore etcd from a backup")

var errLostWrites = errors.New("etcd went back to an earlier revision")

// Commit implements store.Store.
func (s *External) Commit(ctx context.Context, t store.Txn) (int64, error) {
	rev, err := s.tree.Commit(ctx, t)
	if err == nil {
		s.recordRevision(rev)
	}

	return rev, err
}

// recordRevision raises newestRevision to revision.
func (s *External) recordRevision(revision int64) {
	for {
		newest := s.newestRevision.Load()
		if revision <= newest {
			return
		}

		if s.newestRevision.CompareAndSwap(newest, revision) {
			return
		}
	}
}

func modRevision(kvs []*mvccpb.KeyValue) int64 {
	if len(kvs) == 0 {
		return 0
	}

	return kvs[0].ModRevision
}

// Stopped implements store.Store.
func (s *External) Stopped() <-chan struct{} { return s.ctx.Done() }

// Close ends the leadership of this server and closes the connections. It may be called
// more than once.
func (s *External) Close() error {
	s.closing.Do(func() {
		s.stop()
		s.campaigning.Do(func() {}) // prevents a later start

		ended := make(chan struct{})
		go func() {
			defer close(ended)
			s.campaigns.Wait()
		}()

		select {
		case <-ended:
		case <-time.After(closeWait): // without a connection the lease expires
		}

		// The client cancels its own context when it closes, and may return that as an error.
		s.closeErr = s.client.Close()
		if errors.Is(s.closeErr, context.Canceled) {
			s.closeErr = nil
		}

		<-ended // closing the client has ended the calls of a campaign that was stuck
	})

	return s.closeErr
}
