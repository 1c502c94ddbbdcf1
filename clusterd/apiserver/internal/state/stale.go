package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
)

// A server is cut off while its store does not answer: it has lost the other servers, or its disk hangs. The others may
// still have a quorum, so it must send its clients there, instead of keeping them on old state (decision 130).

const (
	patience      = 5 * time.Second // for the store; longer than an election
	staleRetry    = 100 * time.Millisecond
	probeInterval = 2 * time.Second
)

// connection is a period in which the server is not cut off. Its context ends with it, and its cause is the error
// for requests.
type connection struct {
	context.Context

	end context.CancelCauseFunc
}

func newConnection() *connection {
	ctx, end := context.WithCancelCause(context.Background())
	return &connection{Context: ctx, end: end}
}

// Monitor finds out whether the server is cut off, until ctx ends. Reads and writes then fail at once.
func (c *Cache) Monitor(ctx context.Context) {
	_, _ = c.WaitForRevision(ctx, 0) // a large store may load for longer than patience

	for c.isCutOff() || wait.SleepUntilTick(ctx, probeInterval) == nil {
		_, err := retryRead(ctx, c.probe)

		switch {
		case ctx.Err() != nil:
			return
		case err != nil && !c.isCutOff():
			c.log.Warn("server is cut off from the store; sending its clients away", "error", err)
			c.connection.Load().end(explainCutOff(err))
		case err == nil && c.isCutOff():
			c.log.Info("server reaches the store again")
			c.connection.Store(newConnection())
		}
	}
}

// probe is like Latest, but also tries while the server is cut off, and does not queue behind a read that hangs.
func (c *Cache) probe(ctx context.Context) (*Snapshot, error) {
	// While a commit hangs on the disk, a read of the embedded etcd waits for its lock and ignores its context. So
	// it runs aside, one at a time. Nobody shares its answer, so it need not outlast ctx.
	revision, err := c.probeIndex.get(ctx, func(context.Context) (int64, error) { return c.store.Revision(ctx) })
	if err != nil {
		return nil, err
	}

	snap, err := c.WaitForRevision(ctx, revision)
	if err == nil {
		c.confirm()
	}

	return snap, err
}

// explainCutOff returns the error for requests after a probe has failed. An external etcd that refuses the password needs
// another repair than one that does not answer.
func explainCutOff(err error) error {
	if errors.Is(err, store.ErrAuth) {
		return err
	}

	return ErrStoreTimeout
}

// checkConnection returns why the server is cut off, or nil.
func (c *Cache) checkConnection() error { return context.Cause(c.connection.Load()) }

func (c *Cache) isCutOff() bool { return c.checkConnection() != nil }

// UntilCutOff returns a context for a request that waits for changes. It also ends when the server is cut off.
func (c *Cache) UntilCutOff(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	release := context.AfterFunc(c.connection.Load(), cancel)

	return ctx, func() {
		release()
		cancel()
	}
}

// retryRead repeats read until it succeeds, for at most patience. It returns the last error that the end of that time
// has not caused, if there is one.
func retryRead(ctx context.Context, read func(context.Context) (*Snapshot, error)) (_ *Snapshot, last error) {
	ctx, cancel := stall.WithTimeout(ctx, patience)
	defer cancel()

	for {
		snap, err := read(ctx)
		if err == nil {
			return snap, nil
		}

		if last == nil || ctx.Err() == nil {
			last = err
		}

		if wait.Sleep(ctx, staleRetry) != nil {
			return nil, last
		}
	}
}

// LatestOrLast is like Latest, but returns the last known state if the store does not answer. isStale
// is then true.
func (c *Cache) LatestOrLast(ctx context.Context) (snap *Snapshot, isStale bool, err error) {
	attempts, stop := c.UntilCutOff(ctx)
	defer stop()

	if snap, err := retryRead(attempts, c.Latest); err == nil {
		return snap, false, nil
	}

	if ctx.Err() != nil {
		return nil, false, ctx.Err()
	}

	snap = c.Current()
	if snap == nil {
		return nil, false, ErrStoreTimeout
	}

	return snap, true, nil
}

// Age returns how long ago the store last confirmed or changed the state of the cache.
func (c *Cache) Age() time.Duration { return max(0, time.Since(time.Unix(0, c.confirmedAt.Load()))) }

// confirm records that the cache is in contact with the store.
func (c *Cache) confirm() { c.confirmedAt.Store(time.Now().UnixNano()) }

// LoadLastKnown fills a cache that does not run with the entries of a store that has no majority. They
// count as old as their last write.
func (c *Cache) LoadLastKnown(local store.Page) {
	building := NewSnapshot(local.Revision)

	var lastWrite time.Time

	for _, d := range c.decodeAll(local.Entries) {
		d.storeIn(building)

		if d.object != nil && d.object.Meta.WrittenAt.After(lastWrite) {
			lastWrite = d.object.Meta.WrittenAt
		}
	}

	c.current.Store(building.freeze())
	c.confirmedAt.Store(lastWrite.UnixNano())
	c.connection.Load().end(ErrStoreTimeout)
}

// CheckValue returns an error if the entry of an object has bytes that no server has written. Entries of earlier
// builds have no checksum, so this is what tells a damaged disk from an object of another version.
func CheckValue(e store.Entry) error {
	if k, _ := RefOfKey(e.Key); k != nil && !json.Valid(e.Value) {
		return fmt.Errorf("the value of %q is unreadable", e.Key)
	}

	return nil
}
