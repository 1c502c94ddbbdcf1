//go:build !race

package provider_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"
	"github.com/hashicorp/terraform-plugin-testing/terraform"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// everyResource declares one resource of each type.
var everyResource = map[string]string{
	"app":       `image = "nginx:1"` + "\n  " + `update = { healthy_for = "0s" }`,
	"job":       `image = "exit-0:1"`,
	"service":   `app = "thing"` + "\n  " + `ports = { http = { port = 80 } }`,
	"config":    `data = { mode = "fast" }`,
	"secret":    `data_wo = { url = "one" }` + "\n  " + `binary_data_wo = { key = "AAEC" }`,
	"volume":    `size = "64Mi"` + "\n  " + `deletion_protection = false`,
	"namespace": `description = "A team."`,
	"node":      `labels = { disk = "ssd" }`,
	"role":      `rules = { read = { kinds = ["nodes"], verbs = ["read"] } }`,
	"token":     `roles = ["admin"]` + "\n  " + `secret_wo = "0123456789abcdefghijklmnopqrstuvwxyzABCD"`,
}

// getObjectName returns the name of the objects in everyResource. Nodes have the name of their machine.
func getObjectName(kind string) string {
	if kind == "node" {
		return "w2"
	}

	return "thing"
}

// declareResources writes a configuration with everyResource and the given resource name. The names of
// the objects are unknown until terraform_data.name exists.
func (w *workspace) declareResources(label, extra string) (addresses []string) {
	var b strings.Builder
	b.WriteString("resource \"terraform_data\" \"name\" {\n  input = { thing = \"thing\", w2 = \"w2\" }\n}\n")

	for _, kind := range slices.Sorted(maps.Keys(everyResource)) {
		fmt.Fprintf(
			&b,
			"resource \"clusterd_%s\" %q {\n  for_each = toset([%q])\n  name     = terraform_data.name.output[each.key]\n  %s\n  %s\n}\n",
			kind,
			label,
			getObjectName(kind),
			everyResource[kind],
			extra,
		)
		addresses = append(addresses, fmt.Sprintf("clusterd_%s.%s[%q]", kind, label, getObjectName(kind)))
	}

	w.write("main.tf", b.String())

	return addresses
}

// getUIDs returns the UIDs of the objects in everyResource that exist.
func (c *cluster) getUIDs(t *testing.T) map[string]string {
	t.Helper()

	out := map[string]string{}
	for kind := range everyResource {
		k, err := api.Lookup(kind)
		if err != nil {
			t.Fatal(err)
		}

		i := k.Info()
		namespace := ""
		if i.Scope == api.Namespaced {
			namespace = "default"
		}

		var o struct{ Meta api.Meta }
		err = c.Client().Call(t.Context(), http.MethodGet, client.Path(i, namespace, getObjectName(kind)), nil, nil, &o)
		if err == nil && !o.Meta.IsDeleting() {
			out[kind] = o.Meta.UID
		} else if err != nil && !api.Is(err, api.NotFound) {
			t.Fatal(err)
		}
	}

	return out
}

// TestTakeover replaces resources of every type with create_before_destroy. The replacement takes
// the object over, and the deletion of the previous resource does not delete it.
func TestTakeover(t *testing.T) {
	requireTerraform(t)

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 2})}
	w := newWorkspace(t, buildProvider(t), c.Env())
	replace := func(addresses []string) (args []string) {
		for _, a := range addresses {
			args = append(args, "-replace="+a)
		}

		return args
	}

	before := "lifecycle { create_before_destroy = true }"
	all := w.declareResources("a", before)
	w.run(0, "apply", "-auto-approve")

	first := c.getUIDs(t)
	if len(first) != len(everyResource) {
		t.Fatalf("apply created %v, want %d objects", first, len(everyResource))
	}

	checkKept := func(what string) {
		t.Helper()

		if now := c.getUIDs(t); !maps.Equal(now, first) {
			t.Errorf("%s: the objects are %v, want %v", what, now, first)
		}

		w.run(0, "plan", "-detailed-exitcode")
	}

	w.run(0, append([]string{"apply", "-auto-approve"}, replace(all)...)...)
	checkKept("-replace")

	w.run(0, append([]string{"plan", "-out=saved", "-refresh=false"}, replace(all)...)...)
	w.run(0, "apply", "-parallelism=1", "saved")
	checkKept("-replace with a saved plan that was not refreshed")

	for _, address := range all[:2] { // each call starts Terraform
		w.run(0, "taint", address)
	}

	w.run(0, "apply", "-auto-approve")
	checkKept("tainted")

	w.declareResources("b", "")

	if out := flattenOutput(w.run(1, "plan")); !strings.Contains(out, "would have to join again") {
		t.Errorf("the plan does not refuse to delete the node of a renamed resource:\n%s", out)
	}

	w.write("moved.tf", "moved {\n  from = clusterd_node.a\n  to   = clusterd_node.b\n}\n")

	out := w.run(0, "apply", "-auto-approve", "-parallelism=1")
	if now := c.getUIDs(t); len(now) != len(first) {
		t.Errorf("after a rename without a moved block the objects are %v, want %d:\n%s", now, len(first), out)
	}

	w.run(0, "plan", "-detailed-exitcode")
	w.run(0, "destroy", "-auto-approve")

	if left := c.getUIDs(t); len(left) > 0 {
		t.Errorf("after destroy these objects still exist: %v", left)
	}
}

// TestTakeoverAfterInterruption checks that the next apply corrects the state and keeps the object
// if Terraform was killed during a replacement.
func TestTakeoverAfterInterruption(t *testing.T) {
	requireTerraform(t)

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1})}
	folder := buildProvider(t)
	w := newWorkspace(t, folder, c.Env())
	const config = `
resource "clusterd_config" "web" {
  name = "web"
  data = { mode = "fast" }
  %s
  lifecycle { create_before_destroy = true }
}
`
	w.write("main.tf", fmt.Sprintf(config, ""))
	w.run(0, "apply", "-auto-approve")
	exists := func(what string) {
		t.Helper()

		if _, err := client.Of(c.Client(), api.Configs).Get(t.Context(), "default", "web"); err != nil {
			t.Errorf("%s: got %v, want that the config exists", what, err)
		}
	}

	state := filepath.Join(w.dir, "terraform.tfstate")
	before := readFile(t, state)
	w.run(0, "apply", "-auto-approve", "-replace=clusterd_config.web")
	after := readFile(t, state)

	// Killed after the takeover, before the state was saved.
	w.write("terraform.tfstate", before)

	if out := w.run(0, "destroy", "-auto-approve"); !strings.Contains(out, "was not deleted") {
		t.Errorf("destroy kept the object without a warning:\n%s", out)
	}

	w.write("terraform.tfstate", before)

	if out := w.run(0, "apply", "-auto-approve"); !strings.Contains(out, "0 added, 1 changed, 0 destroyed") {
		t.Errorf("apply did not correct the state:\n%s", out)
	}

	w.run(0, "plan", "-detailed-exitcode")
	w.write("terraform.tfstate", before)
	w.run(0, "apply", "-auto-approve", "-replace=clusterd_config.web")
	exists("replaced again")

	// Killed before the previous resource was destroyed.
	w.write("terraform.tfstate", addDeposed(t, readFile(t, state), before))
	w.run(0, "apply", "-auto-approve")
	exists("the previous resource was destroyed later")
	w.write("terraform.tfstate", addDeposed(t, readFile(t, state), after))
	w.run(0, "apply", "-auto-approve", "-refresh=false")
	exists("the previous resource was destroyed later, without a refresh")
	w.run(0, "plan", "-detailed-exitcode")

	// A resource in another state needs adopt. Afterwards only that resource can delete the object.
	other := newWorkspace(t, folder, c.Env())
	other.env[dependencyTimeout] = "0s"
	other.write("main.tf", fmt.Sprintf(config, ""))

	if out := other.run(1, "apply", "-auto-approve"); !strings.Contains(out, "already exists") {
		t.Errorf("another state took the object over without adopt:\n%s", out)
	}

	other.write("main.tf", fmt.Sprintf(config, "adopt = true"))
	other.run(0, "apply", "-auto-approve")

	if out := w.run(0, "plan", "-detailed-exitcode"); !strings.Contains(out, "is managed by another configuration") {
		t.Errorf("the plan of the previous owner does not warn of the adoption:\n%s", out)
	}

	if out := w.run(0, "destroy", "-auto-approve"); !strings.Contains(out, "was not deleted") {
		t.Errorf("destroy kept the object without a warning:\n%s", out)
	}

	exists("the previous owner was destroyed")
	other.run(0, "destroy", "-auto-approve")

	configs := client.Of(c.Client(), api.Configs)
	if _, err := configs.Get(t.Context(), "default", "web"); !api.Is(err, api.NotFound) {
		t.Errorf("the new owner did not delete the object: %v", err)
	}

	// An object without a claim, in a state without one, has an empty plan and can be destroyed.
	_, err := configs.Create(t.Context(), &api.Config{
		Meta: api.Meta{Name: "web", Namespace: "default"},
		Spec: api.ConfigSpec{Data: map[string]string{"mode": "fast"}},
	})
	if err != nil {
		t.Fatal(err)
	}

	w.write("terraform.tfstate", regexp.MustCompile(`"claim": ?"[^"]*"`).ReplaceAllString(before, `"claim": null`))
	w.run(0, "plan", "-detailed-exitcode")
	w.run(0, "destroy", "-auto-approve")

	if _, err := configs.Get(t.Context(), "default", "web"); !api.Is(err, api.NotFound) {
		t.Errorf("an object without a claim was not deleted: %v", err)
	}
}

// addDeposed returns state with the object of a previous state as a deposed object, which Terraform
// will destroy.
func addDeposed(t *testing.T, state, previous string) string {
	t.Helper()

	type instances = struct {
		Instances []map[string]any `json:"instances"`
	}
	var now map[string]any
	var was struct{ Resources []instances }

	if err := json.Unmarshal([]byte(state), &now); err != nil {
		t.Fatal(err)
	}

	if err := json.Unmarshal([]byte(previous), &was); err != nil {
		t.Fatal(err)
	}

	deposed := was.Resources[0].Instances[0]
	deposed["deposed"] = "0a1b2c3d"
	resource := now["resources"].([]any)[0].(map[string]any)
	resource["instances"] = append(resource["instances"].([]any), deposed)

	b, err := json.Marshal(now)
	if err != nil {
		t.Fatal(err)
	}

	return string(b)
}

// testCreateAwaitsDeletion checks that a create waits until an object of the same name is deleted.
func testCreateAwaitsDeletion(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	p, _ := newPlugin(t, c.buildSettings())
	config := attrs{
		"name":      newString("web"),
		"namespace": newString(ns),
		"image":     newString("nginx:1"),
		"update":    newStringObject("healthy_for", "0s"),
	}
	if got := formatDiagnostics(p.create("clusterd_app", config).Diagnostics); got != "" {
		t.Fatalf("create the app: got %q, want no diagnostics", got)
	}

	old := c.getApp(t, ns, "web")
	if err := client.Of(c.Client(), api.Apps).Delete(t.Context(), ns, "web", ""); err != nil {
		t.Fatal(err)
	}

	p, _ = newPlugin(t, c.buildSettings())
	if got := formatDiagnostics(p.create("clusterd_app", config).Diagnostics); got != "" {
		t.Errorf("a create during the deletion of the previous app has the diagnostics %s", got)
	}

	if now := c.getApp(t, ns, "web"); now.Meta.UID == old.Meta.UID || now.Meta.IsDeleting() {
		t.Errorf("the previous app still exists: %+v", now.Meta)
	}
}

// testFailedCreate checks that an app whose creation failed is corrected in place, although a
// dependent resource makes Terraform create the replacement first.
func testFailedCreate(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)

	config := func(image, rest string) resource.TestStep {
		return resource.TestStep{Config: c.buildConfig(ns, `
resource "clusterd_app" "web" {
  name   = "web"
  image  = %q
  update = { healthy_for = "0s" }
  %s
}
resource "terraform_data" "release" {
  triggers_replace = [clusterd_app.web.id]
  lifecycle { create_before_destroy = true }
}`, image, rest)}
	}
	fails := func(rest string) resource.TestStep {
		s := config("exit-3:1", rest)
		s.ExpectError = regexp.MustCompile(`rollout\s+of\s+exit-3:1\s+failed`)

		return s
	}

	corrected := func(rest string) resource.TestStep {
		s := config("nginx:1", rest)
		s.ConfigPlanChecks = expectPlan(web, plancheck.ResourceActionCreateBeforeDestroy)
		s.Check = func(*terraform.State) error {
			if a := c.getApp(t, ns, "web"); a.Status.Ready != 1 || a.Meta.IsDeleting() {
				return fmt.Errorf("the app has the status %+v, want one ready pod", a.Status)
			}

			return nil
		}

		return s
	}
	for _, rest := range []string{"", "adopt = true"} {
		apply(t, fails(rest), corrected(rest))
		c.checkAppDeleted(t, ns, "web")
	}
}
