package reconcile

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
)

// reflector keeps a Cache up to date, with list and watch.
type reflector[O api.Any] struct {
	cache  *Cache[O]
	client *client.Kind[O]
}

func (r *reflector[O]) run(ctx context.Context) error {
	watcher := client.Watcher[api.WatchEvent[O]]{
		List:    r.load,
		Watch:   r.watch,
		Changed: r.handleEvent,
		Retry: &watchRetry{
			Backoff: wait.Backoff{Min: minBackoff, Max: maxWatchBackoff},
			log:     r.cache.log,
		},
	}

	return watcher.Run(ctx)
}

func (r *reflector[O]) watch(ctx context.Context, from int64) iter.Seq2[api.WatchEvent[O], error] {
	return r.client.Watch(ctx, "", nil, from)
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
func (r *reflector[O]) load(ctx context.Context) (revision int64, err error) {
	if r.isSynced() {
		r.cache.log.Warn("watch fell behind, listing all objects")
	}

	objects, revision, err := r.listByWatch(ctx)
	if err == nil {
		err = r.replace(objects, revision)
	}

	if err != nil {
		return 0, fmt.Errorf("%w: %w", errLoad, err)
	}

	return revision, nil
}

// listByWatch returns all objects. A watch from revision 0 begins with them, followed by a bookmark.
// Unlike a list, it shares the objects with a server in the same process instead of encoding them.
// The Watcher continues at the bookmark with a second watch, which the server starts from its history.
func (r *reflector[O]) listByWatch(ctx context.Context) (objects []O, revision int64, err error) {
	for event, err := range r.watch(ctx, 0) {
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

	return nil, 0, api.Errorf(api.Unready, "watch of %s ended", r.cache.kind.Plural)
}

func (r *reflector[O]) isSynced() bool {
	select {
	case <-r.cache.synced:
		return true
	default:
		return false
	}
}

// replace replaces the content of the cache by items, which are all objects of the cluster
// at a revision.
func (r *reflector[O]) replace(items []O, revision int64) error {
	r.cache.feed.Lock()
	defer r.cache.feed.Unlock()

	r.cache.mu.RLock()
	isBehind := revision < r.cache.revision
	r.cache.mu.RUnlock()

	if isBehind {
		return api.Errorf(api.Unready, "the server's data is older than the cache")
	}

	seen := make(map[id]bool, len(items))
	for _, o := range items {
		seen[idOf(o)] = true
		r.apply(o, revision)
	}

	for _, o := range r.cache.List() {
		if key := idOf(o); !seen[key] {
			r.remove(key)
		}
	}

	r.advance(revision)

	if !r.isSynced() {
		close(r.cache.synced)
	}

	return nil
}

// handleEvent applies one event of the watch. It never fails.
func (r *reflector[O]) handleEvent(event api.WatchEvent[O]) error {
	r.cache.feed.Lock()
	defer r.cache.feed.Unlock()

	switch event.Type {
	case api.EventPut:
		r.apply(event.Object, event.Object.GetMeta().Revision)
	case api.EventDelete:
		r.remove(idOf(event.Object))
	}

	r.advance(event.ResumeFrom())

	return nil
}

// apply stores o, as the store has it at the revision asOf, and calls the handlers. After a restore, the revision of
// o can be lower than that in the cache. The caller holds feed.
func (r *reflector[O]) apply(o O, asOf int64) {
	key := idOf(o)

	r.cache.mu.Lock()

	was := r.cache.objects[key]

	var known int64
	if !was.IsNil() {
		known = was.GetMeta().Revision
	}

	isCurrent := known == o.GetMeta().Revision || known > asOf
	if !was.IsNil() && isCurrent {
		r.cache.mu.Unlock()
		return // a list after an interrupted watch contains many unchanged objects
	}

	r.reindex(key, was, o)
	r.cache.objects[key] = o
	r.cache.mu.Unlock()

	r.notify(was, o)
}

// remove deletes an object and calls the handlers. The caller holds feed.
func (r *reflector[O]) remove(key id) {
	r.cache.mu.Lock()

	was, exists := r.cache.objects[key]
	if !exists {
		r.cache.mu.Unlock()
		return
	}

	var none O
	r.reindex(key, was, none)
	delete(r.cache.objects, key)
	r.cache.mu.Unlock()

	r.notify(was, none)
}

// reindex moves an object in all indexes. was or is may be nil. The caller holds mu.
func (r *reflector[O]) reindex(k id, was, is O) {
	r.cache.listed.Store(nil)

	for name, of := range r.cache.kind.Indexes {
		var before, after []string
		if !was.IsNil() {
			before = []string{of(was)}
		}

		if !is.IsNil() {
			after = []string{of(is)}
		}

		r.cache.updateIndex(name, k, before, after, is)
	}

	for name, of := range r.cache.indexed {
		var before, after []string
		if !was.IsNil() {
			before = of(was)
		}

		if !is.IsNil() {
			after = of(is)
		}

		r.cache.updateIndex(name, k, before, after, is)
	}
}

func (r *reflector[O]) notify(was, is O) {
	for key := range r.cache.nextHandler {
		if f := r.cache.handlers[key]; f != nil {
			f(was, is)
		}
	}
}

// advance records that the cache includes all changes up to revision, and wakes those who wait for that.
func (r *reflector[O]) advance(revision int64) {
	r.cache.mu.Lock()
	defer r.cache.mu.Unlock()

	if revision <= r.cache.revision {
		return
	}

	r.cache.revision = revision

	if r.cache.waiting != nil {
		close(r.cache.waiting)
		r.cache.waiting = nil
	}
}
