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

	err := one.Call(t.Context(), http.MethodPost, client.Path(api.Apps.Info(), "default", "web")+"/plan", nil, app, &p)
	if err != nil {
		t.Fatal(err)
	}

	a, err := client.Of(other, api.Apps).Create(t.Context(), app)
	if err != nil {
		t.Fatal(err)
	}

	if p.Images["team/web:1"] == "" || a.Effective.Image != "team/web:1@"+p.Images["team/web:1"] {
		t.Errorf("planned %v, wrote %s", p.Images, a.Effective.Image)
	}

	app.Meta.Name = "next"

	a, err = client.Of(one, api.Apps).Create(t.Context(), app)
	if err != nil || a.Effective.Image == "team/web:1@"+p.Images["team/web:1"] {
		t.Errorf("without a plan: %s after %d requests (%v)", a.Effective.Image, r.requests.Load(), err)
	}
}
