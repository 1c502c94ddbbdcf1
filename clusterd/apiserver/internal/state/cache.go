package state

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/errgroup"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Cache has all objects of the cluster in memory. It follows the store with one watch,
// and publishes an immutable Snapshot for each change, so readers take no lock.
type Cache struct {
	store store.Store
	log   hclog.Logger

	current atomic.Pointer[Snapshot] // nil until the first load

	confirmedAt atomic.Int64               // last contact with the store, in Unix nanoseconds; set by confirm
	connection  atomic.Pointer[connection] // has ended while the server is cut off

	mu      sync.Mutex
	changed chan struct{} // closed and replaced with every new snapshot

	readIndex   readIndex
	probeIndex  readIndex // for Monitor
	broadcaster broadcaster
	ownWrites   ownWrites
	replay      replay
}

// NewCache returns an empty cache of st. Call Run to fill it.
func NewCache(st store.Store, log hclog.Logger) *Cache {
	c := &Cache{store: st, log: log, changed: make(chan struct{}), broadcaster: newBroadcaster()}
	c.connection.Store(newConnection())

	return c
}

const (
	// loadPage is the number of objects that a load reads at once. It has up to five pages
	// in memory.
	loadPage = 10_000
	// Bounds of the delay before the cache calls the store again after an error.
	minRetry = 50 * time.Millisecond
	maxRetry = 2 * time.Second
)

// Run loads the cache and follows the store until ctx ends. It fails only with store.ErrDamaged.
func (c *Cache) Run(ctx context.Context) error {
	retry := wait.Backoff{Min: minRetry, Max: maxRetry}
	for ctx.Err() == nil {
		building, err := c.load(ctx)
		if err == nil {
			retry.Reset()
			err = c.follow(ctx, building)
		}

		if ctx.Err() != nil {
			break
		}

		// No retry helps, and a leader without a cache would keep the intact servers from leading.
		if errors.Is(err, store.ErrDamaged) {
			return err
		}

		delay := retry.Next()
		c.log.Warn("cache cannot follow the store, reloading", "error", err, "retry_in", delay)
		_ = wait.Sleep(ctx, delay) // the loop checks ctx
	}

	return nil
}

// load reads all objects at one revision and publishes them. It returns the snapshot that
// follow continues to change. Reading, decoding and indexing of pages overlap.
func (c *Cache) load(ctx context.Context) (*Snapshot, error) {
	steps, ctx := errgroup.WithContext(ctx)
	pages := make(chan store.Page, 1)
	decodedPages := make(chan []decoded, 1)

	var revision int64
	steps.Go(func() (err error) {
		defer close(pages)

		revision, err = c.readPages(ctx, pages)

		return err
	})

	steps.Go(func() error {
		defer close(decodedPages)

		for p := range pages {
			if err := send(ctx, decodedPages, c.decodeAll(p.Entries)); err != nil {
				return err
			}
		}

		return nil
	})

	building := NewSnapshot(0)
	for page := range decodedPages {
		for _, d := range page {
			d.storeIn(building)
		}
	}

	if err := steps.Wait(); err != nil {
		return nil, err
	}

	building.Revision = revision
	frozen := building.freeze()

	// ownWrites keeps the objects that this server writes until the watch returns them. The new watch starts after
	// this revision, so some would stay there forever.
	c.ownWrites.clear()

	// The broadcaster stores the snapshot under its lock, so that a watch from the snapshot's revision misses nothing.
	c.broadcaster.reset(frozen.Revision, func() { c.current.Store(frozen) })
	c.confirm()
	c.notify()

	return building, nil
}

// ReadSnapshot returns all objects of a store, for a server whose cache does not run yet.
func ReadSnapshot(ctx context.Context, st store.Store, log hclog.Logger) (*Snapshot, error) {
	return NewCache(st, log).load(ctx)
}

// readPages sends all entries of the store at one revision, and returns that revision.
func (c *Cache) readPages(ctx context.Context, pages chan<- store.Page) (int64, error) {
	next := store.Range{Prefix: Root, Limit: loadPage}
	for {
		page, err := c.store.List(ctx, next)
		if err != nil {
			return 0, err
		}

		if err := send(ctx, pages, page); err != nil {
			return 0, err
		}

		if !page.More {
			return page.Revision, nil
		}

		// All pages must show one revision, from which the watch then continues.
		next.Revision = page.Revision
		next.After = page.Entries[len(page.Entries)-1].Key
	}
}

// send sends v, unless ctx ends first.
func send[T any](ctx context.Context, to chan<- T, v T) error {
	select {
	case to <- v:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// decodeAll decodes a page on all processors, because that takes most of the time of a
// load.
func (c *Cache) decodeAll(entries []store.Entry) []decoded {
	out := make([]decoded, len(entries))
	share := (len(entries) + runtime.GOMAXPROCS(0) - 1) / runtime.GOMAXPROCS(0)

	var wg sync.WaitGroup
	for from := 0; from < len(entries); from += share {
		wg.Go(func() {
			for i := from; i < min(from+share, len(entries)); i++ {
				out[i] = c.decode(entries[i])
			}
		})
	}

	wg.Wait()

	return out
}

// decoded is an entry of the store.
type decoded struct {
	key        string
	object     *Object     // for an unreadable entry its last readable version, or nil
	unreadable *unreadable // nil if it is readable
}

// storeIn puts the entry into a snapshot, and returns the previous object.
func (d decoded) storeIn(s *Snapshot) (old *Object) {
	s.setUnreadable(d.key, d.unreadable)

	if d.object == nil {
		return nil
	}

	return s.put(d.object)
}

// decode decodes an entry.
func (c *Cache) decode(e store.Entry) decoded {
	// The new version shares its unchanged sections with the previous one, which saves memory.
	var previous *Object
	if snap := c.Current(); snap != nil {
		previous = snap.Get(e.Key)
	}

	o, err := decodeAfter(previous, e)
	if err != nil {
		c.log.Error("stored object is unreadable", "key", e.Key, "error", err)

		_, ref := RefOfKey(e.Key)

		return decoded{key: e.Key, object: previous, unreadable: &unreadable{ref, e.Revision, err}}
	}

	return decoded{key: e.Key, object: o}
}

// follow applies the store's changes to building. A watch that breaks continues where it
// ended. follow returns when ctx ends, or when the store no longer has the changes or is damaged.
func (c *Cache) follow(ctx context.Context, building *Snapshot) error {
	retry := wait.Backoff{Min: minRetry, Max: maxRetry}
	for {
		var err error
		for batch, watchErr := range c.store.Watch(ctx, Root, building.Revision) {
			err = watchErr
			if err == nil {
				c.apply(building, batch)
				retry.Reset()
			}
		}

		if ctx.Err() != nil {
			return ctx.Err()
		}

		if errors.Is(err, store.ErrCompacted) || errors.Is(err, store.ErrDamaged) {
			return err
		}

		level := hclog.Warn
		if errors.Is(err, store.ErrLearner) { // expected while the server joins
			level = hclog.Debug
		}

		delay := retry.Next()
		c.log.Log(level, "watch of the store failed, retrying", "error", err, "retry_in", delay)

		if err := wait.Sleep(ctx, delay); err != nil {
			return err
		}
	}
}

// apply publishes the changes of one batch in one snapshot, so that no reader sees half of
// a transaction.
func (c *Cache) apply(building *Snapshot, batch store.Batch) {
	var changes []change
	for _, event := range batch.Events {
		if event.Deleted {
			building.setUnreadable(event.Key, nil)
			changes = appendChange(changes, event.Revision, building.remove(event.Key), nil)

			continue
		}

		// An object that this server has just written need not be decoded again.
		next := decoded{key: event.Key, object: c.ownWrites.take(event.Entry)}
		if next.object == nil {
			next = c.decode(event.Entry)
		}

		if next.unreadable != nil { // building has its last readable version, so watchers get no change
			building.setUnreadable(event.Key, next.unreadable)
			continue
		}

		changes = appendChange(changes, event.Revision, next.storeIn(building), next.object)
	}

	// A batch without events may have no revision, and must not move the cache backwards.
	building.Revision = max(building.Revision, batch.Revision)
	frozen := building.freeze()

	c.broadcaster.publish(frozen.Revision, changes, func() { c.current.Store(frozen) })
	c.confirm()
	c.notify()
}

// notify wakes the goroutines that wait for the next snapshot.
func (c *Cache) notify() {
	c.mu.Lock()
	defer c.mu.Unlock()

	close(c.changed)
	c.changed = make(chan struct{})
}

// Changed returns a channel that is closed by the next snapshot after this call.
func (c *Cache) Changed() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.changed
}

// Current returns the newest snapshot that this server has, or nil before the first load.
// It may lack writes that other servers have acknowledged.
func (c *Cache) Current() *Snapshot { return c.current.Load() }

// Revision returns the revision of the current snapshot; 0 if there is none yet.
func (c *Cache) Revision() int64 {
	if s := c.Current(); s != nil {
		return s.Revision
	}

	return 0
}

// WaitForRevision returns a snapshot of revision or newer. It fails only when ctx ends.
func (c *Cache) WaitForRevision(ctx context.Context, revision int64) (*Snapshot, error) {
	for {
		// Get the channel first, or a snapshot that arrives after the check would not end the wait.
		changed := c.Changed()
		if s := c.Current(); s != nil && s.Revision >= revision {
			return s, nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return nil, api.Errorf(api.Unready, "the server has not caught up with the store: try again")
		}
	}
}

// changeTimeout bounds AwaitChange.
const changeTimeout = 30 * time.Second

// AwaitChange waits until the cache has a state that is newer than revision, for at most
// changeTimeout. A change of the leader ends the wait too, because the new leader writes its term.
func (c *Cache) AwaitChange(ctx context.Context, revision int64) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()

	_, _ = c.WaitForRevision(ctx, revision+1) // callers check the state again in any case
}

// readTimeout is how long a read waits for the store and the cache.
const readTimeout = 10 * time.Second

// Stale returns the current snapshot without asking the store for newer writes. It waits
// for the first load.
func (c *Cache) Stale(ctx context.Context) (*Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()

	return c.WaitForRevision(ctx, 0)
}

// Latest returns a snapshot that has every write that any server acknowledged before the
// call. It fails at once while the server is cut off.
func (c *Cache) Latest(ctx context.Context) (*Snapshot, error) {
	if err := c.checkConnection(); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeoutCause(ctx, readTimeout, ErrStoreTimeout)
	defer cancel()

	revision, err := c.readIndex.get(ctx, c.store.Revision)
	if err != nil {
		return nil, explainTimeout(ctx, err)
	}

	snap, err := c.WaitForRevision(ctx, revision)
	if err == nil {
		c.confirm()
	}

	return snap, err
}

// Watch registers a watcher for the changes after revision from. It returns false if the
// cache no longer has all of them. The caller must close the watcher.
func (c *Cache) Watch(s Selector, from int64) (*Watcher, bool) {
	return c.broadcaster.watch([]Selector{s}, from)
}

// ScheduleBookmarks gives a bookmark to the watchers that need one now. The server calls it
// at regular intervals.
func (c *Cache) ScheduleBookmarks() { c.broadcaster.scheduleBookmarks() }

// ExpireHistory drops the changes that are older than HistoryTime. They keep previous versions of
// objects in memory. The server calls it at regular intervals.
func (c *Cache) ExpireHistory() { c.broadcaster.expireHistory() }

// CountWatchers returns the number of open watches. The stream of a node counts once for each topic.
func (c *Cache) CountWatchers() int { return c.broadcaster.count() }

// LimitWatches sets how many changes the cache keeps for watches that continue from an
// earlier revision, and how many may wait for one slow client.
func (c *Cache) LimitWatches(history, pending int) { c.broadcaster.limit(history, pending) }
