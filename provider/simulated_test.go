//go:build !race

package provider_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testbuild"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// simulatedModule has what a simulated cluster must imitate for images that it does not know: a job and an init
// container that end, an app and a sidecar that do not, a volume and a route.
const simulatedModule = requiredProviders + `
resource "clusterd_job" "schema" {
  name     = "schema"
  image    = "shop/api:1"
  sidecars = { proxy = { image = "shop/proxy:1" } }
}
resource "clusterd_volume" "data" {
  name                = "data"
  size                = "1Gi"
  deletion_protection = false
}
resource "clusterd_app" "report" {
  name   = "report"
  image  = "shop/report:1"
  init   = [{ name = "prepare", image = "shop/api:1" }]
  ports  = { http = 80 }
  health = { http = "/" }
  mounts = { "/data" = { volume = clusterd_volume.data.name } }
  update = { healthy_for = "0s" }
}
resource "clusterd_service" "report" {
  name  = "report"
  app   = clusterd_app.report.name
  ports = { http = { port = 80 } }
}
resource "clusterd_route" "report" {
  name    = "report"
  hosts   = ["report.test"]
  service = clusterd_service.report.name
}`

// testSimulatedCluster follows examples/modules/README.md with the shipped programs.
func testSimulatedCluster(t *testing.T, c *cluster) {
	bin := t.TempDir()
	if err := testbuild.Programs(bin, "clusterd"); err != nil {
		t.Fatal(err)
	}

	const provider = "terraform-provider-clusterd"
	if err := os.Symlink(filepath.Join(c.provider(), provider), filepath.Join(bin, provider)); err != nil {
		t.Fatal(err)
	}

	home := t.TempDir() // the cluster ends when this is removed
	try := func(code int, args, want string) (string, error) {
		var out bytes.Buffer

		cmd := exec.Command(filepath.Join(bin, "clusterd"), strings.Fields("dev "+args)...)
		cmd.Env = append(os.Environ(), "HOME="+home, "XDG_CACHE_HOME=", "CLUSTERD_DEV=modules")
		cmd.Stdout = &out
		cmd.Stderr = &out

		err := cmd.Run()
		if cmd.ProcessState.ExitCode() != code || !regexp.MustCompile(want).Match(out.Bytes()) {
			return "", fmt.Errorf("dev %s: got %v and\n%s\nwant exit code %d and %s", args, err, &out, code, want)
		}

		return out.String(), nil
	}
	dev := func(code int, args, want string) string {
		t.Helper()

		out, err := try(code, args, want)
		if err != nil {
			t.Fatal(err)
		}

		return out
	}

	dev(1, "up --simulated --servers 3", "do not work with --simulated")
	dev(0, "up --simulated --nodes 1", "no container runs")
	dev(0, "up --simulated", "keeps its 1 nodes")
	dev(1, "up", "is simulated: add --simulated")
	dev(1, "node stop 1", "cluster modules is simulated, so it has no machines")
	testkit.EventuallyNoError(t, "the status has the node", func() error { // it waits only seconds for the server
		_, err := try(0, "status", `simulated-1 .* ready`)
		return err
	})

	w := &workspace{t: t, dir: t.TempDir(), env: map[string]string{plainPlugin: "1", dependencyTimeout: "2m"}}
	exports := regexp.MustCompile(`export (\w+)='(.*)'`)

	for _, export := range exports.FindAllStringSubmatch(dev(0, "env", "no container runs"), -1) {
		w.env[export[1]] = export[2]
	}

	w.write("main.tf", simulatedModule)
	w.write("main.tftest.hcl", "run \"applies\" {}\n")
	w.run(0, "init")
	w.run(0, "test")

	dev(0, "down", "removed its process")
	dev(1, "env", "does not exist; to create it: clusterd dev up --simulated")
	dev(0, "down --purge", "nothing to remove")
}
