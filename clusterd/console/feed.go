package console

import (
	"bytes"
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
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// feed keeps a summary, called a row, of each object that the user may read, and tells the open browser tabs which rows
// have changed. Watches call put, which marks the row in each tab and wakes the tab. The tab then calls take for its
// next message.
type feed struct {
	client  *client.Client
	log     hclog.Logger
	changed wait.Signal // makes followStatus ask for the cluster's problems again

	mu      sync.Mutex // protects the fields below, and tab.changed
	rows    map[rowKey]json.RawMessage
	tabs    map[*tab]bool
	pending map[string]bool   // watches that have not listed their objects yet
	lost    map[string]string // watches that are interrupted, with the error
	stale   string            // the warning while reads get the last known state
	passive string            // the warning while a restored cluster is not activated yet
}

// rowKey identifies an object in the messages to tabs.
type rowKey struct{ kind, id string } // such as {"pods", UID}

func newFeed(c *client.Client, log hclog.Logger) *feed {
	f := &feed{
		log:     log,
		changed: wait.NewSignal(),
		rows:    map[rowKey]json.RawMessage{},
		tabs:    map[*tab]bool{},
		pending: map[string]bool{startup: true},
		lost:    map[string]string{},
	}
	f.client = c.WithStaleReads(f.setStale)

	return f
}

// startup is a placeholder in feed.pending until run has started all watches. It keeps tabs from being told too early
// that they have all objects.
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

	start := func(kind kindFollower) {
		f.setPending(watchName(kind.plural, ""))
		wg.Go(func() {
			if err := kind.follow(ctx); err != nil && ctx.Err() == nil {
				cancel(err)
			}
		})
	}

	start(newKindFollower(f, api.Nodes, nil, nil, summarizeNode))
	start(newKindFollower(f, api.Servers, nil, nil, summarizeServer))
	start(newKindFollower(f, api.NodePools, nil, nil, summarizePool))
	start(newKindFollower(f, api.Namespaces, nil, nil, summarizeNamespace))
	start(newKindFollower(f, api.Apps, me.Namespaces, nil, summarizeApp))
	start(newKindFollower(f, api.Jobs, me.Namespaces, nil, summarizeJob))
	start(newKindFollower(f, api.Services, me.Namespaces, nil, summarizeService))
	start(newKindFollower(f, api.Routes, me.Namespaces, nil, summarizeRoute))
	start(newKindFollower(f, api.Volumes, me.Namespaces, nil, summarizeVolume))
	start(newKindFollower(f, api.Images, me.Namespaces, nil, summarizeImage))
	start(newKindFollower(f, api.Pods, me.Namespaces, client.By("view", "brief"), summarizePod))
	f.setPending(problemRows) // tabs are not synced until followStatus has the first answer
	f.setConnected(startup)   // removes the placeholder

	f.followStatus(ctx) // also if the user may read none of these objects: other pages work
	wg.Wait()

	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}

	return nil
}

// kindFollower follows the objects of one kind for a feed.
type kindFollower struct {
	feed       *feed
	plural     string
	namespaces []string // those that the user may read
	watch      func(ctx context.Context, namespace string) error
}

// newKindFollower returns the follower of a kind. namespaces is nil for a kind without namespaces, and filter is nil
// for no filter.
func newKindFollower[O api.Any](
	f *feed, kind *api.Kind[O], namespaces []string, filter client.Filter, summarize func(O) any,
) kindFollower {
	return kindFollower{
		feed:       f,
		plural:     kind.Plural,
		namespaces: namespaces,
		watch: func(ctx context.Context, namespace string) error {
			return watch(ctx, f, kind, namespace, filter, summarize)
		},
	}
}

// follow watches all objects, or those in the namespaces if the user may not read all. Objects that
// the user may not read are missing.
func (k kindFollower) follow(ctx context.Context) error {
	err := k.watch(ctx, "")
	if !api.Is(err, api.Denied) {
		return err
	}

	// The new watches are pending before the refused one ends, or tabs would be told too early that they have all.
	for _, namespace := range k.namespaces {
		k.feed.setPending(watchName(k.plural, namespace))
	}

	k.feed.setConnected(watchName(k.plural, ""))

	results := make(chan error, len(k.namespaces))
	for _, namespace := range k.namespaces {
		go func() {
			defer k.feed.setConnected(watchName(k.plural, namespace))

			results <- k.watch(ctx, namespace)
		}()
	}

	// A namespace that refuses the user is no failure. err stays Denied only if all of them do.
	for range k.namespaces {
		if result := <-results; !api.Is(result, api.Denied) {
			err = result
		}
	}

	if api.Is(err, api.Denied) {
		k.feed.log.Debug("the user may not read these objects", "kind", k.plural)
		return nil
	}

	return err
}

func watchName(plural, namespace string) string { return plural + "/" + namespace }

// watch keeps the summaries of one kind up to date, in one namespace or in all. It returns an error that
// no retry can fix. If the user may no longer read the objects, it removes them.
func watch[O api.Any](
	ctx context.Context, f *feed, kind *api.Kind[O], namespace string, filter client.Filter, summarize func(O) any,
) error {
	rows := &watchedRows[O]{
		feed:      f,
		name:      watchName(kind.Plural, namespace),
		plural:    kind.Plural,
		summarize: summarize,
		known:     map[string]bool{},
	}

	err := client.ListAndWatch(ctx, client.Of(f.client, kind), namespace, filter, client.Handlers[O]{
		Listed:  rows.replaceAll,
		Changed: rows.handleEvent,
		Failed:  rows.handleFailure,
		Backoff: &client.Backoff{},
	})
	if ctx.Err() != nil {
		return nil
	}

	if api.Is(err, api.Denied) {
		for uid := range rows.known {
			rows.remove(uid)
		}
	}

	return err
}

// watchedRows are the rows of a feed that come from one watch.
type watchedRows[O api.Any] struct {
	feed        *feed
	name        string // of the watch
	plural      string
	summarize   func(O) any
	known       map[string]bool // UIDs of the rows
	isConnected bool
}

func (w *watchedRows[O]) replaceAll(objects []O, _ int64) {
	deleted := maps.Clone(w.known)
	for _, object := range objects {
		delete(deleted, object.GetMeta().UID)
		w.put(object)
	}

	for uid := range deleted {
		w.remove(uid)
	}

	w.setConnected()
}

func (w *watchedRows[O]) handleEvent(event api.WatchEvent[O]) {
	w.setConnected() // a resumed watch begins with a bookmark event, so this runs even if nothing changes

	switch event.Type {
	case api.EventPut:
		w.put(event.Object)
	case api.EventDelete:
		w.remove(event.Object.GetMeta().UID)
	}
}

func (w *watchedRows[O]) handleFailure(err error, _ bool) {
	if api.Is(err, api.Denied) {
		return // the cluster has answered, so this is no outage
	}

	w.isConnected = false
	w.feed.setLost(w.name, err)
}

func (w *watchedRows[O]) setConnected() {
	if !w.isConnected {
		w.isConnected = true
		w.feed.setConnected(w.name)
		w.feed.changed.Notify()
	}
}

func (w *watchedRows[O]) put(object O) {
	uid := object.GetMeta().UID
	w.known[uid] = true
	w.feed.put(rowKey{kind: w.plural, id: uid}, w.summarize(object))
	w.feed.changed.Notify()
}

func (w *watchedRows[O]) remove(uid string) {
	delete(w.known, uid)
	w.feed.put(rowKey{kind: w.plural, id: uid}, nil)
	w.feed.changed.Notify()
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

	switch {
	case text == nil:
		delete(f.rows, key)
	case bytes.Equal(f.rows[key], text):
		return
	default:
		f.rows[key] = text
	}

	for t := range f.tabs {
		t.changed[key] = true
		t.wake.Notify()
	}
}

func (f *feed) setPending(watch string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.pending[watch] = true
}

// setConnected notes that a watch is neither pending nor lost. It is also called for one that has ended for good.
func (f *feed) setConnected(watch string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if _, isLost := f.lost[watch]; !isLost && !f.pending[watch] {
		return
	}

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

// setStale sets the warning that reads get only the last known state. nil clears it.
func (f *feed) setStale(stale *api.Stale) {
	warning := ""
	if stale != nil {
		warning = stale.String()
	}

	f.setWarning(&f.stale, warning)
}

func (f *feed) setPassive(isPassive bool) {
	warning := ""
	if isPassive {
		warning = api.PassiveWarning
	}

	f.setWarning(&f.passive, warning)
}

// setWarning changes a warning of f, and tells the tabs.
func (f *feed) setWarning(field *string, warning string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if warning != *field {
		*field = warning
		f.notifyAll()
	}
}

func (f *feed) notifyAll() {
	for t := range f.tabs {
		t.wake.Notify()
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
	t.wake.Notify()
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
	Rows   map[string][]json.RawMessage `json:"rows,omitempty"`  // by kind
	Gone   map[string][]string          `json:"gone,omitempty"`  // UIDs by kind
	Synced bool                         `json:"synced"`          // the tab has all objects
	Lost   string                       `json:"lost,omitempty"`  // why the cluster is not connected
	Stale  string                       `json:"stale,omitempty"` // why the rows are the last known state, and its age

	Passive string `json:"passive,omitempty"` // the warning of a passive cluster
}

// take returns the changes that the tab has not sent yet, and whether there are more.
func (f *feed) take(t *tab) (m message, more bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	m = message{Rows: map[string][]json.RawMessage{}, Gone: map[string][]string{}, Stale: f.stale, Passive: f.passive}

	// A tab shows only one error. Sorting keeps it the same from message to message.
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
