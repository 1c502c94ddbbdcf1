package server

import (
	"net/http"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// Without the token, the store would accept the writes of a deposed leader.
func TestControllersWriteWithTheFencingToken(t *testing.T) {
	t.Parallel()

	cfg := Config{Name: "s1", DataDir: t.TempDir(), Listen: "127.0.0.1:0", Gossip: "127.0.0.1:0", InMemory: true}

	s, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}

	var serving sync.WaitGroup
	serving.Go(func() { _ = s.api.Run(t.Context()) }) // it ends only with its context
	t.Cleanup(func() {
		serving.Wait()

		if err := s.close(); err != nil {
			t.Error(err)
		}
	})

	if _, err := client.Of(s.system, api.Nodes).Create(t.Context(), &api.Node{Meta: api.Meta{Name: "w1"}}); err != nil {
		t.Fatal(err)
	}

	var token atomic.Value

	handler := s.api.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "s1"})
	s.system = client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			token.Store(r.Header.Get(api.HeaderFence))
		}

		handler.ServeHTTP(w, r)
	}))

	endTerm := s.startLeaderLoops(t.Context(), 42, func(error) {})
	defer endTerm()

	testkit.Eventually(t, "a controller writes", func() bool { return token.Load() != nil })

	if got := token.Load(); got != "42" {
		t.Errorf("got the fencing token %q, want 42", got)
	}
}
