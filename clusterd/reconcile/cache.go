package reconcile

import (
	"context"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
)

// Feed is the ordered stream of the cluster's transactions. The API server in this process provides it.
type Feed interface {
	// Next waits for a revision later than after, and returns the writes since. It returns all objects instead if
	// after is 0 or too old.
	Next(ctx context.Context, after int64) (api.ChangeSet, error)
	// ReadRevision returns a revision that includes every write that was committed before the call.
	ReadRevision(ctx context.Context) (int64, error)
}

// Cache follows a feed, and publishes a Snapshot after each set of changes.
type Cache struct {
	feed   Feed
	log    hclog.Logger
	stalls *stall.Monitor
	clock  *clock.Watch
	reads  atomic.Int64

	mu          sync.Mutex // held while subscribers run, so nobody gets a snapshot that they have not seen
	current     *Snapshot
	published   chan struct{} // closed and replaced with each snapshot
	subscribers []*func(*Snapshot, Changes)
	queues      []*queue // of all loops
}

// Changes has the objects that differ between two snapshots. Changed reads it.
type Changes []change

type change struct {
	kind    string
	was, is api.Any
}

// Changed yields the objects of one kind before and after each write, in order. The first is nil for a created
// object, and the second for a deleted one.
func Changed[O api.Any](changes Changes, k *api.Kind[O]) iter.Seq2[O, O] {
	return func(yield func(was, is O) bool) {
		for _, c := range changes {
			if c.kind != k.Name {
				continue
			}

			was, _ := c.was.(O)
			is, _ := c.is.(O)

			if !yield(was, is) {
				return
			}
		}
	}
}

// NewCache returns an empty cache. Run fills it.
func NewCache(feed Feed, log hclog.Logger) *Cache {
	return &Cache{
		feed:      feed,
		log:       log.Named("cache"),
		stalls:    stall.NewMonitor(),
		clock:     clock.NewWatch(),
		current:   NewSnapshot(),
		published: make(chan struct{}),
	}
}

// Run follows the feed until ctx ends, and then returns nil.
func (c *Cache) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	// The monitor notices when this process was stalled, so that controllers do not take the gap for a failure of
	// others. See Request.ResumedAt.
	wg.Go(func() { c.stalls.Run(ctx) })
	wg.Go(func() { c.replanAfterClockSteps(ctx) })

	retry := wait.Backoff{Min: minBackoff, Max: 2 * time.Second}
	for snap := c.Current(); ctx.Err() == nil; snap = c.Current() {
		set, err := c.feed.Next(ctx, snap.Revision)
		if err == nil {
			retry.Reset()
			c.publish(snap.Apply(set))
		} else if ctx.Err() == nil {
			delay := retry.Next()
			c.log.Warn("reading changes failed", "error", err, "retry_in", delay)
			_ = wait.Sleep(ctx, delay) // the loop checks ctx
		}
	}

	return nil
}

// clockInterval is how often the cache looks whether the clock was set.
const clockInterval = 10 * time.Second

// replanAfterClockSteps makes all objects due that wait for a time, whenever the clock was set. Timers do not follow
// the clock, so a plan that has waited for next week by a wrong one would otherwise wait on.
func (c *Cache) replanAfterClockSteps(ctx context.Context) {
	for handled := c.clock.SetAt(); wait.SleepUntilTick(ctx, clockInterval) == nil; {
		setAt := c.clock.SetAt()
		if setAt.Equal(handled) {
			continue
		}

		handled = setAt
		c.log.Warn("the clock was set", "to", api.Now())

		c.mu.Lock()
		for _, q := range c.queues {
			q.expedite()
		}

		c.mu.Unlock()
	}
}

func (c *Cache) addQueue(q *queue) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.queues = append(c.queues, q)
}

func (c *Cache) publish(snap *Snapshot, changes Changes) {
	c.mu.Lock()
	defer c.mu.Unlock()

	snap.reads = &c.reads

	for _, notify := range c.subscribers {
		(*notify)(snap, changes)
	}

	c.current = snap
	close(c.published)
	c.published = make(chan struct{})
}

// CountReads returns how many objects were reconciled or listed from snapshots so far. Unlike CPU time, this measure
// of work is the same on each machine.
func (c *Cache) CountReads() int64 { return c.reads.Load() }

// readCounter adds to the result of CountReads, once its snapshot is published.
type readCounter struct{ reads *atomic.Int64 }

func (c readCounter) countReads(objects int) {
	if c.reads != nil {
		c.reads.Add(int64(objects))
	}
}

// Current returns the newest snapshot. It is empty and has revision 0 until the cache is filled.
func (c *Cache) Current() *Snapshot {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.current
}

// WaitForRevision returns the newest snapshot as soon as the cache is filled and includes a revision. It fails only
// if ctx ends.
func (c *Cache) WaitForRevision(ctx context.Context, revision int64) (*Snapshot, error) {
	for {
		c.mu.Lock()
		snap := c.current
		published := c.published
		c.mu.Unlock()

		if snap.Revision >= max(revision, 1) {
			return snap, nil
		}

		select {
		case <-published:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Subscribe calls notify with the existing objects, and then with each snapshot and its changes, until stop.
// notify must not block or call the cache.
func (c *Cache) Subscribe(notify func(*Snapshot, Changes)) (stop func()) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.subscribers = append(c.subscribers, &notify)
	notify(c.current, c.current.listAsChanges())

	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()

		i := slices.Index(c.subscribers, &notify)
		c.subscribers = slices.Delete(c.subscribers, i, i+1)
	}
}
