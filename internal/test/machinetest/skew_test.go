//go:build linux && long

package machinetest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testbuild"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const laterVersion = "99.0.0"

// laterSource turns this commit into a later version, with one more attribute of apps, of namespaces and of routes,
// and another default.
var laterSource = []testbuild.Edit{
	{File: "internal/api/pod_template.go", After: "type PodTemplate struct {\n", Insert: laterField},
	{File: "internal/api/namespace.go", After: "type NamespaceSpec struct {\n", Insert: laterField},
	{File: "internal/api/route.go", After: "type RouteSpec struct {\n", Insert: laterField},
	{File: "internal/api/container_health.go", After: `defaultCheckTimeout  Duration = "1`, Insert: "0"},
}

const laterField = "Later string `json:\"later,omitempty\" doc:\"Added later.\"`\n"

// skewed is the configuration of TestVersionsMeet.
type skewed struct {
	description           string
	replicas              int
	namespace, app, route bool // has the later attribute
}

func (s skewed) String() string {
	later := map[bool]string{true: `later = "on"`}

	return fmt.Sprintf(`
resource "clusterd_namespace" "shop" {
  name        = "shop"
  description = %q
  %s
}

resource "clusterd_app" "steady" {
  name     = "steady"
  image    = "nginx:1.0"
  replicas = %d
  cpu      = "10m"
  ports    = { http = 80 }
  health   = { http = "/" }
  %s
}

resource "clusterd_service" "steady" {
  name  = "steady"
  app   = clusterd_app.steady.name
  ports = { http = { port = 80 } }
}

resource "clusterd_route" "steady" {
  name    = "steady"
  hosts   = ["steady.test"]
  http    = "only"
  service = clusterd_service.steady.name
  %s
}
`, s.description, later[s.namespace], s.replicas, later[s.app], later[s.route])
}

// TestVersionsMeet runs provider, CLI, servers and agents of this commit against those of a later version. No setting
// may be lost, and no container restarted, without an error that names the field and both versions.
func TestVersionsMeet(t *testing.T) {
	current := requirePrograms(t)
	later := t.TempDir()
	runProgram(t, "cp", "-r", current+"/.", later)

	err := testbuild.Edited(
		later,
		laterVersion,
		laterSource,
		"clusterd",
		"nodeagent",
		"provider/terraform-provider-clusterd",
	)
	if err != nil {
		t.Fatal(err)
	}

	c := startClusterFrom(t, current, "skew", 1, 3)
	c.loadImages(t, "nginx-1.0")

	config := skewed{description: "first", replicas: 1}
	m := c.terraform(t, config.String())
	m.apply(t)

	apply := func(provider string, config skewed, want ...string) {
		t.Helper()
		c.useProvider(t, provider)
		m.write(t, config.String())

		out, _ := m.run(t, "apply", "-auto-approve", "-input=false", "-no-color")
		for _, words := range want {
			if !strings.Contains(joinLines(out), words) {
				t.Fatalf("with %+v, the output lacks %q:\n%s", config, words, out)
			}
		}
	}
	scale := func(provider string) {
		t.Helper()

		before := c.pids(t, "steady")
		config.replicas++
		apply(provider, config, "Apply complete")
		c.mustHaveKept(t, before)
	}

	isNodeNamed := func() bool { return strings.Contains(c.try("status"), "node/w1 is too old") }
	withNamespace := func() skewed {
		next := config
		next.namespace = true

		return next
	}

	t.Log("a later provider meets earlier servers")
	apply(later, config, "No changes")
	apply(later, withNamespace(), "Invalid later", laterVersion, "upgrade the servers")
	scale(later)

	t.Log("the servers are mixed")
	c.restartServer(t, "s1", later)
	c.restartServer(t, "s2", later)

	for _, address := range strings.Split(c.clientEnv()["CLUSTERD_ADDR"], ",") {
		c.env = append(c.env, "CLUSTERD_ADDR="+address)
		apply(later, withNamespace(), "Invalid later", laterVersion, "upgrade")
		scale(current)
		scale(later)
	}

	c.readEnv(t)
	c.restartServer(t, "s3", later)

	t.Log("an earlier provider and CLI meet later servers")
	scale(current)

	config.namespace = true
	apply(later, config, "Apply complete")

	reverted := config
	reverted.namespace = false
	apply(current, reverted, "No changes", "does not know spec.later", laterVersion)

	reverted.description = "second"
	apply(current, reverted, "Cannot update namespace shop", "does not know spec.later", laterVersion)
	m.write(t, strings.Replace(reverted.String(), `= "shop"`, `= "store"`, 1))

	if out, _ := m.run(t, "plan", "-no-color"); !strings.Contains(joinLines(out), "Cannot replace namespace shop") {
		t.Errorf("a new name drops the field:\n%s", out)
	}

	c.bin = current
	if out := c.try("export", "hcl", "namespace/shop"); !strings.Contains(out, "does not know spec.later") {
		t.Errorf("an export drops the field:\n%s", out)
	}

	apply(later, config, "No changes")

	c.useProvider(t, later)
	m.write(t, strings.Replace(config.String(), `http = "/"`, `http = "/", timeout = "10s"`, 1)) // the later default

	if out := m.must(t, "plan", "-no-color"); !strings.Contains(out, "gets new pods") {
		t.Errorf("the plan hides that the app has another default:\n%s", out)
	}

	t.Log("an earlier agent meets later servers")

	before := c.pids(t, "steady")
	withApp, withRoute := config, config
	withApp.app = true
	withRoute.route = true

	apply(later, withApp, "Error", "nodeagent", "does not know spec.later", laterVersion)
	apply(later, withRoute, "nodeagent", "does not know spec.later", laterVersion)
	c.mustHaveKept(t, before)
	testkit.Eventually(t, "status names the node", isNodeNamed)
	c.waitForRouteStatus(t, "503")

	c.restartNode(t, "w1", later, "--nodes", "1", "--servers", "3")
	c.waitForRouteStatus(t, "200")
	c.mustHaveKept(t, before)

	config.app = true
	apply(later, config, "Apply complete")

	t.Log("an earlier CLI keeps the field, and an earlier agent its pods")

	before = c.pids(t, "steady")
	c.bin = current
	c.must(t, "scale", "app/steady", fmt.Sprint(config.replicas+1))
	c.restartNode(t, "w1", current, "--nodes", "1", "--servers", "3")
	testkit.Eventually(t, "status names the node", isNodeNamed)
	c.mustHaveKept(t, before)

	config.replicas++
	apply(later, config, "0 added, 0 changed, 0 destroyed")

	t.Log("an earlier server does not start")
	c.must(t, "dev", "server", "stop", "s3", "--name", c.name)

	if out := c.try("dev", "server", "start", "s3", "--name", c.name); !strings.Contains(out, "spec.later") {
		t.Errorf("got %s, want an error that names the field", out)
	}
}

// useProvider makes Terraform run the provider in a directory.
func (c *cluster) useProvider(t *testing.T, bin string) {
	t.Helper()

	file := filepath.Join(t.TempDir(), "terraformrc")
	settings := fmt.Sprintf("provider_installation {\n dev_overrides {\n \"clusterd/clusterd\" = %q\n }\n}\n", bin)

	if err := os.WriteFile(file, []byte(settings), 0o600); err != nil {
		t.Fatal(err)
	}

	c.env = append(c.env, "TF_CLI_CONFIG_FILE="+file)
}

// mustHaveKept requires that the earlier pods of the app steady still have their processes. It may have more pods.
func (c *cluster) mustHaveKept(t *testing.T, before map[string][2]int) {
	t.Helper()

	now := c.pids(t, "steady")
	for name, was := range before {
		if now[name] != was {
			t.Fatalf("%s has process and restarts %v, had %v", name, now[name], was)
		}
	}
}

// waitForRouteStatus waits until the first node answers the route of TestVersionsMeet with an HTTP status.
func (c *cluster) waitForRouteStatus(t *testing.T, want string) {
	t.Helper()

	url := "http://" + get(t, c, api.Nodes)[0].Status.Address
	testkit.Eventually(t, "the route answers with "+want, func() bool {
		out, _ := exec.Command("curl", "-so", os.DevNull, "-w", "%{http_code}", "-H", "Host: steady.test", url).Output()
		return string(out) == want
	})
}
