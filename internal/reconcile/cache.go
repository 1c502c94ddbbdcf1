package reconcile

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// Cache holds all objects of one kind, decoded once, and follows the cluster with list and
// watch. Returned objects are shared: callers must not change them.
type Cache[O api.Any] struct {
	kind   *api.Kind[O]
	log    hclog.Logger
	synced chan struct{} // closed after the first list

	// These functions hide the types client.Kind and reflector. Go compiles the methods of each generic type
	// that a Cache mentions once for every kind, in every package that uses Caches.
	get func(ctx context.Context, namespace, name string) (O, error)
	run func(ctx context.Context) error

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

	objects := client.Of(c, k)
	cache.get = objects.Get
	cache.run = (&reflector[O]{cache: cache, client: objects}).run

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
	o, err := c.get(ctx, namespace, name)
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
	_ = c.run(ctx) // it ends only with ctx

	return nil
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
