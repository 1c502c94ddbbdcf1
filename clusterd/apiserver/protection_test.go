package apiserver

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestUnprotect checks that a protected object can be deleted only for an hour after its
// protection was lifted, and that its spec stays.
func TestUnprotect(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		volumes := client.Of(c, api.Volumes)
		v := must(volumes.Create(ctx, &api.Volume{
			Meta: api.Meta{Name: "data", Namespace: "default"},
			Spec: api.VolumeSpec{Size: "64Mi"},
		}))(t)
		expectRefusal := func() {
			t.Helper()
			err := volumes.Delete(ctx, "default", "data", "")
			wantCode(t, err, api.Conflict)

			if !strings.Contains(err.Error(), "clusterd unprotect volume/data -n default") {
				t.Errorf("the error does not say how to lift the protection: %v", err)
			}
		}
		unprotect := func(kind api.Info, name string) error {
			return c.Call(ctx, http.MethodDelete, client.Path(kind, "default", name)+"/protection", nil, nil, nil)
		}
		expectRefusal()

		cleaner := must(createToken(s, "cleaner", []api.Rule{rule("default", "volumes", "read delete")}))(t)
		got := sendRequest(s, nil, cleaner, http.MethodDelete,
			client.Path(api.Volumes.Info(), "default", "data")+"/protection")
		if got.Code != http.StatusForbidden {
			t.Errorf("unprotect without the permission to write: got %d %s, want 403", got.Code, got.Body)
		}

		if err := unprotect(api.Volumes.Info(), "data"); err != nil {
			t.Fatal(err)
		}

		if got := must(volumes.Get(ctx, "default", "data"))(t); got.Meta.Generation != v.Meta.Generation ||
			!api.Deref(got.Effective.DeletionProtection) {
			t.Errorf("the spec has changed: %+v", got)
		}

		time.Sleep(api.UnprotectedFor + time.Second)
		expectRefusal()

		if err := unprotect(api.Volumes.Info(), "data"); err != nil {
			t.Fatal(err)
		}

		if err := volumes.Delete(ctx, "default", "data", ""); err != nil {
			t.Error(err)
		}

		wantCode(t, unprotect(api.Apps.Info(), "absent"), api.NotFound)
		wantCode(t, unprotect(api.Configs.Info(), "absent"), api.NotFound) // a kind without protection
	})
}
