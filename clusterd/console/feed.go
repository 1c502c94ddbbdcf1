package console

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// feed keeps a summary of each object that the user may read, and tells the open tabs which of them
// have changed.
type feed struct {
	client *client.Client
	log    hclog.Logger

	mu      sync.Mutex
	rows    map[rowKey]json.RawMessage
	tabs    map[*tab]bool
	pending map[string]bool   // watches that have not listed their objects yet
	lost    map[string]string // watches that are interrupted, with the error
}

// rowKey identifies an object in the messages to tabs.
type rowKey struct{ kind, id string } // such as {"pods", UID}

func newFeed(c *client.Client, log hclog.Logger) *feed {
	return &feed{
		client:  c,
		log:     log,
		rows:    map[rowKey]json.RawMessage{},
		tabs:    map[*tab]bool{},
		pending: map[string]bool{startup: true},
		lost:    map[string]string{},
	}
}

// startup is pending until run has started all watches.
const startup = ""

// run watches all objects that the user may read, until ctx ends or the credentials are no longer
// valid.
func (f *feed) run(ctx context.Context) error {
	var me api.Me
	if err := f.client.Call(ctx, http.MethodGet, "/v1/me", nil, nil, &me); err != nil {
		return err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	start := func(plural string, followKind func() error) {
		f.setPending(watchName(plural, ""))
		wg.Go(func() {
			if err := followKind(); err != nil && ctx.Err() == nil {
				cancel(err)
			}
		})
	}
	start(api.Nodes.Plural, func() error { return follow(ctx, f, api.Nodes, nil, nil, summarizeNode) })
	start(api.Namespaces.Plural, func() error { return follow(ctx, f, api.Namespaces, nil, nil, summarizeNamespace) })
	start(api.Apps.Plural, func() error { return follow(ctx, f, api.Apps, me.Namespaces, nil, summarizeApp) })
	start(api.Jobs.Plural, func() error { return follow(ctx, f, api.Jobs, me.Namespaces, nil, summarizeJob) })
	start(api.Services.Plural, func() error {
		return follow(ctx, f, api.Services, me.Namespaces, nil, summarizeService)
	})
	start(api.Routes.Plural, func() error { return follow(ctx, f, api.Routes, me.Namespaces, nil, summarizeRoute) })
	start(api.Volumes.Plural, func() error { return follow(ctx, f, api.Volumes, me.Namespaces, nil, summarizeVolume) })
	start(api.Pods.Plural, func() error {
		return follow(ctx, f, api.Pods, me.Namespaces, client.Filter{"view": {"brief"}}, summarizePod)
	})
	f.setConnected(startup)
	<-ctx.Done() // also if the user may read none of these objects: other pages work
	wg.Wait()

	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}

	return nil
}

// follow watches the objects of a kind: all of them, or those in the namespaces if the user may not read
// all. Objects that the user may not read are missing.
func follow[O api.Any](
	ctx context.Context,
	f *feed,
	k *api.Kind[O],
	namespaces []string,
	filter client.Filter,
	summarize func(O) any,
) error {
	err := watch(ctx, f, k, "", filter, summarize)
	if !api.Is(err, api.Denied) {
		return err
	}

	for _, ns := range namespaces {
		f.setPending(watchName(k.Plural, ns))
	}

	f.setConnected(watchName(k.Plural, ""))

	errs := make(chan error, len(namespaces))
	for _, ns := range namespaces {
		go func() {
			defer f.setConnected(watchName(k.Plural, ns))
			errs <- watch(ctx, f, k, ns, filter, summarize)
		}()
	}

	for range namespaces {
		if e := <-errs; !api.Is(e, api.Denied) {
			err = e
		}
	}

	if api.Is(err, api.Denied) {
		f.log.Debug("the user may not read these objects", "kind", k.Plural)
		return nil
	}

	return err
}

func watchName(plural, namespace string) string { return plural + "/" + namespace }

// watch keeps the summaries of one kind up to date, in one namespace or in all. It returns an error that
// no retry can fix. If the user may no longer read the objects, it removes them.
func watch[O api.Any](
	ctx context.Context,
	f *feed,
	k *api.Kind[O],
	namespace string,
	filter client.Filter,
	summarize func(O) any,
) error {
	name := watchName(k.Plural, namespace)
	isConnected := false
	objects := client.Of(f.client, k)

	backoff := client.Backoff{}
	setConnected := func() {
		if !isConnected {
			isConnected = true
			f.setConnected(name)
			backoff.Reset()
		}
	}
	known := map[string]bool{} // IDs of the rows of this watch
	for revision := int64(0); ; {
		var err error
		if revision == 0 {
			var items []O
			if items, revision, err = objects.List(ctx, namespace, filter); err == nil {
				left := maps.Clone(known)
				for _, o := range items {
					id := getRowID(o)
					delete(left, id)
					known[id] = true
					f.put(rowKey{k.Plural, id}, summarize(o))
				}

				for id := range left {
					delete(known, id)
					f.put(rowKey{k.Plural, id}, nil)
				}

				setConnected()
			}
		}

		if err == nil {
			for ev, e := range objects.Watch(ctx, namespace, filter, revision) {
				if err = e; err != nil {
					break
				}

				setConnected() // a watch begins with a bookmark

				revision = max(revision, ev.ResumeFrom())
				switch id := getRowID(ev.Object); ev.Type {
				case api.EventPut:
					known[id] = true
					f.put(rowKey{k.Plural, id}, summarize(ev.Object))
				case api.EventDelete:
					delete(known, id)
					f.put(rowKey{k.Plural, id}, nil)
				}
			}
		}

		switch {
		case ctx.Err() != nil:
			return nil
		case api.Is(err, api.Denied):
			for id := range known {
				f.put(rowKey{k.Plural, id}, nil)
			}

			return err
		case api.Is(err, api.Gone): // the revision was compacted
			revision = 0
		}

		isConnected = false
		f.setLost(name, err)

		if err := backoff.Wait(ctx, err); err != nil {
			return err
		}
	}
}

func getRowID(o api.Any) string {
	if o.IsNil() {
		return "" // a bookmark
	}

	return o.GetMeta().UID
}

// put replaces a row, or removes it if the row is nil.
func (f *feed) put(key rowKey, row any) {
	var text json.RawMessage
	if row != nil {
		var err error
		if text, err = json.Marshal(row); err != nil {
			f.log.Error("object not shown", "kind", key.kind, "uid", key.id, "error", err)
			return
		}
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	if text == nil {
		delete(f.rows, key)
	} else {
		if string(f.rows[key]) == string(text) {
			return
		}

		f.rows[key] = text
	}

	for t := range f.tabs {
		t.changed[key] = true
		t.notify()
	}
}

func (f *feed) setPending(watch string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.pending[watch] = true
}

func (f *feed) setConnected(watch string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.pending, watch)
	delete(f.lost, watch)
	f.notifyAll()
}

func (f *feed) setLost(watch string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lost[watch] = err.Error()
	f.notifyAll()
}

func (f *feed) notifyAll() {
	for t := range f.tabs {
		t.notify()
	}
}

// add registers a tab, which gets all rows.
func (f *feed) add(t *tab) {
	f.mu.Lock()
	defer f.mu.Unlock()

	for key := range f.rows {
		t.changed[key] = true
	}

	f.tabs[t] = true
	t.notify()
}

func (f *feed) remove(t *tab) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.tabs, t)
}

// maxRows limits the rows in one message, so that a page can draw between two messages.
const maxRows = 5000

// message has the changes for a tab.
type message struct {
	Rows   map[string][]json.RawMessage `json:"rows,omitempty"` // by kind
	Gone   map[string][]string          `json:"gone,omitempty"` // UIDs by kind
	Synced bool                         `json:"synced"`         // the tab has all objects
	Lost   string                       `json:"lost,omitempty"` // why the cluster is not connected
}

// take returns the changes that the tab has not sent yet, and whether there are more.
func (f *feed) take(t *tab) (m message, more bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	m = message{Rows: map[string][]json.RawMessage{}, Gone: map[string][]string{}}
	if names := slices.Sorted(maps.Keys(f.lost)); len(names) > 0 {
		m.Lost = f.lost[names[0]]
	}

	taken := 0
	for key := range t.changed {
		taken++
		if taken > maxRows {
			return m, true
		}

		delete(t.changed, key)

		if row, exists := f.rows[key]; exists {
			m.Rows[key.kind] = append(m.Rows[key.kind], row)
		} else {
			m.Gone[key.kind] = append(m.Gone[key.kind], key.id)
		}
	}

	m.Synced = len(f.pending) == 0

	return m, false
}
