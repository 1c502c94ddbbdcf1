//go:build !race

package provider_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// grantHosts allows the routes of a namespace to use hosts.
func (c *cluster) grantHosts(t *testing.T, namespace string, hosts ...string) {
	t.Helper()
	c.changeAllow(t, namespace, func(p *api.Allow) { p.Hosts = hosts })
}

// changeAllow changes a part of what a namespace allows, and keeps the rest. It creates a missing namespace.
func (c *cluster) changeAllow(t *testing.T, namespace string, change func(*api.Allow)) {
	t.Helper()

	ns, err := client.Of(c.Client(), api.Namespaces).Get(t.Context(), "", namespace)
	if api.Is(err, api.NotFound) {
		ns = &api.Namespace{Meta: api.Meta{Name: namespace}}
	} else if err != nil {
		t.Fatal(err)
	}

	ns.Spec.Allow = new(api.Deref(ns.Spec.Allow))
	change(ns.Spec.Allow)

	if _, err := client.Of(c.Client(), api.Namespaces).Put(t.Context(), ns); err != nil {
		t.Fatal(err)
	}
}

// createRouteTargets creates the services and the certificate that routes refer to.
func createRouteTargets(t *testing.T, c *cluster, namespace string) {
	check := func(_ any, err error) {
		t.Helper()

		if err != nil {
			t.Fatal(err)
		}
	}

	c.grantHosts(t, namespace, "*.walk.test")
	c.changeAllow(t, namespace, func(p *api.Allow) { p.URLs = []string{"*.walk.test"} })
	app := &api.App{Meta: api.Meta{Namespace: namespace, Name: "web"}}
	app.Spec.Image = "nginx:1"
	app.Spec.Ports = map[string]api.Port{"http": "80", "metrics": "9100"} // an attribute case scales by it
	check(client.Of(c.Client(), api.Apps).Create(t.Context(), app))

	for _, name := range []string{"web", "next"} {
		spec := api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 80}}}
		check(client.Of(c.Client(), api.Services).Create(t.Context(), &api.Service{
			Meta: api.Meta{Namespace: namespace, Name: name},
			Spec: spec,
		}))
	}

	authority, err := routecert.NewAuthority()
	check(nil, err)
	pair, err := routecert.Sign(authority, []string{"*.walk.test"}, api.Now())
	check(nil, err)
	spec := api.SecretSpec{Data: map[string]string{"tls.crt": pair.Chain, "tls.key": pair.Key}}
	check(client.Of(c.Client(), api.Secrets).Create(t.Context(), &api.Secret{
		Meta: api.Meta{Namespace: namespace, Name: "tls"},
		Spec: spec,
	}))
	check(client.Of(c.Client(), api.Secrets).Create(t.Context(), &api.Secret{
		Meta: api.Meta{Namespace: namespace, Name: "users"},
		Spec: api.SecretSpec{Data: map[string]string{"ann": "$2y$05$" + strings.Repeat("a", 53)}},
	}))
}

// checkWords checks that an output contains the texts, whatever its line breaks are.
func checkWords(t *testing.T, out string, texts ...string) {
	t.Helper()

	if err := findWords(out, texts...); err != nil {
		t.Error(err)
	}
}

// findWords is like checkWords, but returns an error for the first text that is missing.
func findWords(out string, texts ...string) error {
	line := strings.Join(strings.Fields(out), " ")
	for _, text := range texts {
		if !strings.Contains(line, text) {
			return fmt.Errorf("the output does not contain %q:\n%s", text, out)
		}
	}

	return nil
}

// testRoutes moves a host between routes, renames a route and makes mistakes, with the role deployer.
func testRoutes(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	c.grantHosts(t, ns, "*.team.test")
	w := newWorkspace(t, c.provider(), c.Env())
	w.env["CLUSTERD_NAMESPACE"] = ns
	w.env["CLUSTERD_TOKEN"] = c.createDeployerToken(t, ns)
	w.write("web.tf", `
resource "clusterd_app" "web" {
  name   = "web"
  image  = "nginx:1"
  ports  = { http = 80 }
  update = { healthy_for = "0s" }
  access = { from = ["admin:8000"] }
}
resource "clusterd_service" "web" {
  name  = "web"
  app   = clusterd_app.web.name
  ports = { http = { port = 8000 } }
}
resource "terraform_data" "unknown" {
  input = "only"
}
output "url" {
  value = clusterd_route.plain.url
}`)
	route := func(name, hosts, more string) string {
		return fmt.Sprintf(
			"resource \"clusterd_route\" %[1]q {\nname = %[1]q\nhosts = [%s]\nservice = clusterd_service.web.name\n%s\n}\n",
			name,
			hosts,
			more,
		)
	}

	const plain = "http = terraform_data.unknown.output"
	w.write("main.tf", route("plain", `"other.test"`, ""))
	checkWords(t, w.run(0, "plan"), "may not use other.test, only *.team.test: add it to allow.hosts")

	w.write("main.tf", route("plain", `"a.team.test", "b.team.test"`, plain)+route("old", `"c.team.test"`, ""))
	checkWords(t, w.run(0, "apply", "-auto-approve"),
		`url = "http://a.team.test"`,
		"Service "+ns+"/web needs attention",
		"Route "+ns+"/old needs attention",
	)
	checkWords(t, c.runCommand(t, "why service/web -n "+ns), "Replace :8000 with :80")
	checkWords(t, c.runCommand(t, "why app/web --from outside --port 8000 -n "+ns),
		"Service web forwards port 8000 to port 80")

	w.write("main.tf", route("plain", `"a.team.test"`, plain)+
		route("new", `"b.team.test", "c.team.test"`, `paths = { "/x" = { services = { web = 1 } } }`))
	w.run(0, "apply", "-auto-approve")
	checkWords(t, c.runCommand(t, "export hcl -n "+ns),
		"service = clusterd_service.web.name",
		"depends_on = [clusterd_service.web]",
	)
	checkWords(t, c.runCommand(t, "changes -n "+ns), "route/", "old")

	w.write("main.tf",
		route("plain", `"a.team.test"`, `paths = { "/x" = { service = "typo" }, "/y" = { port = "admin" } }`))
	checkWords(t, w.run(1, "apply", "-auto-approve"),
		"service typo does not exist",
		"service web has no TCP port admin",
		"clusterd why route/plain",
	)
	w.run(2, "plan", "-detailed-exitcode")
	w.run(0, "destroy", "-auto-approve")
}

// testProtectionReachesAllEdges checks that closing a route fails, also in later applies, for as long as a live node
// serves it with its previous rules.
func testProtectionReachesAllEdges(t *testing.T, c *cluster) {
	c = &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 2}), provider: c.provider}
	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", `
variable "client" { default = null }
variable "body" { default = "a" }

resource "clusterd_route" "web" {
  name     = "web"
  hosts    = ["web.test"]
  paths    = { "/" = { respond = { body = var.body } } }
  defaults = { allow = var.client == null ? null : [var.client] }
}`)
	w.run(0, "apply", "-auto-approve")

	c.Nodes["w2"].Agent.Stop()
	c.Await("w2 has lost its agent", func(ctx context.Context) (bool, error) {
		n, err := client.Of(c.Client(), api.Nodes).Get(ctx, "", "w2")
		return err == nil && n.Status.Health.Verdict == api.VerdictAgentDown, err
	})

	const closing = "-var=body=b -var=client=192.0.2.1"

	w.expect(0, "apply -auto-approve -var=body=b")
	w.expect(1, "apply -auto-approve "+closing, "Route default/web may still be open at node w2")
	w.expect(2, "plan -detailed-exitcode "+closing)

	c.Nodes["w2"].Agent.Start()
	w.expect(0, "apply -auto-approve "+closing)
	w.expect(0, "plan -detailed-exitcode "+closing)
}

// testLostDomains checks that a plan names the domains of customers that it takes away, because no resource has them.
func testLostDomains(t *testing.T, c *cluster) {
	c = &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1}), provider: c.provider}
	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", `
variable "name" { default = "web" }
variable "on_demand" { default = true }

resource "clusterd_route" "web" {
  name      = var.name
  hosts     = ["web.test"]
  service   = "web"
  on_demand = var.on_demand ? "/check" : null
  wait      = false
}`)
	w.run(0, "apply", "-auto-approve")

	edge := c.Nodes["w1"].Hollow.Client()
	for _, host := range []string{"customer.test", "1st.test"} {
		if err := edge.ClaimDomain(t.Context(), api.DefaultNamespace, "web", host); err != nil {
			t.Fatal(err)
		}
	}

	w.expect(0, "plan -detailed-exitcode")
	checkWords(t, c.runCommand(t, "export hcl"), `on_demand = "/check"`)

	for _, change := range []string{"-var=on_demand=false", "-var=name=renamed", "-destroy"} {
		w.expect(0, "plan "+change, "2 domains of customers would no longer be served")
	}

	c.runCommand(t, "delete domain customer.test")
	w.expect(0, "plan -destroy", "1 domain of customers would no longer be served")
}
