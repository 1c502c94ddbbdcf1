//go:build !race

package provider_test

import (
	"context"
	"fmt"
	"regexp"
	"sync"
	"testing"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"
	"github.com/hashicorp/terraform-plugin-testing/terraform"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const jobAddress = "clusterd_job.mend"

func (c *cluster) getJob(t *testing.T, namespace, name string) *api.Job {
	t.Helper()

	j, err := client.Of(c.Client(), api.Jobs).Get(t.Context(), namespace, name)
	if err != nil {
		t.Fatal(err)
	}

	return j
}

// jobLifecycle checks that apply waits for the run, and that only a change of the pod template or of
// triggers starts another run.
func jobLifecycle(t *testing.T, c *cluster, ns string) scenario {
	runs := func(want int, name string) resource.TestCheckFunc {
		return func(*terraform.State) error {
			st := c.getJob(t, ns, "mend").Status
			if len(st.Runs) != want || st.Runs[0].Name != name || st.Runs[0].Phase != api.RunSucceeded {
				t.Errorf("apply returned with the runs %+v, want %d, and %s succeeded", st.Runs, want, name)
			}

			return nil
		}
	}

	step := func(rest string, action plancheck.ResourceActionType, checks ...resource.TestCheckFunc) resource.TestStep {
		return resource.TestStep{
			Config: fmt.Sprintf(
				"resource \"clusterd_job\" \"mend\" {\n  name  = \"mend\"\n  image = \"exit-0:1\"\n  %s\n}",
				rest,
			),
			ConfigPlanChecks: expectPlan(jobAddress, action),
			Check:            resource.ComposeTestCheckFunc(checks...),
		}
	}

	return scenario{steps: []resource.TestStep{
		step("", plancheck.ResourceActionCreate, runs(1, "mend-1"),
			resource.TestCheckResourceAttr(jobAddress, "id", ns+"/mend")),
		{
			ResourceName:            jobAddress,
			ImportState:             true,
			ImportStateVerify:       true,
			ImportStateVerifyIgnore: []string{"claim"},
		},
		step("keep = 3", plancheck.ResourceActionUpdate, runs(1, "mend-1")),
		step("keep = 3\n  triggers = { schema = 1 }", plancheck.ResourceActionUpdate, runs(2, "mend-3")),
		step("keep = 3\n  triggers = { schema = 2 }", plancheck.ResourceActionUpdate, runs(3, "mend-4")),
		step(
			"keep = 3\n  triggers = { schema = 2 }\n  env = { A = 1 }\n  completions = 3\n  parallelism = 2",
			plancheck.ResourceActionUpdate,
			runs(3, "mend-5"),
		),
	}}
}

// jobAllAttributes sets every attribute of a job. It also changes and deletes the job without
// Terraform.
func jobAllAttributes(t *testing.T, c *cluster, ns string) scenario {
	const all = "clusterd_job.all"
	step := func(rest string, action plancheck.ResourceActionType) resource.TestStep {
		return resource.TestStep{
			Config: fmt.Sprintf(
				"resource \"clusterd_job\" \"all\" {\n  name  = \"all\"\n  image = \"exit-0:1\"\n  %s\n}",
				rest,
			),
			ConfigPlanChecks: expectPlan(all, action),
		}
	}

	drifts := step(`schedule = "0 0 1 1 *"`, plancheck.ResourceActionUpdate)
	drifts.PreConfig = func() {
		j := c.getJob(t, ns, "all")
		j.Spec.Schedule = "1 0 1 1 *"
		if _, err := client.Of(c.Client(), api.Jobs).Put(t.Context(), j); err != nil {
			t.Fatal(err)
		}
	}
	disappears := step(`schedule = "0 0 1 1 *"`, plancheck.ResourceActionCreate)
	disappears.PreConfig = func() {
		if err := client.Of(c.Client(), api.Jobs).Delete(t.Context(), ns, "all", ""); err != nil {
			t.Fatal(err)
		}

		c.Await("the job no longer exists", func(ctx context.Context) (bool, error) {
			_, err := client.Of(c.Client(), api.Jobs).Get(ctx, ns, "all")
			return api.Is(err, api.NotFound), nil
		})
	}

	return scenario{[]resource.TestStep{
		step("suspend = true", plancheck.ResourceActionCreate),
		step(`command     = ["/mend"]
  args        = ["-v"]
  cpu         = "50m"
  memory      = "32Mi"
  labels      = { team = "shop" }
  init        = [{ name = "first", command = ["/init"], image = "exit-0:1" }]
  sidecars    = { log = { image = "vector:1" } }
  placement   = { prefer = { disk = "ssd" }, priority = 10 }
  stop        = { grace_period = "1s" }
  pull        = "if_absent"
  completions = 2
  parallelism = 2
  retries     = 0
  deadline    = "1h"
  schedule    = "0 0 1 1 *"
  time_zone   = "Europe/Berlin"
  concurrency = "replace"
  catch_up    = "10m"
  keep        = 2
  suspend     = true
  deletion_protection = false
  timeouts    = { create = "2m", update = "2m", delete = "1m" }
  on_create_failure = "keep"
  wait        = true`, plancheck.ResourceActionUpdate),
		{ResourceName: all, ImportState: true},
		drifts, disappears,
	}, func() {
		pods, _, err := client.Of(c.Client(), api.Pods).List(t.Context(), ns, nil)
		if err != nil || len(pods) > 0 {
			t.Errorf("%d pods still exist after destroy (%v)", len(pods), err)
		}
	}}
}

// testJobFails checks that apply fails with the cause of a failed run. After a failed create, the
// next apply replaces the job. After a failed update, it starts another run.
func testJobFails(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	job := func(image, rest string) string {
		return c.buildConfig(ns, "resource \"clusterd_job\" \"mend\" {\n  name  = \"mend\"\n  image = %q\n  %s\n}",
			image, rest)
	}

	const dependent = `
resource "clusterd_config" "after" {
  name       = "after"
  data       = { a = "1" }
  depends_on = [clusterd_job.mend]
}`
	failed := regexp.MustCompile(
		`(?s)run mend-1 failed.*[Pp]od\s+mend-1-0-0\s+on\s+node\s+w\d.*exit code\s+3.*about to\s+exit with 3.*clusterd\s+why\s+job`,
	)
	apply(t,
		resource.TestStep{Config: job("exit-3:1", "retries = 0"), ExpectError: failed},
		resource.TestStep{
			Config:           job("exit-0:1", ""),
			ConfigPlanChecks: expectPlan(jobAddress, plancheck.ResourceActionReplace),
		},
		resource.TestStep{
			Config:      job("exit-3:1", "retries = 0"),
			ExpectError: regexp.MustCompile(`(?s)run\s+mend-2\s+failed`),
		},
		// The same apply starts another run, and fails before resources that depend on the job.
		resource.TestStep{
			Config:      job("exit-3:1", "retries = 0") + dependent,
			ExpectError: regexp.MustCompile(`(?s)run\s+mend-m\w+\s+failed`),
			ConfigPlanChecks: resource.ConfigPlanChecks{
				PreApply: []plancheck.PlanCheck{
					plancheck.ExpectResourceAction(jobAddress, plancheck.ResourceActionUpdate),
				},
			},
		},
		resource.TestStep{
			PreConfig: func() {
				_, err := client.Of(c.Client(), api.Configs).Get(t.Context(), ns, "after")
				if !api.Is(err, api.NotFound) {
					t.Errorf("a resource that depends on a failed run was created (%v)", err)
				}
			},
			Config:           job("exit-3:1", "retries = 0\n  wait = false"),
			ConfigPlanChecks: expectPlan(jobAddress, plancheck.ResourceActionUpdate),
		},
		resource.TestStep{
			Config:           job("exit-0:1", ""),
			ConfigPlanChecks: expectPlan(jobAddress, plancheck.ResourceActionUpdate),
		},
		resource.TestStep{
			Config:      job("never-ready:1", "deadline = \"2s\""),
			ExpectError: regexp.MustCompile(`(?s)run\s+mend-\w+\s+failed.*2s`),
		},
		resource.TestStep{Config: job("exit-0:2", "")},
	)
	apply(t, resource.TestStep{
		Config:      job("exit-3:1", "retries = 0\n  on_create_failure = \"delete\""),
		ExpectError: failed,
	})

	if _, err := client.Of(c.Client(), api.Jobs).Get(t.Context(), ns, "mend"); !api.Is(err, api.NotFound) {
		t.Errorf("the job still exists after its failed create (%v)", err)
	}
}

// testRetry checks that the same apply succeeds after a cause outside the configuration was
// corrected.
func testRetry(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	level := func(value string) {
		t.Helper()

		_, err := client.Of(c.Client(), api.Configs).Put(t.Context(), &api.Config{
			Meta: api.Meta{Namespace: ns, Name: "mode"},
			Spec: api.ConfigSpec{Data: map[string]string{"level": value}},
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	level("bad")
	config := func(job, app string) string {
		return c.buildConfig(ns, `
resource "clusterd_job" "mend" {
  name    = "mend"
  image   = "toolbox"
  retries = 0
  configs = { LEVEL = "mode/level" }
  %s
}
resource "clusterd_app" "web" {
  name   = "web"
  image  = "nginx:1"
  update = { healthy_for = "0s", on_failure = "pause" }
  %s
}`, job, app)
	}
	failing := config(`args = ["exit-if=LEVEL=bad", "exit=0"]`, `placement = { require = { rack = "later" } }`)
	apply(t,
		resource.TestStep{Config: config(`args = ["exit=0"]`, "")},
		resource.TestStep{
			PreConfig: func() { c.abortRollout(t, ns, "web", 2) },
			Config:    failing,
			ExpectError: regexp.MustCompile(
				`(?s)(run\s+mend-2\s+failed.*is\s+paused|is\s+paused.*run\s+mend-2\s+failed)`,
			),
		},
		resource.TestStep{
			PreConfig: func() {
				level("good")
				nodes := client.Of(c.Client(), api.Nodes)

				n, err := nodes.Get(t.Context(), "", "w3")
				if err != nil {
					t.Fatal(err)
				}

				n.Meta.Labels = map[string]string{"rack": "later"}
				if _, err := nodes.Put(t.Context(), n); err != nil {
					t.Fatal(err)
				}
			},
			Config: failing,
			ConfigPlanChecks: expectPlan(jobAddress, plancheck.ResourceActionUpdate,
				plancheck.ExpectResourceAction(web, plancheck.ResourceActionUpdate)),
		},
	)
}

// abortRollout aborts the rollout of a generation in the background, as soon as it has started. A short
// update.deadline would end it too, but also the rollouts that must succeed.
func (c *cluster) abortRollout(t *testing.T, namespace, name string, generation int64) {
	t.Helper()

	apps := client.Of(c.Client(), api.Apps)
	app := c.getApp(t, namespace, name)
	hasStarted := func(now *api.App) bool {
		app = now
		return now == nil || now.Status.Rollout.Generation >= generation
	}

	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)

	wg.Go(func() {
		if err := client.Follow(t.Context(), apps, app, &client.Backoff{}, hasStarted); err != nil || app == nil {
			t.Errorf("app %s did not start to roll out generation %d (%v)", name, generation, err)
			return
		}

		app.Status.Intent.Abort = app.Status.Rollout.Number
		if _, err := apps.PutPart(t.Context(), app, "intent"); err != nil {
			t.Errorf("abort the rollout of app %s: %v", name, err)
		}
	})
}
