package mirror

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream"
)

// ServiceSink gets all services and endpoints of the cluster. The proxy, the resolver, the announcer
// and the edge are sinks. Calls do not overlap.
type ServiceSink interface {
	// Reset replaces all services and endpoints. revision is 0 if they were read from disk.
	Reset(services []*api.Service, endpoints []*api.Endpoints, revision int64)
	// Service takes in a put or delete. A bookmark follows when the sink has all changes up to its revision.
	// Of the status, only the part external is up to date, and whether the reason is paused.
	Service(api.WatchEvent[*api.Service])
	// Endpoints is like Service, for endpoint slices. The revision of its bookmarks includes the services.
	Endpoints(api.WatchEvent[*api.Endpoints])
}

// Services is the copy of all services and their endpoints. Unlike a Mirror, it passes on single events,
// so the cost of a change does not depend on the number of services.
type Services struct {
	// Avoidance must be set before Run. Without a Probe, no node is avoided.
	Avoidance Avoidance

	hasServer func() bool
	changes   *stream.Subscription
	journal   *statefile.Journal[savedService]
	log       hclog.Logger
	sinks     []ServiceSink

	passing sync.Mutex                // held while current or these fields change, and while the sinks are called
	silent  map[string]bool           // nodes; after the start, only probeNodes changes it
	avoided map[string]*api.Endpoints // what the sinks of Avoidance have instead of entries of current

	mu      sync.Mutex // the saver reads current
	current map[string]savedService
}

// savedService is a service or an endpoint slice. They share one file, so that a reboot finds both at one revision.
type savedService struct {
	Service   *api.Service   `json:"service,omitempty"`
	Endpoints *api.Endpoints `json:"endpoints,omitempty"`
}

// NewServices returns the copy of the services that is saved in dir. Run passes it to the sinks.
func NewServices(from *stream.Stream, dir string, log hclog.Logger, sinks ...ServiceSink) *Services {
	return &Services{
		hasServer: from.IsConnected,
		changes:   from.Subscribe(nodestream.Services, nodestream.Endpoints),
		journal:   newJournal[savedService](dir, nodestream.Services),
		log:       log.With("kind", api.Services.Plural),
		sinks:     sinks,
		current:   map[string]savedService{},
	}
}

// Run passes the saved services to the sinks, and then every change, until ctx ends.
func (s *Services) Run(ctx context.Context) error {
	if saved := readSaved(s.journal, s.log); saved != nil {
		s.current = saved
		s.resetSinks(saved, 0)
	}

	if s.Avoidance.Probe != nil {
		s.silent, _, _ = statefile.Read[map[string]bool](s.Avoidance.Path) // otherwise the probes find them again
		s.passAvoided()

		var probes sync.WaitGroup
		defer probes.Wait()

		probes.Go(func() { s.probeNodes(ctx) })
	}

	saver := statefile.StartJournalSaver(s.journal, busySaveInterval, s.log)
	defer saver.Close()

	// When the stream breaks, RequestFlush saves at once: a node that restarts without a server has only the file.
	s.changes.Follow(ctx, func(b *stream.Batch) {
		s.passing.Lock()
		defer s.passing.Unlock()
		defer s.passAvoided()

		s.updateCurrent(b)
		saver.Save(s.copyCurrent)

		if b.IsComplete {
			s.resetSinks(s.current, b.Revision)
			return
		}

		for _, sink := range s.sinks {
			passChanges(b, nodestream.Services, sink.Service)
			passChanges(b, nodestream.Endpoints, sink.Endpoints)
		}
	}, saver.RequestFlush)

	return ctx.Err()
}

// passChanges passes the events of a topic to a sink, with a bookmark if there are any.
func passChanges[O api.Any](b *stream.Batch, topic nodestream.Topic, sink func(api.WatchEvent[O])) {
	for event := range stream.Events[O](b, topic) {
		sink(event)
	}

	if b.HasChanged(topic) {
		sink(api.WatchEvent[O]{Type: api.EventBookmark, Revision: b.Revision})
	}
}

func (s *Services) resetSinks(all map[string]savedService, revision int64) {
	var services []*api.Service
	var endpoints []*api.Endpoints

	for _, entry := range all {
		if entry.Service != nil {
			services = append(services, entry.Service)
		} else {
			endpoints = append(endpoints, entry.Endpoints)
		}
	}

	slices.SortFunc(services, compareNames)
	slices.SortFunc(endpoints, compareNames)

	for _, sink := range s.sinks {
		sink.Reset(services, endpoints, revision)
	}
}

func (s *Services) updateCurrent(b *stream.Batch) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if b.IsComplete {
		clear(s.current)
	}

	for _, topic := range []nodestream.Topic{nodestream.Services, nodestream.Endpoints} {
		for event := range stream.Events[api.Any](b, topic) {
			key := topic.Name + "/" + KeyOf(event.Object)
			service, _ := event.Object.(*api.Service)
			endpoints, _ := event.Object.(*api.Endpoints)

			s.current[key] = savedService{Service: service, Endpoints: endpoints}
			if event.Type == api.EventDelete {
				delete(s.current, key)
			}
		}
	}
}

func (s *Services) copyCurrent() map[string]savedService {
	s.mu.Lock()
	defer s.mu.Unlock()

	return maps.Clone(s.current)
}
