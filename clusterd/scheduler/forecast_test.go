package scheduler

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestForecastFollowsTheCache checks that a forecast knows the nodes of the cache, and says why pods do not fit.
func TestForecastFollowsTheCache(t *testing.T) {
	runWithCache(t, nil, func(ctx context.Context, c *client.Client, cache *reconcile.Cache) {
		for name, cpu := range map[string]string{"big": "4", "closed": "4", "small": "1"} {
			addNode(t, ctx, c, name, cpu)
		}

		nodes := client.Of(c, api.Nodes)

		closed, err := nodes.Get(ctx, "", "closed")
		if err != nil {
			t.Fatal(err)
		}

		closed.Spec.Cordoned = true
		if _, err := nodes.Put(ctx, closed); err != nil {
			t.Fatal(err)
		}

		app, err := client.Of(c, api.Apps).Create(ctx, &api.App{
			Meta: api.Meta{Namespace: "default", Name: "web"},
			Spec: api.AppSpec{
				PodTemplate: api.PodTemplate{Container: api.Container{Image: "nginx:1", CPU: "3"}},
				Replicas:    new(2),
			},
		})
		if err != nil {
			t.Fatal(err)
		}

		synctest.Wait()

		f := NewForecast(cache)

		got, err := f.Place(ctx, app, api.PodPolicy{}, nil)
		if err != nil {
			t.Fatal(err)
		}

		if got.Fits != 1 || !strings.Contains(got.Message, "is cordoned") {
			t.Errorf("got the forecast %+v, want 1 pod, and the cordoned node among the reasons", got)
		}
	})
}
