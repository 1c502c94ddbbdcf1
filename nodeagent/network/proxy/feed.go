package proxy

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// Changes of services and endpoint slices.
type (
	ServiceEvent   = api.WatchEvent[*api.Service]
	EndpointsEvent = api.WatchEvent[*api.Endpoints]
)

// Sink gets all services and endpoints of the cluster. The proxy, the resolver, the announcer
// and the edge are sinks.
type Sink interface {
	// Reset replaces all services and endpoints. revision is that of the endpoints. It is 0
	// if they were read from disk.
	Reset(services []*api.Service, endpoints []*api.Endpoints, revision int64)
	// Service and Endpoints take in a put or delete. A bookmark follows when the sink has all
	// changes up to its revision.
	Service(ServiceEvent)
	Endpoints(EndpointsEvent)
}

// Feed passes all services and endpoints of the cluster to sinks. It saves them in a
// file, so that sinks have the last known state after a restart even if no server
// answers.
type Feed struct {
	Client *client.Client
	Path   string // file to save services in
	Sinks  []Sink
	Log    hclog.Logger

	saver *statefile.Saver[savedServices]

	mu        sync.Mutex
	services  map[api.Ref]*api.Service
	endpoints map[api.Ref]*api.Endpoints
}

const saveInterval = 5 * time.Second // a crash loses at most the changes of that time

// Run feeds the sinks until ctx ends.
func (f *Feed) Run(ctx context.Context) error {
	if f.Log == nil {
		f.Log = hclog.NewNullLogger()
	}

	f.saver = statefile.StartSaver[savedServices](f.Path, saveInterval, f.Log)
	defer f.saver.Close()

	if err := f.load(); err != nil {
		f.Log.Warn("saved services not read; waiting for a server", "error", err)
	}

	client.Retry(ctx, f.follow, func(err error, isFirst bool) { f.handleFailure(api.Services.Plural, err, isFirst) })

	return ctx.Err()
}

// follow lists everything and then watches for changes. It returns when a watch cannot be
// continued.
func (f *Feed) follow(ctx context.Context) error {
	services, from, err := client.Of(f.Client, api.Services).List(ctx, "", nil)
	if err != nil {
		return err
	}

	endpoints, fromEP, err := client.Of(f.Client, api.EndpointSlices).List(ctx, "", nil)
	if err != nil {
		return err
	}

	f.reset(services, endpoints, fromEP)
	f.saver.Save(f.copyServices)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	wg.Go(func() {
		cancel(watch(ctx, f, api.Services, from, f.service))
	})
	wg.Go(func() {
		cancel(watch(ctx, f, api.EndpointSlices, fromEP, f.endpoint))
	})
	wg.Wait()

	return context.Cause(ctx)
}

// watch passes every event to do. It continues a broken stream where it ended, and
// returns an error if that is impossible.
func watch[O api.Any](ctx context.Context, f *Feed, k *api.Kind[O], from int64, do func(api.WatchEvent[O])) error {
	// A bookmark completes the changes before it. The first one of a stream is passed on in any
	// case: the node then reports its applied revision, which a restarted server does not know.
	passBookmark := true

	return client.Of(f.Client, k).KeepWatching(ctx, "", nil, from, client.Handlers[O]{
		Changed: func(ev api.WatchEvent[O]) {
			isBookmark := ev.Type == api.EventBookmark
			if !isBookmark || passBookmark {
				do(ev)
			}

			passBookmark = !isBookmark
		},
		Failed: func(err error, isFirst bool) {
			passBookmark = true
			f.handleFailure(k.Plural, err, isFirst)
		},
	})
}

// handleFailure saves the last changes after a failed request, and logs the error.
func (f *Feed) handleFailure(kind string, err error, isFirst bool) {
	f.saver.RequestFlush()

	level := hclog.Debug
	if isFirst {
		level = hclog.Warn
	}

	f.Log.Log(level, "watch ended; retrying", "kind", kind, "error", err)
}

func (f *Feed) reset(services []*api.Service, endpoints []*api.Endpoints, revision int64) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.services = byRef(services)
	f.endpoints = byRef(endpoints)
	for _, s := range f.Sinks {
		s.Reset(services, endpoints, revision)
	}
}

func byRef[O api.Any](items []O) map[api.Ref]O {
	m := make(map[api.Ref]O, len(items))
	for _, o := range items {
		m[refOf(o)] = o
	}

	return m
}

// refOf returns a reference without the kind.
func refOf(o api.Any) api.Ref {
	return api.Ref{Namespace: o.GetMeta().Namespace, Name: o.GetMeta().Name}
}

// applyEvent updates m and reports whether it has changed.
func applyEvent[O api.Any](m map[api.Ref]O, ev api.WatchEvent[O]) bool {
	switch {
	case ev.Object.IsNil():
		return false
	case ev.Type == api.EventDelete:
		delete(m, refOf(ev.Object))
	default:
		m[refOf(ev.Object)] = ev.Object
	}

	return true
}

func (f *Feed) service(ev ServiceEvent) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if applyEvent(f.services, ev) {
		f.saver.Save(f.copyServices)
	}

	for _, s := range f.Sinks {
		s.Service(ev)
	}
}

func (f *Feed) endpoint(ev EndpointsEvent) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if applyEvent(f.endpoints, ev) {
		f.saver.Save(f.copyServices)
	}

	for _, s := range f.Sinks {
		s.Endpoints(ev)
	}
}

// savedServices is the content of the file.
type savedServices struct {
	Services  []*api.Service   `json:"services"`
	Endpoints []*api.Endpoints `json:"endpoints"`
}

// load passes the saved services to the sinks.
func (f *Feed) load() error {
	saved, ok, err := statefile.Read[savedServices](f.Path)
	if ok {
		f.reset(saved.Services, saved.Endpoints, 0)
	}

	return err
}

// copyServices returns the current content of the file.
func (f *Feed) copyServices() savedServices {
	f.mu.Lock()
	defer f.mu.Unlock()

	return savedServices{slices.Collect(maps.Values(f.services)), slices.Collect(maps.Values(f.endpoints))}
}
