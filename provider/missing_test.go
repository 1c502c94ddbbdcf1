//go:build !race

package provider_test

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"
	"github.com/hashicorp/terraform-plugin-testing/terraform"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// renamedConfig renames a config and changes a secret of the same app in one apply. Terraform
// first deletes the config, then changes the secret, which starts a rollout, and last updates the
// app with the new name. The timeout of the secret fails the test if the rollout waits for
// the deleted config.
func renamedConfig(t *testing.T, c *cluster, ns string) scenario {
	config := func(name, key string) string {
		return fmt.Sprintf(`
resource "clusterd_config" "renamed" {
  name = %q
  data = { level = "info" }
}
resource "clusterd_secret" "beside" {
  name     = "beside"
  data_wo  = { k = %q }
  timeouts = { update = "2m" }
}
resource "clusterd_app" "both" {
  name    = "both"
  image   = "nginx:1.0"
  configs = { LEVEL = "${clusterd_config.renamed.name}/level" }
  secrets = { K = "${clusterd_secret.beside.name}/k" }
  update  = { healthy_for = "0s" }
}`, name, key)
	}
	complete := func(of string) resource.TestCheckFunc {
		return func(*terraform.State) error {
			st := c.getApp(t, ns, "both").Status
			if st.Rollout.Phase != api.RolloutComplete || st.Rollout.Contents[of] == "" || st.Missing != nil {
				return fmt.Errorf("the app has the rollout %+v, and misses %+v", st.Rollout, st.Missing)
			}

			return nil
		}
	}

	const renamed = "clusterd_config.renamed"

	return scenario{steps: []resource.TestStep{
		{
			Config:           config("one", "k1"),
			ConfigPlanChecks: expectPlan(renamed, plancheck.ResourceActionCreate),
			Check:            complete("config/one"),
		},
		{
			Config:           config("two", "k2"),
			ConfigPlanChecks: expectPlan(renamed, plancheck.ResourceActionDestroyBeforeCreate),
			Check:            complete("config/two"),
		},
	}}
}

// removedConfigKey removes a key of a config and its use in an app in one apply. Terraform changes
// the config first.
func removedConfigKey(t *testing.T, c *cluster, ns string) scenario {
	config := func(data, uses string) string {
		return fmt.Sprintf(`
resource "clusterd_config" "shrinks" {
  name = "shrinks"
  data = { %s }
}
resource "clusterd_app" "shrinks" {
  name    = "shrinks"
  image   = "nginx:1.0"
  configs = { %s }
  update  = { healthy_for = "0s" }
  depends_on = [clusterd_config.shrinks]
}`, data, uses)
	}
	const shrinks = "clusterd_config.shrinks"

	return scenario{steps: []resource.TestStep{
		{
			Config:           config(`a = "1", b = "2"`, `A = "shrinks/a", B = "shrinks/b"`),
			ConfigPlanChecks: expectPlan(shrinks, plancheck.ResourceActionCreate),
		},
		{
			Config:           config(`a = "1"`, `A = "shrinks/a"`),
			ConfigPlanChecks: expectPlan(shrinks, plancheck.ResourceActionUpdate),
			Check: func(*terraform.State) error {
				st := c.getApp(t, ns, "shrinks").Status
				if st.Rollout.Phase != api.RolloutComplete || st.Missing != nil {
					return fmt.Errorf("the app has the rollout %+v, and misses %+v", st.Rollout, st.Missing)
				}

				return nil
			},
		},
	}}
}

// testProtectedNamespace tests plans that would delete protected objects.
func testProtectedNamespace(t *testing.T, c *cluster) {
	runScenarios(t, c, namespaceWithProtectedVolume)
}

// namespaceWithProtectedVolume checks that a plan to destroy or rename a namespace fails with the name
// of a protected volume in it. The volume can belong to another client, or to a stateful app that
// the plan also destroys.
func namespaceWithProtectedVolume(t *testing.T, c *cluster, _ string) scenario {
	config := func(name, app string) string {
		return fmt.Sprintf(`
resource "clusterd_namespace" "holds" {
  name          = %q
  force_destroy = true
}
resource "clusterd_config" "held" {
  namespace = clusterd_namespace.holds.name
  name      = "held"
  data      = { level = "info" }
}`, name) + app
	}
	const stateful = `
resource "clusterd_app" "held" {
  namespace = clusterd_namespace.holds.name
  name      = "held"
  image     = "nginx:1.0"
  replicas  = 1
  stateful  = {}
  mounts    = { "/data" = { volume = "data", size = "16Mi" } }
  update    = { healthy_for = "0s" }
}`
	volumes := client.Of(c.Client(), api.Volumes)
	protect := func(name string, is bool) error {
		_, err := volumes.Put(t.Context(), &api.Volume{
			Meta: api.Meta{Name: name, Namespace: "holds"},
			Spec: api.VolumeSpec{Size: "16Mi", DeletionProtection: &is},
		})

		return err
	}

	unprotect := func(name string) func() {
		return func() {
			if err := protect(name, false); err != nil {
				t.Error(err)
			}
		}
	}
	refused := func(volume string) *regexp.Regexp {
		return regexp.MustCompile(
			`(?s)Cannot delete namespace holds.*volume\s+` + volume + `\s+is\s+protected\s+from\s+deletion`,
		)
	}

	return scenario{steps: []resource.TestStep{
		{Config: config("holds", stateful), Check: func(*terraform.State) error { return protect("db", true) }},
		{PlanOnly: true, ExpectError: refused("data-0")},
		{PreConfig: unprotect("data-0"), PlanOnly: true, ExpectError: refused("db")},
		{Config: config("other", stateful), PlanOnly: true, ExpectError: refused("db")},
		{PreConfig: unprotect("db"), Config: config("holds", "")},
	}}
}

// testNamespaceDeletionWarning checks that a plan to delete a namespace warns of the objects in it, and
// that only force_destroy deletes those of others.
func testNamespaceDeletionWarning(t *testing.T, c *cluster) {
	w := newWorkspace(t, c.provider(), c.Env())
	w.env[dependencyTimeout] = "0s"
	config := func(name string, force bool) string {
		return fmt.Sprintf(`
resource "clusterd_namespace" "shared" {
  name          = %q
  force_destroy = %t
}
resource "clusterd_config" "ours" {
  namespace = clusterd_namespace.shared.name
  name      = "ours"
  data      = { level = "info" }
}`, name, force)
	}
	w.write("main.tf", config("shared", false))
	w.run(0, "apply", "-auto-approve")
	w.runWithoutWarnings("plan", "-destroy")

	other := newWorkspace(t, c.provider(), c.Env())
	other.write("main.tf", `
resource "clusterd_config" "other" {
  namespace = "shared"
  name      = "other-state"
  data      = { a = "1" }
}`)
	other.run(0, "apply", "-auto-approve")

	_, err := client.Of(c.Client(), api.Configs).Create(t.Context(), &api.Config{
		Meta: api.Meta{Namespace: "shared", Name: "theirs"},
		Spec: api.ConfigSpec{Data: map[string]string{"a": "1"}},
	})
	if err != nil {
		t.Fatal(err)
	}

	checkWarning := func(want string, args ...string) {
		t.Helper()

		out := flattenOutput(w.run(0, args...))
		if !strings.Contains(out, want) {
			t.Errorf("terraform %v has no warning %q:\n%s", args, want, out)
		}
	}

	w.write("main.tf", config("renamed", false))
	checkWarning("It contains config/other-state, config/theirs, created by", "plan")
	other.run(0, "destroy", "-auto-approve")

	w.write("main.tf", config("shared", false))

	if out := flattenOutput(w.run(1, "destroy", "-auto-approve")); !strings.Contains(out, "contains config theirs:") {
		t.Errorf("destroy does not fail for the config of another user:\n%s", out)
	}

	w.write("main.tf", config("shared", true))
	w.run(0, "apply", "-auto-approve")
	checkWarning("Deleting namespace shared also deletes 2 configs", "plan", "-destroy")
	w.run(0, "destroy", "-auto-approve")
}

// testReplaceUnprotected checks that a protected app can be replaced once its protection is lifted, and
// is not only deleted.
func testReplaceUnprotected(t *testing.T, c *cluster) {
	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", `
resource "clusterd_app" "kept" {
  name                = "replace-unprotected"
  image               = "nginx:1.0"
  replicas            = 0
  deletion_protection = true
}`)
	replace := []string{"apply", "-auto-approve", "-replace=clusterd_app.kept"}
	w.run(0, "apply", "-auto-approve")

	out := flattenOutput(w.run(1, replace...))
	if !strings.Contains(out, "run clusterd unprotect app/replace-unprotected -n default and plan again") {
		t.Errorf("the error does not say how to replace the app:\n%s", out)
	}

	path := client.Path(api.Apps.Info(), api.DefaultNamespace, "replace-unprotected")
	if err := c.Client().Call(t.Context(), http.MethodDelete, path+"/protection", nil, nil, nil); err != nil {
		t.Fatal(err)
	}

	w.run(0, replace...)
	w.run(0, "plan", "-detailed-exitcode")

	if err := c.Client().Call(t.Context(), http.MethodDelete, path+"/protection", nil, nil, nil); err != nil {
		t.Fatal(err)
	}

	w.run(0, "destroy", "-auto-approve")
}

// testDefaultNamespace checks that a resource can manage the namespace that every cluster has:
// without adopt, and destroying it resets the namespace and keeps the objects in it.
func testDefaultNamespace(t *testing.T, c *cluster) {
	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", `
resource "clusterd_namespace" "default" {
  name   = "default"
  allow  = { capabilities = ["NET_ADMIN"] }
}`)
	namespaces := client.Of(c.Client(), api.Namespaces)
	configs := client.Of(c.Client(), api.Configs)

	kept := &api.Config{
		Meta: api.Meta{Namespace: api.DefaultNamespace, Name: "kept"},
		Spec: api.ConfigSpec{Data: map[string]string{"a": "1"}},
	}
	if _, err := configs.Create(t.Context(), kept); err != nil {
		t.Fatal(err)
	}

	for range 2 { // it can be managed again after it was destroyed
		w.run(0, "apply", "-auto-approve")
		w.run(0, "plan", "-detailed-exitcode")

		if n, err := namespaces.Get(t.Context(), "", api.DefaultNamespace); err != nil || n.Spec.Allow == nil {
			t.Fatalf("after apply: got %+v, %v, want a namespace with allow", n, err)
		}

		out := w.run(0, "destroy", "-auto-approve")
		if strings.Contains(out, "also deletes") || strings.Contains(out, "was not deleted") {
			t.Errorf("destroy warns:\n%s", out)
		}

		n, err := namespaces.Get(t.Context(), "", api.DefaultNamespace)
		if err != nil || n.Spec.Allow != nil || n.Meta.Claim != "" || n.Meta.IsDeleting() {
			t.Fatalf("after destroy: got %+v, %v, want a namespace without allow and claim", n, err)
		}
	}

	if err := configs.Delete(t.Context(), api.DefaultNamespace, "kept", ""); err != nil {
		t.Errorf("delete the config, which destroy must have kept: %v", err)
	}
}
