package mirror

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// servicesSaveInterval replaces saveInterval for services. Their file is large, and changes with every pod.
const servicesSaveInterval = 5 * time.Second

// ServiceSink gets all services and endpoints of the cluster. The proxy, the resolver, the announcer
// and the edge are sinks. Calls do not overlap.
type ServiceSink interface {
	// Reset replaces all services and endpoints. revision is that of the endpoints. It is 0
	// if they were read from disk.
	Reset(services []*api.Service, endpoints []*api.Endpoints, revision int64)
	// Service takes in a put or delete. A bookmark follows when the sink has all changes up to its revision.
	Service(api.WatchEvent[*api.Service])
	// Endpoints is like Service, for endpoint slices. Its revision is 0, and bookmarks are delayed, while the
	// sink lacks a service for which slices were written. So a revision of the endpoints includes their services.
	Endpoints(api.WatchEvent[*api.Endpoints])
}

// Services is the copy of all services and their endpoints. Unlike a Mirror, it passes on single events,
// so the cost of a change does not depend on the number of services.
type Services struct {
	client *client.Client
	path   string
	log    hclog.Logger
	sinks  []ServiceSink
	saver  *statefile.Saver[content]

	// The encoders belong to the saver.
	servicesEncoder  listEncoder[*api.Service]
	endpointsEncoder listEncoder[*api.Endpoints]

	mu       sync.Mutex
	current  savedServices
	progress progress
}

// progress relates the watches of services and endpoints, either of which may be ahead.
type progress struct {
	services int64 // the sinks have all changes of services up to this revision
	required int64 // the newest revision of a service for which they have a slice
	bookmark int64 // revision of the delayed bookmark of the endpoints; 0 if there is none
}

// savedServices is the content of the file. Both lists are sorted by namespace and name.
type savedServices struct {
	Services  []*api.Service   `json:"services"`
	Endpoints []*api.Endpoints `json:"endpoints"`
}

// NewServices returns the copy of the services that is saved in dir. Run passes it to the sinks.
func NewServices(c *client.Client, dir string, log hclog.Logger, sinks ...ServiceSink) *Services {
	return &Services{
		client: c,
		path:   filepath.Join(dir, "services.json"),
		log:    log,
		sinks:  sinks,
	}
}

// Run passes the saved services to the sinks, and then every change, until ctx ends.
func (s *Services) Run(ctx context.Context) error {
	log := s.log.With("kind", api.Services.Plural)

	s.saver = statefile.StartSaver[content](s.path, servicesSaveInterval, log)
	defer s.saver.Close()

	if saved, ok := readSaved[savedServices](s.path, log); ok {
		s.reset(saved.Services, saved.Endpoints, 0)
	}

	client.Retry(ctx, s.follow, newFailureHandler(s.saver, log))

	return ctx.Err()
}

// follow lists both kinds, and then watches them. It returns when a watch cannot be resumed.
func (s *Services) follow(ctx context.Context) error {
	endpoints, endpointsRevision, err := client.Of(s.client, api.EndpointSlices).List(ctx, "", nil)
	if err != nil {
		return fmt.Errorf("list endpoints: %w", err)
	}

	// The services come second, so that they are at least as new as their endpoints.
	services, servicesRevision, err := client.Of(s.client, api.Services).List(ctx, "", nil)
	if err != nil {
		return fmt.Errorf("list services: %w", err)
	}

	s.progress = progress{services: servicesRevision}
	s.reset(services, endpoints, endpointsRevision)
	s.saver.Save(s.copyCurrent)

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	var watches sync.WaitGroup
	watches.Go(func() { cancel(watch(ctx, s, api.Services, servicesRevision, s.handleService)) })
	watches.Go(func() { cancel(watch(ctx, s, api.EndpointSlices, endpointsRevision, s.handleEndpoints)) })
	watches.Wait()

	return context.Cause(ctx)
}

// watch passes every event after the revision from to handle. It resumes a broken stream, and
// returns an error if that is impossible.
func watch[O api.Any](
	ctx context.Context, s *Services, kind *api.Kind[O], from int64, handle func(api.WatchEvent[O]),
) error {
	handleFailure := newFailureHandler(s.saver, s.log.With("kind", kind.Plural))

	// A bookmark completes the changes before it. The first one of a stream is passed on in any
	// case: the node then reports its applied revision, which a restarted server does not know.
	passBookmark := true

	return client.KeepWatching(ctx, client.Of(s.client, kind), "", nil, from, client.Handlers[O]{
		Changed: func(event api.WatchEvent[O]) {
			isBookmark := event.Type == api.EventBookmark
			if !isBookmark || passBookmark {
				handle(event)
			}

			passBookmark = !isBookmark
		},
		Failed: func(err error, isFirst bool) {
			passBookmark = true
			handleFailure(err, isFirst)
		},
	})
}

func (s *Services) reset(services []*api.Service, endpoints []*api.Endpoints, revision int64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.current = savedServices{Services: sortByName(services), Endpoints: sortByName(endpoints)}

	for _, sink := range s.sinks {
		sink.Reset(services, endpoints, revision)
	}
}

func (s *Services) handleService(event api.WatchEvent[*api.Service]) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if isChange(event) {
		s.current.Services = applyEvent(s.current.Services, event)
		s.saver.Save(s.copyCurrent)
	}

	for _, sink := range s.sinks {
		sink.Service(event)
	}

	s.progress.services = max(s.progress.services, event.ResumeFrom())
	s.releaseBookmark()
}

func (s *Services) handleEndpoints(event api.WatchEvent[*api.Endpoints]) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !isChange(event) {
		s.progress.bookmark = event.Revision
		s.releaseBookmark()

		return
	}

	s.current.Endpoints = applyEvent(s.current.Endpoints, event)
	s.saver.Save(s.copyCurrent)

	if event.Type == api.EventPut {
		s.progress.required = max(s.progress.required, event.Object.Spec.ServiceRevision)
	}

	if s.progress.services < s.progress.required {
		event.Revision = 0
	}

	for _, sink := range s.sinks {
		sink.Endpoints(event)
	}
}

// releaseBookmark passes the last bookmark of the endpoints to the sinks, unless their services are behind.
// The caller holds mu.
func (s *Services) releaseBookmark() {
	if s.progress.bookmark == 0 || s.progress.services < s.progress.required {
		return
	}

	for _, sink := range s.sinks {
		sink.Endpoints(api.WatchEvent[*api.Endpoints]{Type: api.EventBookmark, Revision: s.progress.bookmark})
	}

	s.progress.bookmark = 0
}

// copyCurrent returns the next content of the file.
func (s *Services) copyCurrent() content {
	s.mu.Lock()
	defer s.mu.Unlock()

	saved := savedServices{Services: slices.Clone(s.current.Services), Endpoints: slices.Clone(s.current.Endpoints)}

	return func() ([]byte, error) {
		services, servicesErr := s.servicesEncoder.encode(saved.Services)
		endpoints, endpointsErr := s.endpointsEncoder.encode(saved.Endpoints)
		file := slices.Concat([]byte(`{"services":`), services, []byte(`,"endpoints":`), endpoints, []byte("}"))

		return file, errors.Join(servicesErr, endpointsErr)
	}
}
