//go:build !race

package provider_test

import (
	"context"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

// deployedConfig has an app and a job whose images a pipeline deploys. With the image toolbox, the level "bad" fails.
const deployedConfig = `
variable "suffix" { default = "" }
variable "image" { default = "toolbox:1" }
variable "level" { default = "first" }

resource "clusterd_app" "web" {
  namespace            = "NAMESPACE"
  name                 = "web${var.suffix}"
  image                = var.image
  ignore_image_changes = true
  args                 = ["exit-if=LEVEL=bad", "forever"]
  env                  = { LEVEL = var.level }
  cpu                  = "10m"
  memory               = "8Mi"
  update               = { healthy_for = "1s", deadline = "10s", on_failure = "pause" }
}

resource "clusterd_job" "migrate" {
  namespace = "NAMESPACE"
  name      = "migrate"
  image     = var.image
  args      = ["exit-if=LEVEL=bad", "exit=0"]
  env       = { LEVEL = var.level }
  retries   = 0
  cpu       = "10m"
  memory    = "8Mi"
  IGNORE
}
`

func newDeployedWorkspace(t *testing.T, c *cluster, jobIgnores string) (w *workspace, ns string) {
	ns = c.createNamespace(t)

	w = newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", strings.NewReplacer("NAMESPACE", ns, "IGNORE", jobIgnores).Replace(deployedConfig))
	w.run(0, "apply", "-auto-approve")

	return w, ns
}

// deploy sets the image of the app and the job of deployedConfig, and waits until both have an outcome.
func (c *cluster) deploy(t *testing.T, ns, image string, want follow.Outcome) {
	c.runCommand(t, "set image app/web "+image+" --no-wait -n "+ns)
	c.runCommand(t, "set image job/migrate "+image+" --no-wait -n "+ns)

	c.Await("the release of "+image+" has ended", func(context.Context) (bool, error) {
		app, job := c.getApp(t, ns, "web"), c.getJob(t, ns, "migrate")
		_, ofApp := follow.OfGeneration(app.Meta.Generation)(app)
		_, ofJob := follow.RunOfGeneration(job.Meta.Generation)(job)

		return ofApp == want && ofJob == want, nil
	})
}

// testFailedDeploy checks that an apply gets past a failed release of set image, but not past its own.
func testFailedDeploy(t *testing.T, c *cluster) {
	const goesOn = "deployed outside Terraform, so the apply goes on"

	w, ns := newDeployedWorkspace(t, c, "lifecycle { ignore_changes = [image] }")
	c.deploy(t, ns, "cannot-start:2", follow.Failed)

	// The state of the second apply already has the broken image.
	w.expect(0, "apply -auto-approve", goesOn, "0 changed")
	w.expect(0, "apply -auto-approve", goesOn, "0 changed")

	if runs := c.getJob(t, ns, "migrate").Status.Runs; len(runs) != 2 {
		t.Errorf("got the runs %+v, want the first and the failed one", runs)
	}

	w.expect(0, "apply -auto-approve -var=level=second", goesOn, "2 changed")
	w.expect(0, "apply -auto-approve -var=level=second", goesOn, "0 changed")

	c.deploy(t, ns, "toolbox:3", follow.Done)

	for range 2 {
		w.expect(1, "apply -auto-approve -var=level=bad", "Error: App "+ns+"/web", "Error: Job "+ns+"/migrate")
	}

	if got := c.getJob(t, ns, "migrate").Status.LastRun().Phase; got != api.RunFailed {
		t.Errorf("got a run that has %s, want a failed one", got)
	}
}

// testReplacementOfDeployed checks that no kind of replacement goes back to the image in the configuration.
func testReplacementOfDeployed(t *testing.T, c *cluster) {
	w, ns := newDeployedWorkspace(t, c, "ignore_image_changes = true")
	w.expect(0, "plan -var=suffix=2")

	c.deploy(t, ns, "toolbox:2", follow.Done)

	refusal := []string{"would not keep the deployed image", "start toolbox:1", `Set image = "toolbox:2`}

	w.expect(1, "plan -var=suffix=2", refusal...)
	w.expect(1, "plan -replace=clusterd_job.migrate", refusal...)

	w.run(0, "taint", "clusterd_job.migrate")
	w.expect(1, "plan", refusal...)

	w.expect(0, "apply -auto-approve -var=suffix=2 -var=image=toolbox:2", "2 added")
}
