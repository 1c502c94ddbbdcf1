//go:build !race

package provider_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// serviceLifecycle changes every attribute of a service in place. The virtual IP stays the same.
func serviceLifecycle(t *testing.T, c *cluster, ns string) scenario {
	const svc = "clusterd_service.web"
	step := func(
		name, rest string, action plancheck.ResourceActionType, checks ...resource.TestCheckFunc,
	) resource.TestStep {
		return resource.TestStep{
			Config: fmt.Sprintf(`
resource "clusterd_service" "web" {
  name = %q
  app  = "web"
  %s
}`, name, rest),
			ConfigPlanChecks: expectPlan(svc, action),
			Check:            resource.ComposeTestCheckFunc(checks...),
		}
	}
	var ip string
	sameIP := resource.TestCheckResourceAttrWith(svc, "virtual_ip", func(v string) error {
		if ip == "" {
			ip = v
		}

		if v != ip || !strings.HasPrefix(v, "10.96.") {
			return fmt.Errorf("virtual_ip is %q, want %q, in 10.96.0.0/16", v, ip)
		}

		return nil
	})

	return scenario{[]resource.TestStep{
		step("web", `ports = { http = { port = 80 } }`, plancheck.ResourceActionCreate, sameIP,
			resource.TestCheckResourceAttr(svc, "id", ns+"/web"),
			resource.TestCheckResourceAttr(svc, "dns_name", "web."+ns+".svc.cluster.local"),
			resource.TestCheckNoResourceAttr(svc, "ip")),
		step("web", `ports = { http = { port = 80, node_port = 31701 } }`, plancheck.ResourceActionUpdate, sameIP),
		step(
			"web",
			`ports = { http = { port = 80, target = 8080, protocol = "tcp" }, dns = { port = 53, protocol = "udp" } }`,
			plancheck.ResourceActionUpdate,
			sameIP,
		),
		step("web", `ports = { http = { port = 80 } }
  affinity = "client_ip"
  labels = { a = "b" }`, plancheck.ResourceActionUpdate, sameIP),
		step("api", `ports = { http = { port = 80 } }
  ip = "10.96.77.7"`, plancheck.ResourceActionReplace, resource.TestCheckResourceAttr(svc, "virtual_ip", "10.96.77.7")),
		step("api", `ports = { http = { port = 80 } }`, plancheck.ResourceActionUpdate),
	}, func() {
		if _, err := client.Of(c.Client(), api.Services).Get(t.Context(), ns, "api"); !api.Is(err, api.NotFound) {
			t.Errorf("the service still exists after destroy (%v)", err)
		}
	}}
}

// namespaceLifecycle checks that force_destroy deletes the other objects in a namespace, and waits for that.
func namespaceLifecycle(t *testing.T, c *cluster, _ string) scenario {
	const address = "clusterd_namespace.bazaar"
	config := func(description string) string {
		return fmt.Sprintf(`
resource "clusterd_namespace" "bazaar" {
  name          = "bazaar"
  description   = %q
  force_destroy = true
}
resource "clusterd_app" "bazaar" {
  name      = "web"
  namespace = clusterd_namespace.bazaar.name
  image     = "nginx:1"
  update    = { healthy_for = "0s" }
}`, description)
	}

	return scenario{[]resource.TestStep{
		{Config: config("one"), ConfigPlanChecks: expectPlan(address, plancheck.ResourceActionCreate)},
		{Config: config("two"), ConfigPlanChecks: expectPlan(address, plancheck.ResourceActionUpdate)},
		{
			PreConfig: func() {
				_, err := client.Of(c.Client(), api.Services).Create(t.Context(), &api.Service{
					Meta: api.Meta{Namespace: "bazaar", Name: "theirs"},
					Spec: api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 80}}},
				})
				if err != nil {
					t.Fatal(err)
				}
			},
			Config: config("two"),
		},
	}, func() {
		if _, err := client.Of(c.Client(), api.Namespaces).Get(t.Context(), "", "bazaar"); !api.Is(err, api.NotFound) {
			t.Errorf("the namespace still exists after destroy (%v)", err)
		}

		if left, _, err := client.Of(c.Client(), api.Services).List(t.Context(), "bazaar", nil); len(left) > 0 {
			t.Errorf("%d services still exist after their namespace was deleted (%v)", len(left), err)
		}
	}}
}

// testMissingNamespace checks that a missing namespace is a warning in the plan and an error in apply.
func testMissingNamespace(t *testing.T, c *cluster) {
	apply(t, resource.TestStep{
		Config: c.buildConfig("default", `
resource "clusterd_app" "web" {
  name      = "web"
  namespace = "nowhere"
  image     = "nginx:1"
}`),
		ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionCreate), // only a warning
		ExpectError: regexp.MustCompile(
			`(?s)Error running apply.*Cannot create app nowhere/web.*namespace\s+= "nowhere"`,
		),
	})
}

// testBadConfig checks that plan reports every mistake at its attribute.
func testBadConfig(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	const nginx = "image = \"nginx:1\"\n  "
	secret := fmt.Sprintf("secret_wo = %q\n  ", strings.Repeat("0a1B2c3D4e", 4)+"x1")

	mistakes := []struct{ kind, name, hcl, want string }{
		{"app", "web", nginx + `cpu = "abc"`, `Invalid cpu.*cpu = "abc".*"abc"`},
		{"app", "web", nginx + `ports = { http = 70000 }`, `Invalid ports.http.*70000`},
		{"app", "web", nginx + `replicas = -1`, `Invalid replicas.*replicas = -1`},
		{"app", "Web!", nginx, `Invalid name.*name = "Web!"`},
		{
			"app", "web", nginx + `health = { http = "/", intervall = "5s" }`,
			`Invalid health.intervall.*health = .*Unsupported attribute`,
		},
		{
			"app", "web", nginx + `update = { max_parallels = 2 }`,
			`Invalid update.max_parallels.*update = .*Unsupported attribute`,
		},
		{
			"app", "web", nginx + `sidecars = { log = { image = "v", memry = "1Gi" } }`,
			`Invalid sidecars.log.memry.*sidecars = .*Unsupported attribute`,
		},
		{"app", "web", nginx + `sidecars = { log = { cpu = "1x", image = "v" } }`, `Invalid sidecars.log.cpu.*"1x"`},
		{"app", "web", nginx + `sidecars = { log = {} }`, `Missing sidecars.log.image`},
		{"app", "web", nginx + `health = { http = "/", port = "nope" }`, `Invalid health.port.*"nope"`},
		{"app", "web", nginx + `timeouts = { create = "soon" }`, `Invalid timeouts.create.*got "soon"`},
		{
			"app", "web", nginx + `on_create_failure = "shrug"`,
			`Invalid on_create_failure.*Must be keep or delete, got "shrug"`,
		},
		{
			"app", "web", nginx + `health = { port = 80, grpc = true, grpc_service = false }`,
			`Invalid health.grpc_service.*got a bool`,
		},
		{"app", "web", nginx + `health = { port = 80, grpc = false }`, `Invalid health.http.*Set a check`},
		{"app", "web", nginx + `stop = { grace_period = "700d" }`, `Invalid stop.grace_period.*got 16800h`},
		{"app", "web", nginx + `imagee = "x"`, `Unsupported argument`},
		{"app", "web", nginx + `stop = "now"`, `Invalid stop.*Must be an object`},
		{"job", "mend", nginx + `schedule = "@reboot"`, `Invalid schedule`},
		{
			"job", "mend", nginx + "schedule = \"0 0 * * *\"\n  time_zone = \"Mars/Olympus\"",
			`Invalid time_zone.*Mars/Olympus`,
		},
		{
			"service", "web", `app = "web"` + "\n  " + `ports = { http = { port = 80, node_port = 80 } }`,
			`Invalid ports.http.node_port.*30000.*32767`,
		},
		{"service", "web", `app = "web"` + "\n  " + `ip = "10.96.0.9"`, `Invalid ip.*Requires a port`},
		{"config", "web", `data = { "a b" = "" }`, `Invalid data\["a b"\]`},
		{"secret", "db", `generate = { password = { length = 4 } }`, `Invalid generate.password.length`},
		{"token", "short", `roles = ["admin"]` + "\n  " + `secret_wo = "hunter2"`, `Invalid secret_wo.*40 to 128`},
		{"token", "machine", secret + `roles = ["node"]`, `Invalid roles.*ephemeral\s+resource\s+clusterd_join_token`},
		{
			"token", "when", secret + "roles = [\"admin\"]\n  expires_at = \"soon\"",
			`Invalid expires_at.*RFC\s+3339.*got\s+"soon"`,
		},
	}
	var config strings.Builder
	want := map[string]string{}
	for i, m := range mistakes {
		fmt.Fprintf(&config, "resource \"clusterd_%s\" \"m%d\" {\n  name = %q\n  %s\n}\n", m.kind, i, m.name, m.hcl)
		want[fmt.Sprintf("clusterd_%s.m%d", m.kind, i)] = m.want
	}

	checkPlanErrors(t, c.buildConfig(ns, "%s", config.String()), want)

	if apps, _, err := client.Of(c.Client(), api.Apps).List(t.Context(), ns, nil); err != nil || len(apps) > 0 {
		t.Errorf("%d apps were created from invalid configurations (%v)", len(apps), err)
	}
}

// testUnknownValues uses values that are unknown during plan, also in the provider block: the same
// configuration could create the cluster.
func testUnknownValues(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	config := fmt.Sprintf(`
resource "terraform_data" "cluster" {
  input = { address = %q, token = %q, ca = %q, image = "nginx:1", port = 80, health = "/" }
}
locals { o = terraform_data.cluster.output }
provider "clusterd" {
  address   = local.o.address
  token     = local.o.token
  ca_file   = local.o.ca
  namespace = %q
}
resource "clusterd_app" "web" {
  name   = "web"
  image  = local.o.image
  ports  = { http = local.o.port }
  health = { http = local.o.health, port = "http" }
  update = { healthy_for = "0s" }
}
resource "clusterd_service" "web" {
  name  = "web"
  app   = clusterd_app.web.name
  ports = { http = { port = local.o.port } }
}`, c.URL(), c.Token(), c.CAFile(), ns)
	apply(t,
		resource.TestStep{Config: config, ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionCreate)},
		resource.TestStep{
			Config:      strings.Replace(config, "nginx:1", "Bad Image", 1),
			ExpectError: regexp.MustCompile(`(?s)Invalid image.*Bad\s+Image`),
		},
	)
}

// refreshManyObjects checks the refresh of many objects of a kind, which uses a list. It detects deleted
// objects.
func refreshManyObjects(t *testing.T, c *cluster, ns string) scenario {
	const config = `
resource "clusterd_service" "many" {
  count = 12
  name  = "svc-${count.index}"
  app   = "web"
  ports = { http = { port = 80 } }
}`
	services := client.Of(c.Client(), api.Services)

	return scenario{steps: []resource.TestStep{
		{Config: config},
		{
			PreConfig: func() {
				for _, name := range []string{"svc-3", "svc-9"} {
					if err := services.Delete(t.Context(), ns, name, ""); err != nil {
						t.Fatal(err)
					}
				}
			},
			Config: config,
			ConfigPlanChecks: resource.ConfigPlanChecks{
				PreApply: []plancheck.PlanCheck{
					plancheck.ExpectResourceAction("clusterd_service.many[3]", plancheck.ResourceActionCreate),
					plancheck.ExpectResourceAction("clusterd_service.many[9]", plancheck.ResourceActionCreate),
					plancheck.ExpectResourceAction("clusterd_service.many[11]", plancheck.ResourceActionNoop),
				},
			},
		},
	}}
}

// dataApp reads the status of an app and of the nodes from data sources.
func dataApp(_ *testing.T, _ *cluster, ns string) scenario {
	const config = `
resource "clusterd_app" "live" {
  name     = "live"
  image    = "nginx:1"
  replicas = 2
  update   = { healthy_for = "0s" }
}
data "clusterd_app" "live" { name = clusterd_app.live.id == "" ? "" : clusterd_app.live.name }
data "clusterd_nodes" "all" {}
data "clusterd_nodes" "none" { labels = { disk = "tape" } }
output "busy" { value = length(setintersection(data.clusterd_app.live.nodes, keys(data.clusterd_nodes.all.nodes))) > 0 }
`

	return scenario{steps: []resource.TestStep{
		{
			Config: config,
			Check: resource.ComposeTestCheckFunc(
				resource.TestCheckResourceAttr("data.clusterd_app.live", "namespace", ns),
				resource.TestCheckResourceAttr("data.clusterd_app.live", "ready", "2"),
				resource.TestCheckResourceAttr("data.clusterd_app.live", "replicas", "2"),
				resource.TestCheckResourceAttr("data.clusterd_app.live", "rollout.phase", "complete"),
				resource.TestCheckResourceAttr("data.clusterd_app.live", "pods.%", "2"),
				resource.TestCheckResourceAttr("data.clusterd_nodes.all", "nodes.w1.health", "ready"),
				resource.TestCheckResourceAttr("data.clusterd_nodes.all", "nodes.w1.runtime", "simulated"),
				resource.TestCheckResourceAttr("data.clusterd_nodes.all", "nodes.w1.lacks.%", "0"),
				resource.TestCheckResourceAttr("data.clusterd_nodes.all", "nodes.w1.devices.%", "0"),
				resource.TestCheckResourceAttr("data.clusterd_nodes.all", "nodes.w3.lacks.exit_codes", "old kernel"),
				resource.TestCheckResourceAttr("data.clusterd_nodes.none", "nodes.%", "0"),
				resource.TestCheckOutput("busy", "true"),
			),
		},
		{
			Config:      config + `data "clusterd_app" "no" { name = "nobody" }`,
			ExpectError: regexp.MustCompile(`(?s)Cannot read app ` + ns + `/nobody`),
		},
	}}
}
