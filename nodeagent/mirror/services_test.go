package mirror

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// fakeServer serves lists and watches of services and endpoints like the API server. It
// records all changes and can be stopped.
type fakeServer struct {
	mu       sync.Mutex
	down     bool
	oldest   int64 // older watches must list again
	log      []change
	streams  map[int]context.CancelFunc
	changed  chan struct{}
	requests []string
}

type change struct {
	plural, name string
	line         []byte // of the watch
	object       any    // nil: deleted
	revision     int64
}

func newServer() *fakeServer {
	return &fakeServer{streams: map[int]context.CancelFunc{}, changed: make(chan struct{})}
}

func (s *fakeServer) put(plural, name string, object any) {
	s.mu.Lock()
	defer s.mu.Unlock()

	revision := int64(len(s.log) + 1)
	line, _ := json.Marshal(map[string]any{"type": "put", "revision": revision, "object": object})
	s.log = append(s.log, change{plural, name, line, object, revision})
	close(s.changed)
	s.changed = make(chan struct{})
}

// stop ends all streams and refuses requests until start.
func (s *fakeServer) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.down = true
	for _, cancel := range s.streams {
		cancel()
	}
}

func (s *fakeServer) start() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.down = false
	s.requests = nil
}

func (s *fakeServer) listRequests() []string {
	s.mu.Lock()
	defer s.mu.Unlock()

	return slices.Clone(s.requests)
}

func (s *fakeServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	plural := r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:]
	from, _ := strconv.ParseInt(r.URL.Query().Get("from"), 10, 64)
	watching := r.URL.Query().Get("watch") == "true"
	s.mu.Lock()
	if s.down {
		s.mu.Unlock()
		w.WriteHeader(http.StatusServiceUnavailable)

		return
	}

	verb := "list"
	if watching {
		verb = "watch"
	}

	s.requests = append(s.requests, verb+" "+plural)
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()

	id := len(s.streams)
	s.streams[id] = cancel
	log := s.log
	oldest := s.oldest
	s.mu.Unlock()

	if !watching {
		latest := map[string]any{}
		for _, c := range log {
			if c.plural == plural {
				latest[c.name] = c.object
			}
		}

		items := []any{}
		for _, o := range latest {
			items = append(items, o)
		}

		_ = json.NewEncoder(w).Encode(map[string]any{"items": items, "revision": len(log)})

		return
	}

	if from < oldest {
		e, _ := json.Marshal(map[string]any{"type": "error", "error": api.Errorf(api.Gone, "compacted")})
		w.Write(append(e, '\n'))

		return
	}

	fmt.Fprintf(w, `{"type":"bookmark","revision":%d}`+"\n", from)

	for {
		s.mu.Lock()
		log := s.log
		changed := s.changed
		s.mu.Unlock()

		hasEvents := false
		for _, c := range log[from:] {
			if c.plural == plural {
				w.Write(append(c.line, '\n'))
				hasEvents = true
			}

			from = c.revision
		}

		if hasEvents {
			fmt.Fprintf(w, `{"type":"bookmark","revision":%d}`+"\n", from)
		}

		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// fakeSink records its calls as text.
type fakeSink struct {
	mu    sync.Mutex
	calls []string
}

func (s *fakeSink) note(format string, a ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.calls = append(s.calls, fmt.Sprintf(format, a...))
}

func (s *fakeSink) take() []string {
	s.mu.Lock()
	defer s.mu.Unlock()

	calls := s.calls
	s.calls = nil
	slices.Sort(calls) // the two watches race

	return calls
}

func (s *fakeSink) Reset(services []*api.Service, endpoints []*api.Endpoints, revision int64) {
	s.note("reset %d services, %d endpoints at %d", len(services), len(endpoints), revision)
}

func (s *fakeSink) Service(ev api.WatchEvent[*api.Service]) {
	if ev.Object != nil {
		s.note("%s service %s at %d", ev.Type, ev.Object.Meta.Name, ev.Revision)
	}
}

func (s *fakeSink) Endpoints(ev api.WatchEvent[*api.Endpoints]) {
	name := ""
	if ev.Object != nil {
		name = ev.Object.Meta.Name + " "
	}

	s.note("%s endpoints %sat %d", ev.Type, name, ev.Revision)
}

func newService() *api.Service {
	service := &api.Service{}
	service.Meta.Namespace = "shop"
	service.Meta.Name = "dns"

	return service
}

func newEndpoints() *api.Endpoints {
	endpoints := &api.Endpoints{}
	endpoints.Meta.Namespace = "shop"
	endpoints.Meta.Name = "dns-0"

	return endpoints
}

// The server stops, restarts and loses its history.
func TestSinksFollowServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newServer()
		sink := &fakeSink{}
		dir := t.TempDir()
		run := func() (stop func()) {
			services := NewServices(client.InProcess(server), dir, hclog.NewNullLogger(), sink)
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error)
			go func() { done <- services.Run(ctx) }()

			return func() {
				cancel()

				if err := <-done; !errors.Is(err, context.Canceled) {
					t.Error(err)
				}
			}
		}
		expect := func(when string, want ...string) {
			t.Helper()
			time.Sleep(time.Minute) // longer than any pause between tries
			synctest.Wait()

			if got := sink.take(); !slices.Equal(got, want) {
				t.Errorf("%s: got the calls %q, want %q", when, got, want)
			}
		}
		web := newService()
		webSlice := newEndpoints()
		server.put("services", "dns", web)
		server.put("endpoints", "dns-0", webSlice)
		server.put("pods", "other", nil)

		stop := run()
		expect("at start", "bookmark endpoints at 3", "reset 1 services, 1 endpoints at 3")
		server.put("endpoints", "dns-0", webSlice)
		expect("a change", "bookmark endpoints at 4", "put endpoints dns-0 at 4")
		server.put("services", "dns", web)
		expect("another", "put service dns at 5")

		server.stop()
		expect("no server")
		server.put("endpoints", "dns-0", webSlice)
		server.start()
		expect("the server is back", "bookmark endpoints at 4", "bookmark endpoints at 6", "put endpoints dns-0 at 6")

		if got := server.listRequests(); slices.Contains(got, "list endpoints") {
			t.Errorf("listed again without need: %v", got)
		}

		server.stop()
		server.put("services", "dns", web)
		server.mu.Lock()
		server.oldest = 7
		server.mu.Unlock()
		server.start()
		expect("history was dropped", "bookmark endpoints at 7", "reset 1 services, 1 endpoints at 7")
		stop()

		server.stop()
		stop = run()
		expect("a restart without a server", "reset 1 services, 1 endpoints at 0")
		server.start()
		expect("and then it is there", "bookmark endpoints at 7", "reset 1 services, 1 endpoints at 7")
		stop()
	})
}

func TestServicesAreSavedWhenTheServerIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newServer()
		services := NewServices(client.InProcess(server), t.TempDir(), hclog.NewNullLogger())
		server.put("pods", "other", nil)
		go func() { _ = services.Run(t.Context()) }()
		synctest.Wait()
		server.put("services", "dns", newService())
		synctest.Wait()
		server.stop()
		synctest.Wait()

		if saved, _, err := statefile.Read[savedServices](services.path); len(saved.Services) != 1 {
			t.Errorf("got %d saved services (%v), want 1", len(saved.Services), err)
		}
	})
}

func TestRevisionOfEndpointsWaitsForTheirService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newServer()
		sink := &fakeSink{}
		delayed := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/services") && r.URL.Query().Has("watch") {
				time.Sleep(time.Second)
			}

			server.ServeHTTP(w, r)
		})
		expect := func(want ...string) {
			t.Helper()
			synctest.Wait()

			if got := sink.take(); !slices.Equal(got, want) {
				t.Errorf("got the calls %q, want %q", got, want)
			}
		}

		server.put("pods", "other", nil)

		services := NewServices(client.InProcess(delayed), t.TempDir(), hclog.NewNullLogger(), sink)

		var running sync.WaitGroup
		running.Go(func() { _ = services.Run(t.Context()) })
		t.Cleanup(running.Wait)

		expect("bookmark endpoints at 1", "reset 0 services, 0 endpoints at 1")

		slice := newEndpoints()
		slice.Spec.ServiceRevision = 2

		server.put("services", "dns", newService())
		server.put("endpoints", "dns-0", slice)
		expect("put endpoints dns-0 at 0")

		time.Sleep(time.Second)
		expect("bookmark endpoints at 3", "put service dns at 2")
	})
}
