package apiserver

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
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
