//go:build !race

package provider_test

import (
	"context"
	"errors"
	"maps"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

const loadedTagConfig = `
variable "ignore" { default = false }

resource "clusterd_app" "web" {
  namespace            = "NAMESPACE"
  name                 = "web"
  image                = "toolbox:code"
  ignore_image_changes = var.ignore
  cpu                  = "10m"
  memory               = "8Mi"
  args                 = ["listen", "forever"]
  init = [
    { name = "same", args = ["exit=0"] },
    { name = "own", image = "toolbox:tool", args = ["exit=0"] },
  ]
  sidecars = { log = { image = "toolbox:tool", args = ["forever"], cpu = "10m", memory = "8Mi" } }
  update   = { healthy_for = "0s" }
}

resource "clusterd_job" "migrate" {
  namespace            = "NAMESPACE"
  name                 = "migrate"
  image                = "toolbox:code"
  ignore_image_changes = var.ignore
  args                 = ["exit=0"]
  cpu                  = "10m"
  memory               = "8Mi"
}
`

// testLoadedTag checks that a successful apply runs the builds that were loaded last.
func testLoadedTag(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	apps := client.Edit(c.Client(), api.Apps)

	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", strings.ReplaceAll(loadedTagConfig, "NAMESPACE", ns))

	load := func(name, build string) string {
		c.loadImage(t, ns, name, name+build)

		images, err := c.Client().ListUsableImages(t.Context(), ns)
		if err != nil {
			t.Fatal(err)
		}

		image, _ := api.FindLoadedImage(images, ns, name)

		return name + "@" + image.Spec.Digest
	}
	expectRunning := func(code, tool string) {
		t.Helper()

		app := c.getApp(t, ns, "web")
		want := map[string]string{"main": code, "same": code, "own": tool, "log": tool}

		rollout := app.Status.Rollout
		isComplete := rollout.Generation == app.Meta.Generation && rollout.Phase == api.RolloutComplete

		if got := app.Effective.Images(); !maps.Equal(got, want) || !isComplete {
			t.Fatalf("got the images %v and the rollout %+v, want a complete one of %v", got, rollout, want)
		}

		job := c.getJob(t, ns, "migrate")
		if run := job.Status.Runs[0]; job.Effective.Image != code || run.Generation != job.Meta.Generation ||
			run.Phase != api.RunSucceeded {
			t.Fatalf("got a job with %s and the run %+v, want a successful one of %s", job.Effective.Image, run, code)
		}
	}

	first := load("toolbox:code", "first")
	load("toolbox:tool", "first")
	w.run(0, "apply", "-auto-approve")

	// The pipeline owns only the main image.
	second, tool := load("toolbox:code", "second"), load("toolbox:tool", "second")
	w.run(0, "apply", "-auto-approve", "-var=ignore=true")
	expectRunning(first, tool)

	w.expect(0, "plan -out=second", second[len("toolbox:code@"):], "-> (known after apply)", "2 to change")
	w.run(0, "apply", "second")
	expectRunning(second, tool)
	w.run(0, "plan", "-detailed-exitcode")

	earlier := c.getApp(t, ns, "web").Status.History[0]

	declared, err := apps.GetDeclared(t.Context(), ns, "web")
	if err != nil {
		t.Fatal(err)
	}

	if _, err := apps.RestoreRollout(t.Context(), declared, declared.Meta.Generation, earlier.Number); err != nil {
		t.Fatal(err)
	}

	c.Await("the undo is complete", func(context.Context) (bool, error) {
		rollout := c.getApp(t, ns, "web").Status.Rollout
		return rollout.Reason == api.ReasonUndo && rollout.Phase == api.RolloutComplete, nil
	})
	w.expect(1, "plan", "Error: This plan brings back the undone image toolbox:code")

	third := load("toolbox:code", "third")
	w.run(0, "apply", "-auto-approve")
	expectRunning(third, tool)

	// The role may not read images, and follows the tag anyway.
	user := pki.NewUserToken()
	rule := api.Rule{Namespaces: []string{ns}, Kinds: []string{"apps", "jobs"}, Verbs: []string{"read", "plan"}}
	role := &api.Role{Meta: api.Meta{Name: ns}, Spec: api.RoleSpec{Rules: map[string]api.Rule{"plan": rule}}}
	token := &api.Token{Meta: api.Meta{Name: user.ID}, Spec: api.TokenSpec{Roles: []string{ns}, Hash: user.Hash()}}

	_, roleErr := client.Of(c.Client(), api.Roles).Create(t.Context(), role)
	_, tokenErr := client.Of(c.Client(), api.Tokens).Create(t.Context(), token)

	if err := errors.Join(roleErr, tokenErr); err != nil {
		t.Fatal(err)
	}

	admin := w.env["CLUSTERD_TOKEN"]
	w.env["CLUSTERD_TOKEN"] = user.Reveal()

	load("toolbox:code", "fourth")
	w.expect(0, "plan -out=fourth", "2 to change")

	w.env["CLUSTERD_TOKEN"] = admin

	// An apply must not succeed with a build other than the one that its plan has shown.
	c.writeApp(t, ns, "web", func(a *api.App) { a.Spec.Image = first })
	w.expect(1, "apply fourth", "after the plan was made")

	w.run(0, "destroy", "-auto-approve")
}
