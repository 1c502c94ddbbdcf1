package apiserver

import (
	"encoding/json"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestRepeatedEventsAreBatched checks that repeated events only increase a count, and that the store
// gets about one write per second. It also checks how many events are kept, and for how long.
func TestRepeatedEventsAreBatched(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		a := must(client.Of(c, api.Apps).Create(ctx, newApp("web")))(t)
		synctest.Wait() // until the cache has the app

		before := s.cache.Current().Revision

		for i := range 300 { // 30 seconds of a crash loop that reports every 100 ms
			err := c.RecordEvent(ctx, a.Ref(), api.Event{
				Reason:  "crash_loop",
				Message: "exited with code 1",
				Warning: true,
			})
			if err != nil {
				t.Fatal(err)
			}

			if i%100 == 0 {
				mustSucceed(t, c.RecordEvent(ctx, a.Ref(), api.Event{Reason: "other", Message: fmt.Sprint(i)}))
			}

			time.Sleep(100 * time.Millisecond)
		}

		time.Sleep(2 * time.Second)
		synctest.Wait()

		if writes := s.cache.Current().Revision - before; writes > 32 {
			t.Errorf("%d writes in 30 seconds, want at most 32", writes)
		}

		ring := must(client.Of(c, api.EventRings).Get(ctx, "default", "app-web"))(t)
		last := ring.Spec.Entries[len(ring.Spec.Entries)-1]
		if len(ring.Spec.Entries) != 4 || last.Reason != "crash_loop" || last.Count != 300 ||
			last.Last.Sub(last.First) < 29*time.Second || !last.Warning || last.By != "system:test" {
			t.Errorf("events are %+v, want 3 others and a crash loop with count 300", ring.Spec.Entries)
		}

		// The latest events are kept.
		for i := range 50 {
			mustSucceed(t, c.RecordEvent(ctx, a.Ref(), api.Event{Reason: "step", Message: fmt.Sprint(i)}))
		}

		time.Sleep(3 * time.Second)

		ring = must(client.Of(c, api.EventRings).Get(ctx, "default", "app-web"))(t)
		if n := len(ring.Spec.Entries); n != api.MaxEvents || ring.Spec.Entries[n-1].Message != "49" {
			t.Errorf("%d events are kept, the last is %+v; want %d, and message 49",
				n, ring.Spec.Entries[n-1], api.MaxEvents)
		}

		// The events are deleted with their object, and later reports do not create them again.
		if err := client.Of(c, api.Apps).Delete(ctx, "default", "web", ""); err != nil {
			t.Fatal(err)
		}

		if err := client.Of(c, api.Apps).Finalize(ctx, "default", "web", ""); err != nil {
			t.Fatal(err)
		}

		mustSucceed(t, c.RecordEvent(ctx, a.Ref(), api.Event{Reason: "late", Message: "after the deletion"}))
		time.Sleep(3 * time.Second)
		_, err := client.Of(c, api.EventRings).Get(ctx, "default", "app-web")
		wantCode(t, err, api.NotFound)
		wantCode(t, c.RecordEvent(ctx, api.Ref{Kind: "Apps", Name: "x"}, api.Event{Reason: "x"}), api.BadRequest)
		wantCode(t, c.RecordEvent(ctx, api.Ref{Kind: "App", Name: "x"}, api.Event{Reason: "x"}), api.Invalid)
	})
}

// TestEventsAreWrittenOnShutdown checks that a server which stops writes its pending events.
func TestEventsAreWrittenOnShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, stop := run(t, Config{})
		defer s.Close()

		ctx := t.Context()

		c := client.InProcess(s.InProcess(system))
		n := must(client.Of(c, api.Nodes).Create(ctx, &api.Node{Meta: api.Meta{Name: "w1"}}))(t)
		for i := range 3 {
			if err := c.RecordEvent(ctx, n.Ref(), api.Event{Reason: "booted", Message: fmt.Sprint(i)}); err != nil {
				t.Fatal(err)
			}
		}

		stop()

		e, err := s.store.Get(t.Context(), state.EventsKey(n.Ref()))
		if err != nil {
			t.Fatal(err)
		}

		var ring api.Events
		if err := json.Unmarshal(e.Value, &ring); err != nil || len(ring.Spec.Entries) != 3 {
			t.Errorf("events in the store are %s (%v), want 3", e.Value, err)
		}
	})
}
