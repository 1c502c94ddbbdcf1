//go:build !race

package provider_test

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"
	"github.com/hashicorp/terraform-plugin-testing/terraform"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const web = "clusterd_app.web"

// appLifecycle creates, imports, changes, replaces and destroys an app.
func appLifecycle(t *testing.T, c *cluster, ns string) scenario {
	app := func(name, rest string) string {
		return fmt.Sprintf(`
resource "clusterd_app" "web" {
  name   = %q
  image  = "nginx:1.27"
  update = { healthy_for = "0s" }
  %s
}`, name, rest)
	}
	step := func(
		name, rest string, action plancheck.ResourceActionType, checks ...resource.TestCheckFunc,
	) resource.TestStep {
		return resource.TestStep{
			Config:           app(name, rest),
			ConfigPlanChecks: expectPlan(web, action),
			Check:            resource.ComposeTestCheckFunc(checks...),
		}
	}

	return scenario{[]resource.TestStep{
		step("web", "", plancheck.ResourceActionCreate,
			resource.TestCheckResourceAttr(web, "id", ns+"/web"),
			resource.TestCheckResourceAttr(web, "namespace", ns),
			resource.TestCheckNoResourceAttr(web, "replicas"),
			resource.TestCheckNoResourceAttr(web, "cpu")),
		{ResourceName: web, ImportState: true, ImportStateVerify: true, ImportStateVerifyIgnore: []string{"claim"}},
		{
			ResourceName:            web,
			ImportState:             true,
			ImportStateId:           "web",
			ImportStateVerify:       true,
			ImportStateVerifyIgnore: []string{"claim"},
		},
		{
			ResourceName:  web,
			ImportState:   true,
			ImportStateId: "no such thing",
			ExpectError:   regexp.MustCompile("Invalid import ID"),
		},
		{
			ResourceName:  web,
			ImportState:   true,
			ImportStateId: ns + "/nobody",
			ExpectError:   regexp.MustCompile("non-existent"),
		},
		step("web", `replicas = 3`, plancheck.ResourceActionUpdate,
			func(*terraform.State) error {
				if a := c.getApp(t, ns, "web"); a.Status.Ready != 3 {
					t.Errorf("apply returned with %d ready pods, want 3", a.Status.Ready)
				}

				return nil
			}),
		step("web", `wait = false`, plancheck.ResourceActionUpdate),
		step("web2", ``, plancheck.ResourceActionReplace,
			func(*terraform.State) error {
				c.checkAppDeleted(t, ns, "web")
				return nil
			}),
		{
			Config: `
resource "clusterd_app" "web" {
  name      = "web2"
  namespace = "default"
  image     = "nginx:1.27"
}`,
			ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionReplace),
		},
	}, func() {
		c.checkAppDeleted(t, ns, "web2")
		c.checkAppDeleted(t, "default", "web2")
	}}
}

const allAppAttributes = `
resource "clusterd_app" "all" {
  name      = "all"
  image     = %q
  command   = ["/bin/web"]
  args      = ["-p", "80"]
  env       = { LEVEL = "info", PORT = 8080 }
  cpu       = "0.1"
  memory    = "64Mi"
  ports     = { http = 80, dns = "53/udp" }
  replicas  = 2
  health    = { http = "/", port = "http", interval = "2s", timeout = "30s", grace_period = "2m", threshold = 2 }
  sidecars  = { log = { image = "vector:1", command = ["v"], args = [], env = { A = 1 }, cpu = "50m", memory = "32Mi", ports = { metrics = 9100 } } }
  placement = { require = {}, spread = "zone" }
  update    = { max_parallel = 2, surge = 1, min_available = 1, healthy_for = "0s", deadline = "2m", on_failure = "rollback" }
  stop      = { signal = "SIGQUIT", grace_period = "1s" }
  labels    = { team = "shop" }
  adopt     = false
  wait      = true
  timeouts  = { create = "2m", update = "2m", delete = "1m" }
  on_create_failure = "keep"
}`

// appAllAttributes sets every attribute of an app. The second plan is empty.
func appAllAttributes(t *testing.T, c *cluster, ns string) scenario {
	const all = "clusterd_app.all"

	return scenario{[]resource.TestStep{
		{
			Config:           fmt.Sprintf(allAppAttributes, "nginx:1"),
			ConfigPlanChecks: expectPlan(all, plancheck.ResourceActionCreate),
		},
		{ResourceName: all, ImportState: true},
		{
			Config:           fmt.Sprintf(allAppAttributes, "nginx:2"),
			ConfigPlanChecks: expectPlan(all, plancheck.ResourceActionUpdate),
		},
	}, func() { c.checkAppDeleted(t, ns, "all") }}
}

// appEmptyValues sets attributes to empty values, which JSON omits but Terraform keeps.
func appEmptyValues(*testing.T, *cluster, string) scenario {
	const empty = "clusterd_app.empty"
	empties := func(rest string) string {
		return fmt.Sprintf(`
resource "clusterd_app" "empty" {
  name      = "empty"
  image     = "nginx:1"
  args      = []
  env       = {}
  ports     = { http = 80 }
  health    = { http = "", tcp = true, port = null, interval = "" }
  sidecars  = {}
  placement = {}
  update    = { healthy_for = "0s" }
  stop      = { signal = "" }
  labels    = {}
  scale     = var.scale
  %s
}
variable "scale" {
  type    = object({ max = number })
  default = null
}`, rest)
	}

	return scenario{steps: []resource.TestStep{
		{Config: empties(`cpu = "500m"`), ConfigPlanChecks: expectPlan(empty, plancheck.ResourceActionCreate)},
		// another notation of the same quantity is no change
		{Config: empties(`cpu = "0.5"`), ConfigPlanChecks: expectPlan(empty, plancheck.ResourceActionNoop)},
		{Config: empties(`cpu = 0.75`), ConfigPlanChecks: expectPlan(empty, plancheck.ResourceActionUpdate)},
	}}
}

// failedAppUpdates checks that a failed update is rolled back with its cause, and that the next plan
// shows the same change again.
func failedAppUpdates(t *testing.T, c *cluster, ns string) scenario {
	app := func(image, update string) string {
		return fmt.Sprintf(`
resource "clusterd_app" "web" {
  name     = "web"
  image    = %q
  replicas = 2
  update   = { healthy_for = "0s"%s }
}`, image, update)
	}
	again := resource.ConfigPlanChecks{
		PreApply: []plancheck.PlanCheck{plancheck.ExpectResourceAction(web, plancheck.ResourceActionUpdate)},
	}
	checkServes := func(image string) {
		t.Helper()

		a := c.getApp(t, ns, "web")
		if a.Spec.Image != image || a.Status.Ready < 1 {
			t.Errorf("after a failed update the app has image %s and %d ready pods, want %s and at least one",
				a.Spec.Image, a.Status.Ready, image)
		}
	}

	return scenario{steps: []resource.TestStep{
		{Config: app("nginx:1", "")},
		{
			Config:           app("exit-1:1", ""),
			ConfigPlanChecks: again,
			ExpectError: regexp.MustCompile(
				`(?s)rollout of exit-1:1 failed and (was|is\s+being)\s+rolled\s+back to\s+nginx:1.*[Pp]od web-.*on node\s+w\d.*exit code\s+1.*about to\s+exit with 1.*clusterd\s+why\s+app`,
			),
		},
		{
			PreConfig:        func() { checkServes("nginx:1") },
			Config:           app("missing:1", ""),
			ConfigPlanChecks: again,
			ExpectError:      regexp.MustCompile(`(?s)rollout of missing:1 failed`),
		},
		{
			PreConfig:        func() { checkServes("nginx:1") },
			Config:           app("nginx:1", ""),
			ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionNoop),
		},
		{Config: app("nginx:2", ""), ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionUpdate)},
		// paused: the cluster keeps the new configuration, whose pods fail
		{
			Config:      app("exit-2:1", `, on_failure = "pause"`),
			ExpectError: regexp.MustCompile(`(?s)exit-2:1\s+failed\s+and\s+is\s+paused`),
		},
		{
			Config:           app("exit-2:1", `, on_failure = "pause"`),
			ConfigPlanChecks: again, // the same apply retries
			ExpectError:      regexp.MustCompile(`(?s)exit-2:1\s+failed\s+and\s+is\s+paused`),
		},
		{Config: app("nginx:3", ""), ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionUpdate)},
	}}
}

// appCanary checks that apply succeeds with a warning while a canary waits for promotion. The
// number of pods can also follow the load or the nodes.
func appCanary(t *testing.T, c *cluster, ns string) scenario {
	const address = "clusterd_app.canary"
	app := func(image, rest string) string {
		return fmt.Sprintf(`
resource "clusterd_app" "canary" {
  name   = "canary"
  image  = %q
  %s
}`, image, rest)
	}
	promote := func() {
		a := c.getApp(t, ns, "canary")
		a.Status.Intent.Promote = a.Status.Rollout.Number
		if _, err := client.Of(c.Client(), api.Apps).PutPart(t.Context(), a, "intent"); err != nil {
			t.Errorf("promote the canary: %v", err)
		}
	}

	two := func(held bool) resource.TestCheckFunc { return c.checkCanary(t, ns, "canary", held) }

	return scenario{steps: []resource.TestStep{
		{Config: app("nginx:1", canaryUpdate+"replicas = 2"), Check: two(false)},
		{
			Config:           app("nginx:2", canaryUpdate+"replicas = 2"),
			ConfigPlanChecks: expectPlan(address, plancheck.ResourceActionUpdate),
			Check: resource.ComposeTestCheckFunc(two(true),
				resource.TestCheckResourceAttr(address, "image", "nginx:2")),
		},
		{
			PreConfig:        promote,
			Config:           app("nginx:2", canaryUpdate+"scale = { min = 2, max = 4, cpu_percent = 70 }"),
			ConfigPlanChecks: expectPlan(address, plancheck.ResourceActionUpdate),
		},
		{
			Config:           app("nginx:2", "per_node = true"),
			ConfigPlanChecks: expectPlan(address, plancheck.ResourceActionUpdate),
		},
	}}
}

const canaryUpdate = `update = { healthy_for = "0s", canary = 1 }
  `

// checkCanary checks that an app has two pods, and whether its canary is waiting for promotion.
func (c *cluster) checkCanary(t *testing.T, namespace, name string, held bool) resource.TestCheckFunc {
	return func(*terraform.State) error {
		a := c.getApp(t, namespace, name)
		if a.Status.Desired != 2 || a.Status.Rollout.HeldSince.IsZero() == held {
			t.Errorf("app %s has %d desired pods and rollout %+v, want 2 and a waiting canary: %v",
				name, a.Status.Desired, a.Status.Rollout, held)
		}

		return nil
	}
}

// appCanaryOfConfig checks that the apply of a config ends while the canary that it started is
// waiting for promotion.
func appCanaryOfConfig(t *testing.T, c *cluster, ns string) scenario {
	using := func(level string) string {
		return fmt.Sprintf(`
resource "clusterd_config" "canary" {
  name = "canary"
  data = { level = %q }
}
resource "clusterd_app" "using" {
  name     = "using"
  image    = "nginx:1"
  replicas = 2
  configs  = { LEVEL = "${clusterd_config.canary.name}/level" }
  %s
}`, level, canaryUpdate)
	}

	return scenario{steps: []resource.TestStep{
		{Config: using("info"), Check: c.checkCanary(t, ns, "using", false)},
		{
			Config:           using("debug"),
			ConfigPlanChecks: expectPlan("clusterd_config.canary", plancheck.ResourceActionUpdate),
			Check:            c.checkCanary(t, ns, "using", true),
		},
	}}
}

// testAppCreateFails checks that an app whose creation failed is kept with its logs and replaced
// by the next plan, or deleted immediately with on_create_failure.
func testAppCreateFails(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	app := func(image, rest string) string {
		return c.buildConfig(ns, `
resource "clusterd_app" "web" {
  name   = "web"
  image  = %q
  update = { healthy_for = "0s" }
  %s
}`, image, rest)
	}
	failed := regexp.MustCompile(
		`(?s)rollout of exit-1:1 failed.*about to exit with 1.*the\s+next\s+plan\s+replaces\s+the\s+app`,
	)
	var uid string
	apply(t,
		resource.TestStep{Config: app("exit-1:1", ""), ExpectError: failed},
		resource.TestStep{
			PreConfig:        func() { uid = c.getApp(t, ns, "web").Meta.UID },
			Config:           app("nginx:1", ""),
			ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionReplace),
			Check: func(*terraform.State) error {
				if a := c.getApp(t, ns, "web"); a.Meta.UID == uid {
					t.Error("the failed app was not replaced")
				}

				return nil
			},
		},
	)
	apply(t, resource.TestStep{
		Config:      app("exit-1:1", `on_create_failure = "delete"`),
		ExpectError: regexp.MustCompile("rollout of exit-1:1 failed"),
	})
	c.checkAppDeleted(t, ns, "web")
}

// appDrift checks that a refresh shows changes of the declaration, but not of the status.
func appDrift(t *testing.T, c *cluster, ns string) scenario {
	const address = "clusterd_app.drift"
	const config = `
resource "clusterd_app" "drift" {
  name     = "drift"
  image    = "nginx:1"
  replicas = 1
  update   = { healthy_for = "0s" }
}`

	return scenario{steps: []resource.TestStep{
		{Config: config},
		{
			PreConfig: func() {
				c.writeApp(t, ns, "drift", func(a *api.App) {
					a.Spec.Replicas = new(3)
					a.Spec.Env = map[string]string{"X": "1"}
					a.Spec.Health = &api.Health{TCP: new(true), Port: "80"}
				})
			},
			Config:           config,
			ConfigPlanChecks: expectPlan(address, plancheck.ResourceActionUpdate),
		},
		{
			PreConfig:        func() { c.deleteApp(t, ns, "drift") },
			Config:           config,
			ConfigPlanChecks: expectPlan(address, plancheck.ResourceActionCreate),
		},
	}}
}

// deleteApp deletes an app without Terraform.
func (c *cluster) deleteApp(t *testing.T, namespace, name string) {
	t.Helper()

	apps := client.Of(c.Client(), api.Apps)
	if err := apps.Delete(t.Context(), namespace, name, ""); err != nil {
		t.Fatal(err)
	}

	testkit.Eventually(t, "app "+name+" no longer exists", func() bool {
		_, err := apps.Get(t.Context(), namespace, name)
		return api.Is(err, api.NotFound)
	})
}

// appNameConflict checks that a create does not change an existing object, unless adopt is set.
func appNameConflict(t *testing.T, c *cluster, ns string) scenario {
	_, err := client.Of(c.Client(), api.Apps).Create(t.Context(), &api.App{
		Meta: api.Meta{Namespace: ns, Name: "clash"},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{Image: "theirs:1"}},
			Update:      &api.Update{HealthyFor: "0s"},
		},
	})
	if err != nil {
		t.Fatal(err)
	}

	app := func(rest string) string {
		return fmt.Sprintf(`
resource "clusterd_app" "clash" {
  name   = "clash"
  image  = "ours:1"
  update = { healthy_for = "0s" }
  %s
}`, rest)
	}

	return scenario{steps: []resource.TestStep{
		{
			Config: app(""),
			ExpectError: regexp.MustCompile(`(?s)App ` + ns + `/clash already exists` +
				`.*written by user:.*testcluster.* at 20\d\d-` +
				`.*import \{\s+to = clusterd_app.NAME.*id = "` + ns + `/clash".*adopt = true`),
		},
		{
			PreConfig: func() {
				if a := c.getApp(t, ns, "clash"); a.Spec.Image != "theirs:1" {
					t.Errorf("a failed create changed the image to %s", a.Spec.Image)
				}
			},
			Config:           app("adopt = true"),
			ConfigPlanChecks: expectPlan("clusterd_app.clash", plancheck.ResourceActionCreate),
		},
	}}
}

// testAppConflict checks that apply does not overwrite a change that the plan did not contain.
// Only -refresh=false makes that possible in a test: the cluster changes before the plan, and
// the state is outdated.
func testAppConflict(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	app := func(image string) string {
		return c.buildConfig(ns, `
resource "clusterd_app" "web" {
  name   = "web"
  image  = %q
  update = { healthy_for = "0s" }
}
`, image)
	}
	writeAsOtherClient := func() { c.writeApp(t, ns, "web", func(a *api.App) { a.Spec.Args = []string{"theirs"} }) }
	old := resource.TestCase{
		AdditionalCLIOptions: &resource.AdditionalCLIOptions{Plan: resource.PlanOptions{NoRefresh: true}},
	}
	applyCase(t, old,
		resource.TestStep{Config: app("nginx:1")},
		resource.TestStep{
			PreConfig: writeAsOtherClient,
			Config:    app("nginx:2"),
			ExpectError: regexp.MustCompile(
				`(?s)Cannot update app appconflict/web.*changed\s+by\s+user:.*plan\s+again`,
			),
		},
		resource.TestStep{
			PreConfig: func() {
				if a := c.getApp(t, ns, "web"); a.Spec.Image != "nginx:1" {
					t.Errorf("a stale plan was applied: the image is %s", a.Spec.Image)
				}
			},
			RefreshState:       true,
			ExpectNonEmptyPlan: true,
		},
	)
}

// testAppNoWait checks that apply with wait = false does not wait for the rollout.
func testAppNoWait(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	apply(t, resource.TestStep{
		Config: c.buildConfig(ns, `
resource "clusterd_app" "web" {
  name  = "web"
  image = "exit-1:1"
  wait  = false
}`),
		ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionCreate),
	})
	c.checkAppDeleted(t, ns, "web")
}
