package mirror

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream/streamtest"
)

// fakeSink records its calls as text.
type fakeSink struct{ calls []string }

func (s *fakeSink) Reset(services []*api.Service, endpoints []*api.Endpoints, revision int64) {
	s.calls = append(s.calls, fmt.Sprintf("%d services, %d endpoints at %d", len(services), len(endpoints), revision))
}

func (s *fakeSink) Service(event api.WatchEvent[*api.Service]) {
	s.calls = append(s.calls, fmt.Sprintf("%s service at %d", event.Type, event.Revision))
}

func (s *fakeSink) Endpoints(event api.WatchEvent[*api.Endpoints]) {
	s.calls = append(s.calls, fmt.Sprintf("%s endpoints at %d", event.Type, event.Revision))
}

func TestSinksFollowServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		sink := &fakeSink{}
		start := func() *streamtest.Server {
			server, objects := streamtest.New()
			services := NewServices(objects, dir, hclog.NewNullLogger(), sink)

			go func() { _ = services.Run(t.Context()) }()
			go func() { _ = objects.Run(t.Context()) }()

			return server
		}
		expect := func(when string, want ...string) {
			t.Helper()
			synctest.Wait()

			if !slices.Equal(sink.calls, want) {
				t.Errorf("%s: got the calls %q, want %q", when, sink.calls, want)
			}

			sink.calls = nil
		}

		server := start()
		server.Send(streamtest.Put(nodestream.Services, "a"), streamtest.Put(nodestream.Endpoints, "a"),
			streamtest.Bookmark(3))
		expect("at first", "1 services, 1 endpoints at 3")

		server.Send(streamtest.Delete(nodestream.Endpoints, "a"), streamtest.Put(nodestream.Services, "b"),
			streamtest.Bookmark(5))
		expect("the revision of the endpoints comes last",
			"put service at 0", "bookmark service at 5", "delete endpoints at 0", "bookmark endpoints at 5")

		server.Send(streamtest.Bookmark(6))
		server.Break()
		expect("without a server")

		server = start()

		expect("after a power cut", "2 services, 0 endpoints at 0")

		server.Send(streamtest.Put(nodestream.Services, "c"), streamtest.Bookmark(9))
		expect("the server is back", "1 services, 0 endpoints at 9")
	})
}
