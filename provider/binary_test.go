//go:build !race

package provider_test

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testbuild"
)

// workspace is a directory in which the real Terraform runs the real provider binary.
type workspace struct {
	t   testing.TB
	dir string
	env map[string]string
	cpu time.Duration // CPU time of Terraform and the provider
}

// plainPlugin disables TLS between Terraform and the provider process, which these tests do not
// cover. Its keys took half of the CPU time: each start of the provider creates two pairs, and a
// plan starts it five times.
const plainPlugin = "TF_DISABLE_PLUGIN_TLS"

// dependencyTimeout is the variable for dependency_timeout. Workspaces wait like those of users, because Terraform
// applies resources that do not refer to each other in any order.
const dependencyTimeout = "CLUSTERD_DEPENDENCY_TIMEOUT"

// buildProvider builds the provider and returns its directory.
func buildProvider(t testing.TB) (dir string) {
	t.Helper()

	dir = t.TempDir()
	if err := testbuild.Programs(dir, "provider/terraform-provider-clusterd"); err != nil {
		t.Fatal(err)
	}

	return dir
}

// newWorkspace creates a workspace in which Terraform finds the provider without init.
func newWorkspace(t testing.TB, provider string, env map[string]string) *workspace {
	t.Helper()

	w := &workspace{t: t, dir: t.TempDir(), env: maps.Clone(env)}
	w.env[plainPlugin] = "1"
	w.env[dependencyTimeout] = "2m"
	w.env["TF_CLI_CONFIG_FILE"] = filepath.Join(w.dir, "dev.tfrc")
	w.write("dev.tfrc",
		fmt.Sprintf("provider_installation {\n  dev_overrides { \"clusterd/clusterd\" = %q }\n}\n", provider))
	w.write("versions.tf",
		"terraform {\n  required_providers {\n    clusterd = { source = \"clusterd/clusterd\" }\n  }\n}\n")

	return w
}

func (w *workspace) write(name, content string) {
	w.t.Helper()

	if err := os.WriteFile(filepath.Join(w.dir, name), []byte(content), 0o600); err != nil {
		w.t.Fatal(err)
	}
}

// terraform runs a command and returns its output and exit code.
func (w *workspace) terraform(args ...string) (output string, code int) {
	w.t.Helper()

	cmd := exec.CommandContext(w.t.Context(), getProgram(), args...)
	cmd.Dir = w.dir
	cmd.Env = append(os.Environ(), "TF_INPUT=0", "TF_CLI_ARGS=-no-color")
	for k, v := range w.env {
		cmd.Env = append(cmd.Env, k+"="+v)
	}

	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		w.t.Fatalf("terraform %s: %v", args, err)
	}

	w.cpu += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()

	return string(out), cmd.ProcessState.ExitCode()
}

// run runs a command and checks its exit code.
func (w *workspace) run(code int, args ...string) string {
	w.t.Helper()

	out, got := w.terraform(args...)
	if got != code {
		w.t.Fatalf("terraform %s exits with %d, want %d:\n%s", strings.Join(args, " "), got, code, out)
	}

	return out
}

// flattenOutput returns Terraform's output in one line, without the frames around its diagnostics.
func flattenOutput(out string) string {
	unframed := strings.NewReplacer("│", "", "╷", "", "╵", "").Replace(out)

	return strings.Join(strings.Fields(unframed), " ")
}

// testBinary runs the shipped binary from import to destroy. The configuration that Terraform
// generates for existing objects plans no changes.
func testBinary(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)

	app := &api.App{
		Meta: api.Meta{Namespace: ns, Name: "web", Labels: map[string]string{"team": "shop"}},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{
				Container: api.Container{
					Image:  "nginx:1",
					Ports:  map[string]api.Port{"http": "80"},
					Health: &api.Health{HTTP: "/", Threshold: new(2)},
					Program: api.Program{
						Env:  map[string]string{"A": "1"},
						Args: []string{"-x"},
					},
				},
				Sidecars: map[string]api.Container{
					"log": {
						Image:   "vector:1",
						Program: api.Program{Args: []string{"-q"}, Env: map[string]string{"A": "1"}},
					},
				},
				Placement: &api.Placement{Require: map[string]string{}},
			},
			Replicas: new(2),
			Update:   &api.Update{HealthyFor: "0s"},
		},
	}
	if _, err := client.Of(c.Client(), api.Apps).Create(t.Context(), app); err != nil {
		t.Fatal(err)
	}

	svc := &api.Service{
		Meta: api.Meta{Namespace: ns, Name: "web"},
		Spec: api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 80, Target: "http"}}},
	}
	if _, err := client.Of(c.Client(), api.Services).Create(t.Context(), svc); err != nil {
		t.Fatal(err)
	}

	c.awaitRollouts(t, ns) // the plan would change an app whose rollout is in progress

	w := newWorkspace(t, c.provider(), c.Env())
	delete(w.env, plainPlugin)
	w.write("import.tf", fmt.Sprintf(`
import {
  to = clusterd_app.web
  id = "%[1]s/web"
}
import {
  to = clusterd_service.web
  id = "%[1]s/web"
}
import {
  to = clusterd_namespace.here
  id = %[1]q
}`, ns))

	out := w.run(0, "plan", "-generate-config-out=generated.tf")
	if !isOnlyImport(out, 3) {
		t.Errorf("the generated configuration plans changes:\n%s\n%s",
			out, readFile(t, filepath.Join(w.dir, "generated.tf")))
	}

	w.run(0, "apply", "-auto-approve")
	w.run(0, "plan", "-detailed-exitcode")

	generated := readFile(t, filepath.Join(w.dir, "generated.tf"))
	w.write("generated.tf", strings.Replace(generated, "nginx:1", "exit-3:1", 1))

	out = w.run(1, "apply", "-auto-approve")
	for _, want := range []string{
		"rolled back to nginx:1",
		"  about to exit with 3\n",
		"  clusterd why app/web -n " + ns + "\n",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("the output of a failed apply does not contain %q:\n%s", want, out)
		}
	}

	out = w.run(2, "plan", "-detailed-exitcode")
	if !strings.Contains(out, `"nginx:1" -> "exit-3:1"`) || strings.Count(out, `" -> "`) != 2 {
		t.Errorf("the plan after a failed apply must change only the image and its digest:\n%s", out)
	}

	w.run(0, "destroy", "-auto-approve")
	c.checkAppDeleted(t, ns, "web")
}
