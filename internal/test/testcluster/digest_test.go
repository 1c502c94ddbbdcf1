package testcluster

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// movingRegistry is a registry whose tags have a new digest at each request.
type movingRegistry struct{ requests atomic.Int64 }

func (r *movingRegistry) Digest(context.Context, string, string, string) (string, error) {
	return fmt.Sprintf("sha256:%064x", r.requests.Add(1)), nil
}

// TestPlannedDigestIsWritten checks that a server writes the digest that another server
// resolved for the plan.
func TestPlannedDigestIsWritten(t *testing.T) {
	markSlow(t)

	r := new(movingRegistry)
	c := Start(t, Config{Servers: 2, Registry: r})
	one := c.ClientOf(c.URLs()[0])
	other := c.ClientOf(c.URLs()[1])
	app := &api.App{Kind: "App", Meta: api.Meta{Name: "web", Namespace: "default"}}
	app.Spec.Image = "team/web:1"
	var p api.WritePlan

	path := client.Path(api.Apps.Info(), "default", "web") + "/plan"

	err := retryUnready(t, func() error { return one.Call(t.Context(), http.MethodPost, path, nil, app, &p) })
	if err != nil {
		t.Fatal(err)
	}

	a := mustCreate(t, other, api.Apps, app)
	if p.Images["team/web:1"] == "" || a.Effective.Image != "team/web:1@"+p.Images["team/web:1"] {
		t.Errorf("wrote the image %s, want the planned digest in %v", a.Effective.Image, p.Images)
	}

	app.Meta.Name = "next"

	a = mustCreate(t, one, api.Apps, app)
	if a.Effective.Image == "team/web:1@"+p.Images["team/web:1"] {
		t.Errorf("without a plan: got %s after %d requests, want a new digest", a.Effective.Image, r.requests.Load())
	}
}
