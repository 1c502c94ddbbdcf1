package apiserver

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

var system = state.Identity{Role: state.RoleSystem, Name: "test"}

// bubble runs f with an in-memory server and virtual time.
func bubble(t *testing.T, f func(t *testing.T, s *Server, c *client.Client)) {
	synctest.Test(t, func(t *testing.T) {
		s, stop := run(t, Config{})
		defer s.Close()
		defer stop()
		f(t, s, client.InProcess(s.InProcess(system)))
	})
}

// run starts a server in a synctest bubble. The caller must call stop.
func run(t *testing.T, cfg Config) (s *Server, stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())

	s, err := Open(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}

	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()

	return s, func() {
		cancel()

		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

func must[T any](v T, err error) func(t *testing.T) T {
	return func(t *testing.T) T {
		t.Helper()

		if err != nil {
			t.Fatal(err)
		}

		return v
	}
}

func wantCode(t *testing.T, err error, code api.Code) {
	t.Helper()

	if !api.Is(err, code) {
		t.Fatalf("got error %v, want code %d", err, code)
	}
}

func newApp(name string) *api.App {
	return &api.App{
		Meta: api.Meta{Name: name, Namespace: "default"},
		Spec: api.AppSpec{PodTemplate: api.PodTemplate{Container: api.Container{Image: "nginx:1"}}},
	}
}

// TestAppLifecycle creates, updates, reads, deletes and watches an app.
func TestAppLifecycle(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		apps := client.Of(c, api.Apps)

		a := must(apps.Create(ctx, newApp("web")))(t)
		if a.Meta.Generation != 1 || a.Meta.UID == "" || api.Deref(a.Effective.Replicas) != 1 ||
			a.Spec.Replicas != nil {
			t.Fatalf("unexpected object after Create: %+v", a)
		}

		_, err := apps.Create(ctx, newApp("web"))
		wantCode(t, err, api.Conflict)
		a.Spec.Image = "nginx:2"

		b := must(apps.Replace(ctx, a, 1))(t)
		if b.Meta.Generation != 2 {
			t.Fatalf("generation after a change is %d, want 2", b.Meta.Generation)
		}

		_, err = apps.Replace(ctx, a, 1)
		wantCode(t, err, api.Precondition)
		b.Status.Ready = 3
		must(apps.PutStatus(ctx, b))(t)

		got := must(apps.Get(ctx, "default", "web"))(t)
		if got.Status.Ready != 3 || got.Meta.Generation != 2 || got.Spec.Image != "nginx:2" {
			t.Fatalf("unexpected object after PutStatus: %+v", got)
		}

		items, rev, err := apps.List(ctx, "default", nil)
		if err != nil || len(items) != 1 || rev < got.Meta.Revision {
			t.Fatalf("List returned %v at revision %d: %v", items, rev, err)
		}

		if err := apps.Delete(ctx, "default", "web", ""); err != nil {
			t.Fatal(err)
		}

		got = must(apps.Get(ctx, "default", "web"))(t)
		if !got.Meta.IsDeleting() {
			t.Fatal("the app is not marked as deleting")
		}

		if err := apps.Finalize(ctx, "default", "web", got.Meta.UID); err != nil {
			t.Fatal(err)
		}

		_, err = apps.Get(ctx, "default", "web")
		wantCode(t, err, api.NotFound)

		var seen []api.EventType
		for ev, err := range apps.Watch(ctx, "", nil, a.Meta.Revision-1) {
			if err != nil {
				t.Fatal(err)
			}

			seen = append(seen, ev.Type)
			if ev.Type == api.EventDelete {
				break
			}
		}

		if len(seen) != 5 {
			t.Fatalf("the watch returned %v, want 5 events", seen)
		}
	})
}
