//go:build !race

package provider_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/idptest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// jobCommand matches a command in the file of a CI service.
var jobCommand = regexp.MustCompile(`(?m)^ +- (?:run: )?((?:terraform|clusterd) .*\n)`)

// testPipelinesGuide executes the guide pipelines.md. Its files for CI may only have commands that were executed.
func testPipelinesGuide(t *testing.T, shared *cluster) {
	c := testcluster.Start(t, testcluster.Config{Nodes: 1})

	var executed, jobs string

	var steps []guidetest.Block

	for _, b := range guidetest.Blocks(t, testkit.Path("docs/guides/pipelines.md")) {
		if b.Language == "yaml" {
			jobs += b.Text
			continue
		}

		steps = append(steps, b)
		executed += b.Text
	}

	commands := jobCommand.FindAllStringSubmatch(jobs, -1)
	if len(commands) == 0 {
		t.Error("the guide has no commands in files for CI")
	}

	for _, command := range commands {
		if !slices.Contains(slices.Collect(strings.Lines(executed)), command[1]) {
			t.Errorf("a job runs %q, which no step of the guide does", command[1])
		}
	}

	env := []string{"PATH=" + writeGuidePrograms(t) + ":" + os.Getenv("PATH"), "TF_CLI_ARGS=-no-color"}
	for name, value := range newWorkspace(t, shared.provider(), c.Env()).env {
		env = append(env, name+"="+value)
	}

	guidetest.NewSession(t, env...).Follow(t, steps)

	if _, err := client.Of(c.Client(), api.Namespaces).Get(t.Context(), "", "shop-pr-7"); !api.Is(err, api.NotFound) {
		t.Errorf("after the guide, reading the preview returns %v, want that it does not exist", err)
	}
}

// writeGuidePrograms returns a directory with clusterd and terraform. That skips init, which would download the
// provider.
func writeGuidePrograms(t *testing.T) (dir string) {
	t.Helper()

	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	terraform, err := exec.LookPath(getProgram())
	if err != nil {
		t.Fatal(err)
	}

	dir = t.TempDir()

	writeScript(t, filepath.Join(dir, "clusterd"), fmt.Sprintf(`%s="$*" exec '%s'`, clusterdArgs, self))
	writeScript(t, filepath.Join(dir, "terraform"), fmt.Sprintf(`[ "$1" = init ] || exec '%s' "$@"`, terraform))

	return dir
}

// writeScript writes an executable shell script.
func writeScript(t *testing.T, path, script string) {
	t.Helper()

	// A child of this process could inherit a file that is open for writing here, and then nobody can run it.
	install := exec.CommandContext(t.Context(), "sh", "-c", `cat >"$0" && chmod +x "$0"`, path)
	install.Stdin = strings.NewReader("#!/bin/sh\n" + script + "\n")

	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("write %s: %v\n%s", path, err, out)
	}
}

// testPlannerSecret checks that a planner's plan is the same whatever the values of a secret are, and that its apply
// writes them if they differ.
func testPlannerSecret(t *testing.T, c *cluster) {
	const config = `
variable "pin" { default = "1234" }
resource "clusterd_namespace" "trial" {
  name          = "planned-trial"
  expires_after = "100h"
}
resource "clusterd_secret" "pin" {
  namespace = clusterd_namespace.trial.name
  name      = "pin"
  data_wo   = { pin = var.pin }
}
resource "clusterd_job" "user" {
  namespace = clusterd_namespace.trial.name
  name      = "user"
  image     = "nginx:1"
  schedule  = "@yearly"
  secrets   = { PIN = clusterd_secret.pin.refs["pin"] }
}
output "pin" { value = clusterd_job.user.secrets["PIN"] }
`

	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", config)
	w.run(0, "apply", "-auto-approve")

	deployer := w.env["CLUSTERD_TOKEN"]
	planner := strings.TrimSpace(c.runCommand(t, "token create --role planned-*/planner"))
	first := w.run(0, "output", "-raw", "pin")

	for _, pin := range []string{"1234", "0000"} {
		w.env["CLUSTERD_TOKEN"] = planner

		out := w.run(0, "plan", "-out=saved", "-var=pin="+pin)
		if !strings.Contains(out, "were not compared") || !strings.Contains(out, "2 to change") {
			t.Errorf("the plan with the value %s does not assume a change, or does not say so:\n%s", pin, out)
		}

		w.env["CLUSTERD_TOKEN"] = deployer
		w.run(0, "apply", "saved")
		w.run(0, "plan", "-detailed-exitcode", "-var=pin="+pin)

		if got := w.run(0, "output", "-raw", "pin"); (got == first) != (pin == "1234") {
			t.Errorf("with the value %s, the job has %s, and had %s with 1234", pin, got, first)
		}
	}
}

// testApplyOutlastsLogin checks that an apply still follows a rollout and writes after three times the ttl of its
// login. If the machine stalls, the token expires before its renewal, and the provider logs in again.
func testApplyOutlastsLogin(t *testing.T, shared *cluster) {
	const (
		ttl    = 3 * time.Second
		config = `
resource "clusterd_app" "slow" {
  name   = "slow"
  image  = "nginx:1"
  update = { healthy_for = "%s" }
}
resource "clusterd_config" "after" {
  name = "after"
  data = { app = clusterd_app.slow.name }
}
`
	)

	c := testcluster.Start(t, testcluster.Config{Nodes: 1})
	idp := idptest.Start(t)

	login := &api.Login{Meta: api.Meta{Name: "ci"}}
	login.Spec = api.LoginSpec{
		Issuer:   idp.Issuer,
		Audience: "clusterd",
		TTL:      api.Duration(ttl.String()),
		Rules: map[string]api.LoginRule{
			"job": {Claims: map[string]string{"sub": "job"}, Roles: []string{"default/deployer"}},
		},
	}

	if _, err := client.Of(c.Client(), api.Logins).Put(t.Context(), login); err != nil {
		t.Fatal(err)
	}

	w := newWorkspace(t, shared.provider(), c.Env())
	w.env["CLUSTERD_TOKEN"] = ""
	w.env["CLUSTERD_LOGIN"] = "ci"
	w.env["CLUSTERD_LOGIN_TOKEN"] = idp.Sign(nil)
	w.write("main.tf", fmt.Sprintf(config, 3*ttl))
	w.run(0, "apply", "-auto-approve")

	app, err := client.Of(c.Client(), api.Apps).Get(t.Context(), api.DefaultNamespace, "slow")
	if err != nil {
		t.Fatal(err)
	}

	after, err := client.Of(c.Client(), api.Configs).Get(t.Context(), api.DefaultNamespace, "after")
	if err != nil {
		t.Fatal(err)
	}

	took := after.Meta.CreatedAt.Sub(app.Meta.CreatedAt)
	if took < 3*ttl || !strings.HasPrefix(after.Meta.WrittenBy, "user:ci:job ") {
		t.Errorf("%s has written after %s, want the job after at least %s", after.Meta.WrittenBy, took, 3*ttl)
	}
}
