//go:build !race

package provider_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// testActions checks that the plan is empty after each action of the web console. It does
// not offer to abort a rollout: the next apply would repeat the change.
func testActions(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	w := newWorkspace(t, c.provider(), c.Env())
	declare := func(image string) {
		w.write("main.tf", fmt.Sprintf(`
resource "clusterd_app" "web" {
  namespace = %[1]q
  name      = "web"
  image     = %[2]q
  replicas  = 2
  update    = { healthy_for = "0s", canary = 1 }
}
resource "clusterd_job" "report" {
  namespace = %[1]q
  name      = "report"
  image     = "report:1"
  schedule  = "0 3 * * *"
}`, ns, image))
	}
	apps := client.Of(c.Client(), api.Apps)
	jobs := client.Of(c.Client(), api.Jobs)
	act := func(what string, change func(*api.App), started func(api.Rollout) bool) {
		t.Helper()
		a := c.getApp(t, ns, "web")
		change(a)

		if _, err := apps.PutPart(t.Context(), a, "intent"); err != nil {
			t.Fatal(err)
		}

		c.Await("the controller has noticed "+what, func(context.Context) (bool, error) {
			return started(c.getApp(t, ns, "web").Status.Rollout), nil
		})
		c.awaitRollouts(t, ns)

		if out, code := w.terraform("plan", "-detailed-exitcode"); code != 0 {
			t.Errorf("after %s the plan is not empty:\n%s", what, out)
		}
	}

	declare("web:1")
	w.run(0, "apply", "-auto-approve")
	restart := api.Now()
	act("a restart", func(a *api.App) { a.Status.Intent.Restart = restart }, func(r api.Rollout) bool {
		return r.Restarted.Equal(restart)
	})
	declare("web:2")

	if out := w.run(0, "apply", "-auto-approve"); !strings.Contains(out, "canary") {
		t.Errorf("no canary waits:\n%s", out)
	}

	act("a promotion", func(a *api.App) { a.Status.Intent.Promote = a.Status.Rollout.Number },
		func(r api.Rollout) bool { return r.HeldSince.IsZero() })

	j, err := jobs.Get(t.Context(), ns, "report")
	if err != nil {
		t.Fatal(err)
	}

	j.Status.Intent = api.NewJobIntent()
	if _, err := jobs.PutPart(t.Context(), j, "intent"); err != nil {
		t.Fatal(err)
	}

	w.run(0, "plan", "-detailed-exitcode")
	w.run(0, "destroy", "-auto-approve")
}
