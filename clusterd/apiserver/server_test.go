package apiserver

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestAppLifecycle creates, updates, reads, deletes and watches an app.
func TestAppLifecycle(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		apps := client.Of(c, api.Apps)

		a := must(apps.Create(ctx, newApp("web")))(t)
		if a.Meta.Generation != 1 || a.Meta.UID == "" || api.Deref(a.Effective.Replicas) != 1 ||
			a.Spec.Replicas != nil {
			t.Fatalf("after Create: got %+v, want generation 1, a UID, and the default replicas only in effective", a)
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
			t.Fatalf("after PutStatus: got %+v, want 3 ready pods and the spec of generation 2", got)
		}

		items, rev, err := apps.List(ctx, "default", nil)
		if err != nil || len(items) != 1 || rev < got.Meta.Revision {
			t.Fatalf("List returned %v at revision %d (error %v), want the app", items, rev, err)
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
		for ev, err := range client.Watch(ctx, apps, "", nil, a.Meta.Revision-1) {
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
