package reconcile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
)

// Cache holds all objects of one kind, decoded once, and follows the cluster with list and
// watch. Returned objects are shared: callers must not change them.
type Cache[O api.Any] struct {
	kind   *api.Kind[O]
	client *client.Kind[O]
	log    hclog.Logger
	synced chan struct{} // closed after the first list

	feed        sync.Mutex // serializes changes and calls of handlers
	handlers    map[int]func(was, is O)
	nextHandler int // key of the next handler

	mu       sync.RWMutex
	objects  map[id]O
	indexed  map[string]func(O) []string    // additional indexes: name → function that returns an object's values
	indexes  map[string]map[string]map[id]O // index name → value → objects
	revision int64
	waiting  chan struct{} // closed when revision advances; nil if nobody waits

	// listed caches all objects in their order until one of them changes: loops often list
	// objects of kinds that rarely change. It is written while mu is read-locked.
	listed atomic.Pointer[sortedObjects[O]]
}

type sortedObjects[O api.Any] struct {
	all    []O
	byName func() map[string]O
}

// id identifies an object among those of one kind.
type id struct{ namespace, name string }

func idOf(o api.Any) id { return id{o.GetMeta().Namespace, o.GetMeta().Name} }

func (a id) compare(b id) int {
	return cmp.Or(cmp.Compare(a.namespace, b.namespace), cmp.Compare(a.name, b.name))
}

// NewCache returns an empty cache of kind k. Run fills it.
func NewCache[O api.Any](c *client.Client, k *api.Kind[O], log hclog.Logger) *Cache[O] {
	cache := &Cache[O]{
		kind:     k,
		client:   client.Of(c, k),
		log:      log.Named(k.Plural),
		synced:   make(chan struct{}),
		handlers: map[int]func(was, is O){},
		objects:  map[id]O{},
		indexed:  map[string]func(O) []string{},
		indexes:  map[string]map[string]map[id]O{},
	}

	for name := range k.Indexes {
		cache.indexes[name] = map[string]map[id]O{}
	}

	return cache
}

// WaitForSync waits until the cache has loaded all objects.
func (c *Cache[O]) WaitForSync(ctx context.Context) error {
	select {
	case <-c.synced:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Get returns an object, or nil if there is none.
func (c *Cache[O]) Get(namespace, name string) O {
	c.mu.RLock()
	defer c.mu.RUnlock()

	return c.objects[id{namespace, name}]
}

// List returns all objects, sorted by namespace and name.
func (c *Cache[O]) List() []O { return slices.Clone(c.list().all) }

// ByName returns all objects of a cluster-wide kind by name. The map is shared: callers
// must not change it.
func (c *Cache[O]) ByName() map[string]O { return c.list().byName() }

func (c *Cache[O]) list() *sortedObjects[O] {
	c.mu.RLock()
	defer c.mu.RUnlock()

	if listed := c.listed.Load(); listed != nil {
		return listed
	}

	listed := &sortedObjects[O]{all: sorted(c.objects, nil)}
	listed.byName = sync.OnceValue(func() map[string]O {
		byName := make(map[string]O, len(listed.all))
		for _, o := range listed.all {
			byName[o.GetMeta().Name] = o
		}

		return byName
	})
	c.listed.Store(listed)

	return listed
}

// All yields all objects in no particular order, without copying the list. It holds a read
// lock, so the loop must not change the cache or wait for another goroutine that does.
func (c *Cache[O]) All() iter.Seq[O] {
	return func(yield func(O) bool) {
		c.mu.RLock()
		defer c.mu.RUnlock()

		for _, o := range c.objects {
			if !yield(o) {
				return
			}
		}
	}
}

// getIndex returns the objects in an index by value. The caller holds mu. An index that nobody
// declared is a mistake in the program, and would look like an index without objects.
func (c *Cache[O]) getIndex(name string) map[string]map[id]O {
	index, ok := c.indexes[name]
	if !ok {
		panic(fmt.Sprintf("cache of %s has no index %q: add it to Indexes of the kind, or call AddIndex first",
			c.kind.Plural, name))
	}

	return index
}

// By returns the objects with this value in the index, sorted by namespace and name. An
// empty namespace means all namespaces.
func (c *Cache[O]) By(index, namespace, value string) []O {
	c.mu.RLock()
	defer c.mu.RUnlock()

	return sorted(c.getIndex(index)[value], func(k id) bool { return namespace == "" || k.namespace == namespace })
}

// AddIndex adds an index, so that By finds objects without a scan. values returns the index
// values of an object. All callers that use the same name must pass the same function.
func (c *Cache[O]) AddIndex(name string, values func(O) []string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.indexed[name] = values
	c.indexes[name] = map[string]map[id]O{}

	for k, o := range c.objects {
		c.updateIndex(name, k, nil, values(o), o)
	}
}

// AllBy yields the objects that By returns for all namespaces. The limits of All apply.
func (c *Cache[O]) AllBy(index, value string) iter.Seq[O] {
	return func(yield func(O) bool) {
		c.mu.RLock()
		defer c.mu.RUnlock()

		for _, o := range c.getIndex(index)[value] {
			if !yield(o) {
				return
			}
		}
	}
}

// Values returns all values in an index, sorted.
func (c *Cache[O]) Values(index string) []string {
	c.mu.RLock()
	defer c.mu.RUnlock()

	return slices.Sorted(maps.Keys(c.getIndex(index)))
}

func sorted[V any](m map[id]V, want func(id) bool) []V {
	keys := make([]id, 0, len(m))
	for k := range m {
		if want == nil || want(k) {
			keys = append(keys, k)
		}
	}

	slices.SortFunc(keys, id.compare)

	out := make([]V, len(keys))
	for i, k := range keys {
		out[i] = m[k]
	}

	return out
}

// WaitForRevision waits until the cache includes all changes up to revision. A loop that
// has written at a revision plans again only after that.
func (c *Cache[O]) WaitForRevision(ctx context.Context, revision int64) error {
	for {
		c.mu.Lock()
		if c.revision >= revision {
			c.mu.Unlock()
			return nil
		}

		if c.waiting == nil {
			c.waiting = make(chan struct{})
		}

		advanced := c.waiting
		c.mu.Unlock()

		select {
		case <-advanced:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// WaitForObject waits until the cache has an object at least as new as the API has it now. It
// costs one read, and returns at once if the API has no such object.
func (c *Cache[O]) WaitForObject(ctx context.Context, namespace, name string) error {
	o, err := c.client.Get(ctx, namespace, name)
	if api.Is(err, api.NotFound) {
		return nil
	}

	if err != nil {
		return fmt.Errorf("read %s: %w", c.kind.Ref(namespace, name), err)
	}

	return c.WaitForRevision(ctx, o.GetMeta().Revision)
}

// OnChange calls f for every existing object, and then for every change, in order and one
// at a time. was or is is nil for a created or deleted object. f may read caches, and must
// not block. stop removes f.
func (c *Cache[O]) OnChange(f func(was, is O)) (stop func()) {
	c.feed.Lock()
	defer c.feed.Unlock()

	key := c.nextHandler
	c.nextHandler++
	c.handlers[key] = f

	var none O
	for _, o := range c.List() {
		f(none, o)
	}

	return func() {
		c.feed.Lock()
		defer c.feed.Unlock()

		delete(c.handlers, key)
	}
}

// Refs returns a Source that enqueues the result of refs for every changed object, both for
// its old and its new state.
func (c *Cache[O]) Refs(refs func(O) []api.Ref) Source {
	subscribe := func(enqueue func(api.Ref)) (stop func()) {
		return c.OnChange(func(was, is O) {
			for _, o := range []O{was, is} {
				if o.IsNil() {
					continue
				}

				for _, ref := range refs(o) {
					enqueue(ref)
				}
			}
		})
	}

	return Source{synced: c.WaitForSync, subscribe: subscribe}
}

// Each returns a Source that enqueues every changed object.
func (c *Cache[O]) Each() Source {
	return c.Refs(func(o O) []api.Ref { return []api.Ref{c.kind.Ref(o.GetMeta().Namespace, o.GetMeta().Name)} })
}

// Run keeps the cache up to date until ctx ends, and then returns nil.
func (c *Cache[O]) Run(ctx context.Context) error {
	watcher := client.Watcher[api.WatchEvent[O]]{
		List: c.load,
		Watch: func(ctx context.Context, from int64) iter.Seq2[api.WatchEvent[O], error] {
			return c.client.Watch(ctx, "", nil, from)
		},
		Changed: c.handleEvent,
		Retry: &watchRetry{
			Backoff: wait.Backoff{Min: minBackoff, Max: maxWatchBackoff},
			log:     c.log,
		},
	}

	_ = watcher.Run(ctx) // it ends only with ctx

	return nil
}

const maxWatchBackoff = 2 * time.Second

// errLoad marks the errors of load, which are worth a warning. A broken watch is not.
var errLoad = errors.New("list all objects")

// watchRetry is the client.RetryPolicy of a cache: it retries every error.
type watchRetry struct {
	wait.Backoff

	log hclog.Logger
}

func (r *watchRetry) Wait(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}

	level := hclog.Debug
	if errors.Is(err, errLoad) {
		level = hclog.Warn
	}

	delay := r.Next()
	r.log.Log(level, "watch failed", "error", err, "retry_in", delay)

	return wait.Sleep(ctx, delay)
}

// load replaces the content of the cache by all objects of the cluster, and returns their revision.
func (c *Cache[O]) load(ctx context.Context) (revision int64, err error) {
	if c.isSynced() {
		c.log.Warn("watch fell behind, listing all objects")
	}

	objects, revision, err := c.listByWatch(ctx)
	if err == nil {
		err = c.replace(objects, revision)
	}

	if err != nil {
		return 0, fmt.Errorf("%w: %w", errLoad, err)
	}

	return revision, nil
}

// listByWatch returns all objects. A watch from revision 0 begins with them, followed by a bookmark.
// Unlike a list, it shares the objects with a server in the same process instead of encoding them.
// The Watcher continues at the bookmark with a second watch, which the server starts from its history.
func (c *Cache[O]) listByWatch(ctx context.Context) (objects []O, revision int64, err error) {
	for event, err := range c.client.Watch(ctx, "", nil, 0) {
		if err != nil {
			return nil, 0, err
		}

		switch event.Type {
		case api.EventPut:
			objects = append(objects, event.Object)
		case api.EventDelete: // deleted after the watch started
			objects = slices.DeleteFunc(objects, func(o O) bool { return idOf(o) == idOf(event.Object) })
		case api.EventBookmark:
			return objects, event.Revision, nil
		}
	}

	return nil, 0, api.Errorf(api.Unready, "watch of %s ended", c.kind.Plural)
}

func (c *Cache[O]) isSynced() bool {
	select {
	case <-c.synced:
		return true
	default:
		return false
	}
}

// replace replaces the content of the cache by items, which are all objects of the cluster
// at a revision.
func (c *Cache[O]) replace(items []O, revision int64) error {
	c.feed.Lock()
	defer c.feed.Unlock()

	c.mu.RLock()
	isBehind := revision < c.revision
	c.mu.RUnlock()

	if isBehind {
		return api.Errorf(api.Unready, "the server's data is older than the cache")
	}

	seen := make(map[id]bool, len(items))
	for _, o := range items {
		seen[idOf(o)] = true
		c.apply(o, revision)
	}

	for _, o := range c.List() {
		if key := idOf(o); !seen[key] {
			c.remove(key)
		}
	}

	c.advance(revision)

	if !c.isSynced() {
		close(c.synced)
	}

	return nil
}

// handleEvent applies one event of the watch. It never fails.
func (c *Cache[O]) handleEvent(event api.WatchEvent[O]) error {
	c.feed.Lock()
	defer c.feed.Unlock()

	switch event.Type {
	case api.EventPut:
		c.apply(event.Object, event.Object.GetMeta().Revision)
	case api.EventDelete:
		c.remove(idOf(event.Object))
	}

	c.advance(event.ResumeFrom())

	return nil
}

// apply stores o, as the store has it at the revision asOf, and calls the handlers. After a restore, the revision of
// o can be lower than that in the cache. The caller holds feed.
func (c *Cache[O]) apply(o O, asOf int64) {
	key := idOf(o)

	c.mu.Lock()

	was := c.objects[key]

	var known int64
	if !was.IsNil() {
		known = was.GetMeta().Revision
	}

	isCurrent := known == o.GetMeta().Revision || known > asOf
	if !was.IsNil() && isCurrent {
		c.mu.Unlock()
		return // a list after an interrupted watch contains many unchanged objects
	}

	c.reindex(key, was, o)
	c.objects[key] = o
	c.mu.Unlock()

	c.notify(was, o)
}

// remove deletes an object and calls the handlers. The caller holds feed.
func (c *Cache[O]) remove(key id) {
	c.mu.Lock()

	was, exists := c.objects[key]
	if !exists {
		c.mu.Unlock()
		return
	}

	var none O
	c.reindex(key, was, none)
	delete(c.objects, key)
	c.mu.Unlock()

	c.notify(was, none)
}

// reindex moves an object in all indexes. was or is may be nil. The caller holds mu.
func (c *Cache[O]) reindex(k id, was, is O) {
	c.listed.Store(nil)

	for name, of := range c.kind.Indexes {
		var before, after []string
		if !was.IsNil() {
			before = []string{of(was)}
		}

		if !is.IsNil() {
			after = []string{of(is)}
		}

		c.updateIndex(name, k, before, after, is)
	}

	for name, of := range c.indexed {
		var before, after []string
		if !was.IsNil() {
			before = of(was)
		}

		if !is.IsNil() {
			after = of(is)
		}

		c.updateIndex(name, k, before, after, is)
	}
}

// updateIndex removes an object from the index values before, and adds it to the values
// after. The caller holds mu.
func (c *Cache[O]) updateIndex(name string, k id, before, after []string, is O) {
	values := c.indexes[name]
	for _, v := range before {
		delete(values[v], k)

		if len(values[v]) == 0 {
			delete(values, v)
		}
	}

	for _, v := range after {
		if values[v] == nil {
			values[v] = map[id]O{}
		}

		values[v][k] = is
	}
}

func (c *Cache[O]) notify(was, is O) {
	for key := range c.nextHandler {
		if f := c.handlers[key]; f != nil {
			f(was, is)
		}
	}
}

// advance records that the cache includes all changes up to revision, and wakes those who wait for that.
func (c *Cache[O]) advance(revision int64) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if revision <= c.revision {
		return
	}

	c.revision = revision

	if c.waiting != nil {
		close(c.waiting)
		c.waiting = nil
	}
}
