//go:build !race

package provider_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// testQuery runs the examples of all list resources. testExistingObjects checks the configuration that
// terraform query generates.
func testQuery(t *testing.T, c *cluster) {
	skipBeforeTerraform114(t, "list resources")

	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", "provider \"clusterd\" {}\n")

	_, examples := listExamples(t)
	for _, file := range examples {
		w.write(filepath.Base(filepath.Dir(file))+".tfquery.hcl", readFile(t, file))
	}

	if out := w.run(0, "query"); !strings.Contains(out, "name=w1") {
		t.Errorf("terraform query does not list node w1:\n%s", out)
	}
}

// checkQueryGenerates checks that the configuration that terraform query generates for all objects of a cluster
// plans no changes, and contains no secret values.
func checkQueryGenerates(t *testing.T, c *cluster, atLeast int) {
	skipBeforeTerraform114(t, "list resources")

	var query strings.Builder

	for _, k := range api.Kinds {
		kind := k.Info()
		if kind.Derived {
			continue
		}

		config := ""
		if kind.Scope == api.Namespaced {
			config = "config { all_namespaces = true }"
		}

		fmt.Fprintf(&query, "list %q \"all\" {\n  provider = clusterd\n  limit = 1000\n  %s\n}\n",
			api.ResourceType(kind.Name), config)
	}

	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", "provider \"clusterd\" {}\n")
	w.write("all.tfquery.hcl", query.String())
	w.run(0, "query", "-generate-config-out=generated.tf")

	generated := readFile(t, filepath.Join(w.dir, "generated.tf"))
	if strings.Contains(generated, "gen-value-") {
		t.Error("the generated configuration contains a secret value")
	}

	count := strings.Count(generated, "\nimport {")

	if out, _ := w.terraform("plan"); count < atLeast || !isOnlyImport(out, count) {
		t.Errorf("the plan does not import at least %d objects without changes:\n%s", atLeast, out)
	}
}

// testInvokeActions applies the examples of all actions, and invokes each action.
func testInvokeActions(t *testing.T, c *cluster) {
	skipBeforeTerraform114(t, "actions")

	w := newWorkspace(t, c.provider(), c.Env())
	ns := c.createNamespace(t)
	w.env["CLUSTERD_NAMESPACE"] = ns

	examples, _ := listExamples(t)
	for _, file := range examples {
		w.write(filepath.Base(filepath.Dir(file))+".tf", readFile(t, file))
	}

	w.run(0, "apply", "-auto-approve")

	for action, progress := range map[string]string{
		"clusterd_restart.worker": "1 of 1 pods ready",
		"clusterd_run_job.report": "1 of 1 pods succeeded",
		"clusterd_promote.web":    "no canary is waiting",
	} {
		if out := w.run(0, "apply", "-auto-approve", "-invoke=action."+action); !strings.Contains(out, progress) {
			t.Errorf("the output of %s does not contain %q:\n%s", action, progress, out)
		}
	}

	// The trigger promotes the canary of an update.
	promote := readFile(t, filepath.Join(w.dir, "clusterd_promote.tf"))
	w.write("clusterd_promote.tf", mustReplace(t, promote, "nginx:1.27", "nginx:1.28"))
	w.run(0, "apply", "-auto-approve")

	if r := c.getApp(t, ns, "web").Status.Rollout; r.Phase != api.RolloutComplete || r.Image != "nginx:1.28" {
		t.Errorf("got the rollout %+v, want a complete one of nginx:1.28", r)
	}

	w.run(0, "plan", "-detailed-exitcode")
	w.run(0, "destroy", "-auto-approve")
}
