//go:build !race

package provider_test

import (
	"context"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const undoneApp = `
variable "image" { default = "undone:2" }
variable "ignore" { default = false }

resource "clusterd_app" "web" {
  name                 = "undone"
  image                = var.image
  ignore_image_changes = var.ignore
  cpu                  = "10m"
  memory               = "8Mi"
  update               = { healthy_for = "0s" }
}
`

// testUndoneImage checks that only the plan which would release an undone image fails.
func testUndoneImage(t *testing.T, c *cluster) {
	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", undoneApp)
	w.run(0, "apply", "-auto-approve", "-var=image=undone:1")
	w.run(0, "apply", "-auto-approve")

	apps := client.Edit(c.Client(), api.Apps)
	earlier := c.getApp(t, "default", "undone").Status.History[0]

	declared, err := apps.GetDeclared(t.Context(), "default", "undone")
	if err != nil {
		t.Fatal(err)
	}

	declared.Spec = earlier.Spec
	if _, err := apps.RestoreRollout(t.Context(), declared, declared.Meta.Generation, earlier.Number); err != nil {
		t.Fatal(err)
	}

	c.Await("the undo is complete", func(context.Context) (bool, error) {
		rollout := c.getApp(t, "default", "undone").Status.Rollout
		return rollout.Reason == api.ReasonUndo && rollout.Phase == api.RolloutComplete, nil
	})

	const summary = "This plan brings back the undone image undone:2"

	w.expect(1, "plan", "Error: "+summary, "undid undone:2", "CLUSTERD_ACCEPT_EFFECTS=image/undone:2 terraform apply")
	w.expect(1, "plan -replace=clusterd_app.web", "Error: "+summary)
	w.expect(0, "plan -var=image=undone:3")
	w.expect(0, "plan -var=ignore=true")
	w.expect(1, "plan -destroy", "Error: "+summary, "-refresh=false")

	// The cluster refuses the image in any write, such as that of clusterd set image.
	app := c.getApp(t, "default", "undone")
	app.Spec.Image = "undone:2"

	if _, err := apps.Put(t.Context(), app); !api.Is(err, api.Invalid) || !strings.Contains(err.Error(), "undid") {
		t.Fatalf("a write of the undone image: got %v, want a refusal", err)
	}

	w.env["CLUSTERD_ACCEPT_EFFECTS"] = "image/undone:2"
	w.expect(0, "plan -out=accepted", "Warning: "+summary)

	delete(w.env, "CLUSTERD_ACCEPT_EFFECTS")
	w.expect(1, "apply accepted", "undid undone:2")

	w.env["CLUSTERD_ACCEPT_EFFECTS"] = "image/undone:2"
	w.expect(0, "apply -auto-approve", "1 changed")

	delete(w.env, "CLUSTERD_ACCEPT_EFFECTS")
	w.run(0, "destroy", "-auto-approve", "-refresh=false")
}
