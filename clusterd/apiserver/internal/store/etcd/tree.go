package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// tree is a Store in an etcd: in all of it, or in a part with a common prefix.
type tree struct {
	keys    clientv3.KV
	changes clientv3.Watcher
	// lifetime ends with the store. Without it, calls on a closed client would retry for
	// seconds. If it is nil, calls end with the member.
	lifetime context.Context

	prefix  string // prefix of all keys, or "" for the whole etcd
	objects string // prefix of the keys of entries
	// revisionKey is written by every commit in a shared etcd. Other programs increase the
	// revision of such an etcd; the revision of this key is the newest one that watches of
	// this store can reach.
	revisionKey string
	// errDamaged is the error for an entry that does not match its checksum.
	errDamaged error
}

// decodeEntry returns the entry of a key in etcd, after it has verified the checksum.
func (t *tree) decodeEntry(kv *mvccpb.KeyValue) (store.Entry, error) {
	e, err := verifyChecksum(
		store.Entry{Key: string(kv.Key[len(t.objects):]), Value: kv.Value, Revision: kv.ModRevision},
	)
	if err != nil {
		return e, fmt.Errorf("%w: %w", t.errDamaged, err)
	}

	return e, nil
}

// withLifetime returns a context that also ends with the store.
func (t *tree) withLifetime(ctx context.Context) (context.Context, context.CancelFunc) {
	if t.lifetime == nil {
		return ctx, func() {}
	}

	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(t.lifetime, cancel)

	return ctx, func() {
		stop()
		cancel()
	}
}

// Get implements store.Store.
func (t *tree) Get(ctx context.Context, key string) (store.Entry, error) {
	ctx, done := t.withLifetime(ctx)
	defer done()

	r, err := t.keys.Get(ctx, t.objects+key)
	if err != nil {
		return store.Entry{}, wrap("get", err)
	}

	if len(r.Kvs) == 0 {
		return store.Entry{}, store.ErrNotFound
	}

	return t.decodeEntry(r.Kvs[0])
}

// Revision implements store.Store. A linearizable read of any key waits until the member has
// applied all committed changes, so any key works if there is no revisionKey.
func (t *tree) Revision(ctx context.Context) (int64, error) {
	ctx, done := t.withLifetime(ctx)
	defer done()

	if t.revisionKey == "" {
		r, err := t.keys.Get(ctx, "/", clientv3.WithCountOnly())
		if err != nil {
			return 0, wrap("read index", err)
		}

		return r.Header.Revision, nil
	}

	r, err := t.keys.Get(ctx, t.revisionKey, clientv3.WithKeysOnly())
	if err != nil {
		return 0, wrap("read index", err)
	}

	return modRevision(r.Kvs), nil
}

// List implements store.Store.
func (t *tree) List(ctx context.Context, r store.Range) (store.Page, error) {
	ctx, done := t.withLifetime(ctx)
	defer done()

	prefix := t.objects + r.Prefix
	end := clientv3.GetPrefixRangeEnd(prefix)
	from := max(prefix, t.objects+r.After+"\x00")
	if from >= end && end != "\x00" {
		// After is beyond the prefix, so the page is empty. For etcd, the end "\x00" means no end.
		rev, err := t.Revision(ctx)
		return store.Page{Revision: rev}, err
	}

	limit := clientv3.WithLimit(int64(r.Limit))

	resp, err := t.keys.Get(ctx, from, clientv3.WithRange(end), limit, clientv3.WithRev(r.Revision))
	if err != nil {
		return store.Page{}, wrap("list", err)
	}

	// The header has etcd's current revision, even if the page was read at an earlier one.
	page := store.Page{Entries: make([]store.Entry, len(resp.Kvs)), Revision: resp.Header.Revision, More: resp.More}
	if r.Revision != 0 {
		page.Revision = r.Revision
	}

	for i, kv := range resp.Kvs {
		if page.Entries[i], err = t.decodeEntry(kv); err != nil {
			return store.Page{}, err
		}
	}

	return page, nil
}

// Commit implements store.Store. After a conflict it repeats the transaction with reads of the
// compared keys, to find out which of them changed. The first attempt has no reads, because
// etcd would write them to the raft log each time.
func (t *tree) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	if err := txn.Validate(); err != nil {
		return 0, err
	}

	compares := make([]clientv3.Cmp, len(txn.If))
	for i, c := range txn.If {
		compares[i] = clientv3.Compare(clientv3.ModRevision(t.objects+c.Key), "=", c.Revision)
	}

	ops := make([]clientv3.Op, len(txn.Then), len(txn.Then)+1)
	for i, op := range txn.Then {
		if op.Delete {
			ops[i] = clientv3.OpDelete(t.objects + op.Key)
		} else {
			ops[i] = clientv3.OpPut(t.objects+op.Key, addChecksum(op.Key, op.Value))
		}
	}

	if t.revisionKey != "" {
		ops = append(ops, clientv3.OpPut(t.revisionKey, ""))
	}

	ctx, done := t.withLifetime(ctx)
	defer done()

	resp, err := t.keys.Txn(ctx).If(compares...).Then(ops...).Commit()
	if err == nil && !resp.Succeeded {
		resp, err = t.keys.Txn(ctx).If(compares...).Then(ops...).Else(t.reads(txn.If)...).Commit()
	}

	if err != nil {
		return 0, wrap("commit", err)
	}

	if resp.Succeeded {
		return resp.Header.Revision, nil
	}

	return 0, t.decodeConflict(txn.If, resp)
}

// decodeConflict returns the failed compares from a response with the results of reads.
func (t *tree) decodeConflict(compared []store.Compare, resp *clientv3.TxnResponse) *store.ConflictError {
	revisionAt := func(i int) int64 { return modRevision(resp.Responses[i].GetResponseRange().Kvs) }

	conflict := &store.ConflictError{Revision: resp.Header.Revision}
	if t.revisionKey != "" {
		conflict.Revision = revisionAt(len(compared))
	}

	for i, c := range compared {
		if have := revisionAt(i); have != c.Revision {
			conflict.Failed = append(conflict.Failed, store.Compare{Key: c.Key, Revision: have})
		}
	}

	return conflict
}

// reads returns operations that read the revisions of the compared keys, followed by that
// of revisionKey.
func (t *tree) reads(compared []store.Compare) []clientv3.Op {
	gets := make([]clientv3.Op, len(compared), len(compared)+1)
	for i, c := range compared {
		gets[i] = clientv3.OpGet(t.objects+c.Key, clientv3.WithKeysOnly())
	}

	if t.revisionKey != "" {
		gets = append(gets, clientv3.OpGet(t.revisionKey, clientv3.WithKeysOnly()))
	}

	return gets
}

// Watch implements store.Store. With a revisionKey it watches the whole prefix, since events of
// that key show the progress.
func (t *tree) Watch(ctx context.Context, prefix string, from int64) iter.Seq2[store.Batch, error] {
	return func(yield func(store.Batch, error) bool) {
		// Without WithRequireLeader, a watch on a member that is cut off would stay silent instead of failing.
		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
		defer cancel()

		prefix := t.objects + prefix
		watched := cmp.Or(t.prefix, prefix)
		options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(from + 1), clientv3.WithProgressNotify()}

		for resp := range t.changes.Watch(ctx, watched, options...) {
			if err := resp.Err(); err != nil {
				if ctx.Err() == nil {
					yield(store.Batch{}, wrap("watch", err))
				}

				return
			}

			batch, err := t.decodeBatch(prefix, resp)
			if err != nil {
				yield(store.Batch{}, err)
				return
			}

			// A response with neither events nor a progress notification has no revision to report.
			if batch.Revision == 0 {
				continue
			}

			if !yield(batch, nil) {
				return
			}
		}

		if ctx.Err() == nil {
			yield(store.Batch{}, errors.New("watch: stream ended"))
		}
	}
}

// decodeBatch returns the events of a response whose keys in etcd begin with prefix.
func (t *tree) decodeBatch(prefix string, resp clientv3.WatchResponse) (store.Batch, error) {
	batch := store.Batch{Events: make([]store.Event, 0, len(resp.Events))}

	for _, event := range resp.Events {
		batch.Revision = event.Kv.ModRevision

		if !strings.HasPrefix(string(event.Kv.Key), prefix) {
			continue
		}

		entry, err := t.decodeEntry(event.Kv)
		if err != nil {
			return store.Batch{}, err
		}

		batch.Events = append(batch.Events, store.Event{Entry: entry, Deleted: event.Type == clientv3.EventTypeDelete})
	}

	// The header of a response with events may run ahead of them.
	if resp.IsProgressNotify() {
		batch.Revision = resp.Header.Revision
	}

	return batch, nil
}

// Compact implements store.Store.
func (t *tree) Compact(ctx context.Context, revision int64) error {
	_, err := t.keys.Compact(ctx, revision)
	return wrap("compact", err)
}

// wrap adds what was done to an error of etcd, and maps it to an error of package store.
func wrap(what string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, rpctypes.ErrCompacted):
		err = store.ErrCompacted
	case errors.Is(err, rpctypes.ErrNoSpace):
		err = store.ErrFull
	case errors.Is(err, rpctypes.ErrTooManyOps), errors.Is(err, rpctypes.ErrRequestTooLarge),
		// From 512 KiB above --max-request-bytes, gRPC refuses a request before etcd sees it.
		status.Code(err) == codes.ResourceExhausted && strings.Contains(err.Error(), "larger than max"):
		err = fmt.Errorf("%w: %w", errTransactionLimits, err)
	case hasText(err, rpctypes.Error(rpctypes.ErrGRPCNotSupportedForLearner)):
		err = store.ErrLearner
	case hasText(err, rpctypes.ErrUserEmpty):
		err = fmt.Errorf("%w: %w", errNoUser, err)
	case hasText(err, rpctypes.ErrAuthFailed):
		err = fmt.Errorf("%w: %w", errLogin, err)
	case hasText(err, rpctypes.ErrPermissionDenied):
		err = fmt.Errorf("%w: %w", errPermission, err)
	case hasText(err, rpctypes.ErrInvalidAuthToken), hasText(err, rpctypes.ErrAuthOldRevision):
		err = fmt.Errorf("%w: %w", errToken, err)
	case errors.Is(err, rpctypes.ErrNoLeader), errors.Is(err, rpctypes.ErrTimeout),
		errors.Is(err, rpctypes.ErrTimeoutDueToLeaderFail), errors.Is(err, rpctypes.ErrTimeoutDueToConnectionLost),
		errors.Is(err, rpctypes.ErrLeaderChanged), errors.Is(err, rpctypes.ErrNotCapable),
		errors.Is(err, rpctypes.ErrStopped),
		status.Code(err) == codes.Unavailable,                  // no member was reached
		strings.Contains(err.Error(), "raft proposal dropped"): // etcd has no error value for this
		err = fmt.Errorf("%w: %w", store.ErrNoLeader, err)
	}

	return fmt.Errorf("%s: %w", what, err)
}

// hasText reports whether err contains the text of an etcd error. For rejected watches, the
// client returns only the text.
func hasText(err, known error) bool { return strings.Contains(err.Error(), known.Error()) }
