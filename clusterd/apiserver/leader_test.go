package apiserver

import (
	"context"
	"iter"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/leadership"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// TestFencedWrites checks that writes with the fence token of an earlier term fail. When another
// server was the leader in between, the server gets a new token.
func TestFencedWrites(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		tokens := make(chan int64, 10)
		done := make(chan struct{})
		go func() {
			defer close(done)

			for token := range s.LeaderTerms(ctx) {
				tokens <- token
			}
		}()

		first := <-tokens
		if first == 0 || !s.leadership.IsLeader() {
			t.Fatal("the only server is not the leader")
		}

		current := first
		fenced := c.WithFence(func() int64 { return current })
		must(client.Of(fenced, api.Apps).Create(ctx, newApp("a")))(t)
		// Another server becomes the leader.
		if _, err := s.store.Commit(ctx, s.leadership.NewFenceTxn()); err != nil {
			t.Fatal(err)
		}

		if lost := <-tokens; lost != 0 {
			t.Fatalf("fence token after another server became the leader: got %d, want 0", lost)
		}

		_, err := client.Of(fenced, api.Apps).Create(ctx, newApp("b"))
		wantCode(t, err, api.Precondition)

		current = <-tokens
		if current <= first {
			t.Fatalf("second fence token: got %d, want more than %d", current, first)
		}

		must(client.Of(fenced, api.Apps).Create(ctx, newApp("b")))(t)
		synctest.Wait()

		if len(tokens) != 0 {
			t.Errorf("unexpected fence token %d", <-tokens)
		}

		cancel()
		<-done
	})
}

// beginTerm starts a term of s, which lasts until end is called: s does not notice a successor.
func beginTerm(t *testing.T, s *Server) (fence int64, end func()) {
	next, end := iter.Pull(s.LeaderTerms(t.Context()))
	fence, _ = next()

	return fence, end
}

// The successor would not wait for such a lease before it replaces the pods of the node.
func TestDeposedLeaderGrantsNoLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, stop := run(t, Config{Store: laggingStore{store.NewMemory()}})
		defer s.Close()
		defer stop()

		_, end := beginTerm(t, s)
		defer end()

		makeNode(t, client.InProcess(s.InProcess(system)), "w1", "1", "1Gi")
		wantResponse(t, s, nodeW1, "POST", "/v1/nodes/w1/lease", "", 200, "20s")

		must(s.store.Commit(t.Context(), s.leadership.NewFenceTxn()))(t)
		wantResponse(t, s, nodeW1, "POST", "/v1/nodes/w1/lease", "", 503, "not the leader")
	})
}

func TestDeletedNodeGetsNoLease(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		_, end := beginTerm(t, s)
		defer end()

		makeNode(t, c, "w1", "1", "1Gi")
		mustSucceed(t, client.Of(c, api.Nodes).Delete(t.Context(), "", "w1", ""))
		wantResponse(t, s, nodeW1, "POST", "/v1/nodes/w1/lease", "", 401, "was deleted")
		wantResponse(t, s, system, "POST", "/v1/nodes/w1/lease", "", 404, "")
	})
}

// A server with longer leases leads for a moment, while this one starts its term.
func TestNewLeaderWaitsForTheLeasesOfARival(t *testing.T) {
	inPacedBubble(t, func(t *testing.T, s *Server, st *pacedStore) {
		rival := leadership.New("s2", st.Store, nil, time.Hour, s.log)
		interfere := sync.OnceValues(func() (int64, error) { return st.Store.Commit(t.Context(), rival.NewFenceTxn()) })

		st.refuse = func(context.Context, store.Txn) error {
			_, err := interfere()
			return err
		}

		_, end := beginTerm(t, s)
		defer end()

		if got := s.Leases().Remaining("w1"); got < time.Hour {
			t.Errorf("got %s left, want at least the rival's hour", got)
		}
	})
}

// The successor takes over after a write was planned, so only the store can refuse it.
func TestStoreRefusesWritesOfADeposedLeader(t *testing.T) {
	for name, write := range map[string]func(ctx context.Context, s *Server, fence int64) error{
		"object": func(ctx context.Context, s *Server, fence int64) error {
			c := client.InProcess(s.InProcess(system)).WithFence(func() int64 { return fence })
			_, err := client.Of(c, api.Apps).Create(ctx, newApp("web"))

			return err
		},
		"problem": func(ctx context.Context, s *Server, fence int64) error {
			problem := api.Finding{Object: api.Nodes.Ref("", "w1")}
			return s.Problems(fence).Record(ctx, explain.Report{Problems: []api.Finding{problem}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			inPacedBubble(t, func(t *testing.T, s *Server, st *pacedStore) {
				fence, end := beginTerm(t, s)
				defer end()

				synctest.Wait()

				st.refuse = func(ctx context.Context, _ store.Txn) error {
					_, err := st.Store.Commit(ctx, s.leadership.NewFenceTxn())
					return err
				}

				wantError(t, write(t.Context(), s, fence), api.Precondition, "fenced off")
			})
		})
	}
}
