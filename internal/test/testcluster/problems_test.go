package testcluster

import (
	"context"
	"net/http"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestProblemsOutlastTheOnlyServer(t *testing.T) {
	markSlow(t)

	c := Start(t, Config{Separate: true})
	admin := c.Client()

	awaitRecord := func(reason api.Reason, hasEnded bool) {
		c.Await("a record of "+string(reason), func(ctx context.Context) (bool, error) {
			var found api.RecordedProblems

			err := admin.Call(ctx, http.MethodGet, "/v1/problems", nil, nil, &found)

			return slices.ContainsFunc(found.Items, func(r api.RecordedProblem) bool {
				return r.Problem.Reason == reason && r.EndedAt.After(r.Problem.Since) == hasEnded
			}), err
		})
	}

	app := newApp("fake/run", 1)
	app.Spec.Secrets = map[string]string{"URL": "missing/url"}
	mustCreate(t, admin, api.Apps, app)
	awaitRecord(api.ReasonAppUnavailable, false)

	if err := client.Of(admin, api.Apps).Delete(t.Context(), app.Meta.Namespace, app.Meta.Name, ""); err != nil {
		t.Fatal(err)
	}

	c.Server.Kill()
	c.Server.Start()

	awaitRecord(api.ReasonServerDown, true)
	awaitRecord(api.ReasonAppUnavailable, true)
}
