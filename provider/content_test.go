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
)

// configLifecycle checks that apply waits for the rollout of a changed config. If the rollout fails,
// cluster and state keep the previous version.
func configLifecycle(t *testing.T, c *cluster, ns string) scenario {
	const web = "clusterd_config.web"
	configs := client.Of(c.Client(), api.Configs)
	config := func(level string) string {
		return fmt.Sprintf(`
resource "clusterd_config" "web" {
  name = "web"
  data = { level = %q }
}
resource "clusterd_app" "configured" {
  name    = "configured"
  image   = "toolbox"
  args    = ["exit-if=LEVEL=bad", "listen", "on-term=0", "forever"]
  configs = { LEVEL = "${clusterd_config.web.name}/level" }
  update  = { healthy_for = "0s" }
}`, level)
	}
	rolledOut := func(level string) resource.TestCheckFunc {
		return func(*terraform.State) error {
			ro := c.getApp(t, ns, "configured").Status.Rollout
			want := (api.ConfigSpec{Data: map[string]string{"level": level}}).Hash("config/web")
			if ro.Phase != api.RolloutComplete || ro.Contents["config/web"] != want {
				return fmt.Errorf("the app has the rollout %+v, want version %s to be complete", ro, want)
			}

			return nil
		}
	}

	return scenario{[]resource.TestStep{
		{
			Config:           config("info"),
			ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionCreate),
			Check:            rolledOut("info"),
		},
		{
			Config: config("debug"),
			ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionUpdate,
				plancheck.ExpectResourceAction("clusterd_app.configured", plancheck.ResourceActionNoop)),
			Check: rolledOut("debug"),
		},
		{
			Config: config("bad"),
			ExpectError: regexp.MustCompile(
				`(?s)Config ` + ns + `/web: the change broke app\s+` + ns +
					`/configured\s+and\s+(was|is\s+being)\s+rolled\s+back.*will not run with LEVEL=bad`,
			),
		},
		{
			PreConfig:        func() { c.awaitRollback(t, ns, "configured") },
			Config:           config("debug"),
			ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionNoop),
			Check:            rolledOut("debug"),
		},
		{
			PreConfig: func() { // drift
				o, err := configs.Get(t.Context(), ns, "web")
				if err != nil {
					t.Fatal(err)
				}

				o.Spec.Data = map[string]string{"level": "trace"}
				if _, err := configs.Put(t.Context(), o); err != nil {
					t.Fatal(err)
				}
			},
			Config:           config("debug"),
			ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionUpdate),
			Check:            rolledOut("debug"),
		},
		{
			PreConfig: func() { // disappears
				if err := configs.Delete(t.Context(), ns, "web", ""); err != nil {
					t.Fatal(err)
				}
			},
			Config:           config("debug"),
			ConfigPlanChecks: expectPlan(web, plancheck.ResourceActionCreate),
			Check:            rolledOut("debug"),
		},
	}, func() {
		if _, err := configs.Get(t.Context(), ns, "web"); !api.Is(err, api.NotFound) {
			t.Errorf("the config still exists after destroy (%v)", err)
		}
	}}
}

// secretLifecycle checks that values are written, but not stored in the state. Each plan detects
// changed and additional values, and changes by other clients, without a version number.
func secretLifecycle(t *testing.T, c *cluster, ns string) scenario {
	const db = "clusterd_secret.db"
	secrets := client.Of(c.Client(), api.Secrets)
	config := func(url, generate string) string {
		return fmt.Sprintf(`
resource "clusterd_secret" "db" {
  name     = "db"
  data_wo  = { url = %q }
  generate = { password = { %s } }
}
resource "clusterd_app" "trusted" {
  name    = "trusted"
  image   = "toolbox"
  args    = ["exit-if=URL=hunter2-broken", "listen", "on-term=0", "forever"]
  secrets = { URL = "${clusterd_secret.db.name}/url", PASSWORD = "${clusterd_secret.db.name}/password" }
  update  = { healthy_for = "0s" }
}`, url, generate)
	}
	var hashes []string
	hash := func(same bool) resource.TestCheckFunc {
		return resource.ComposeTestCheckFunc(
			resource.TestCheckNoResourceAttr(db, "data_wo.%"),
			resource.TestCheckResourceAttrWith(db, "hash", func(v string) error {
				o, err := secrets.Get(t.Context(), ns, "db")
				if err != nil || o.Spec.Hash != v || o.Spec.Data != nil {
					return fmt.Errorf("the state has hash %s, and the cluster has %+v: %v", v, o, err)
				}

				if n := len(hashes); n > 0 && (hashes[n-1] == v) != same {
					return fmt.Errorf("the hash is %s after %v; expected no change: %v", v, hashes, same)
				}

				hashes = append(hashes, v)
				ro := c.getApp(t, ns, "trusted").Status.Rollout
				if ro.Phase != api.RolloutComplete || ro.Contents["secret/db"] != v {
					return fmt.Errorf("the app has the rollout %+v, want version %s to be complete", ro, v)
				}

				return nil
			}))
	}

	return scenario{[]resource.TestStep{
		{
			Config:           config("hunter2-one", ""),
			ConfigPlanChecks: expectPlan(db, plancheck.ResourceActionCreate),
			Check:            hash(false),
		},
		{
			Config:           config("hunter2-one", "length = 32"),
			ConfigPlanChecks: expectPlan(db, plancheck.ResourceActionUpdate),
			Check:            hash(true),
		},
		{
			Config:           config("hunter2-two", "length = 32"),
			ConfigPlanChecks: expectPlan(db, plancheck.ResourceActionUpdate),
			Check:            hash(false),
		},
		{
			Config:      config("hunter2-two", "length = 40"),
			PlanOnly:    true,
			ExpectError: regexp.MustCompile(`(?s)"password" = \{ length = 32, charset = "alnum" \}.*version = 1`),
		},
		{
			Config:           config("hunter2-two", "length = 40, version = 1"),
			ConfigPlanChecks: expectPlan(db, plancheck.ResourceActionUpdate),
			Check:            hash(false),
		},
		{
			Config: config("hunter2-broken", "length = 40, version = 1"),
			ExpectError: regexp.MustCompile(
				`(?s)Secret ` + ns + `/db: the change broke app\s+` + ns +
					`/trusted\s+and\s+(was|is\s+being)\s+rolled\s+back.*will not run with URL=\(secret\)`,
			),
		},
		{
			PreConfig:        func() { c.awaitRollback(t, ns, "trusted") },
			Config:           config("hunter2-two", "length = 40, version = 1"),
			ConfigPlanChecks: expectPlan(db, plancheck.ResourceActionUpdate), // the secret stays as it was written
			Check:            hash(true),
		},
		{
			PreConfig: func() { // drift
				o, err := secrets.Get(t.Context(), ns, "db")
				if err != nil {
					t.Fatal(err)
				}

				o.Spec = api.SecretSpec{Data: map[string]string{"url": "hunter2-theirs"}, Generate: o.Spec.Generate}
				if _, err := secrets.Put(t.Context(), o); err != nil {
					t.Fatal(err)
				}
			},
			Config:           config("hunter2-two", "length = 40, version = 1"),
			ConfigPlanChecks: expectPlan(db, plancheck.ResourceActionUpdate),
			Check:            hash(true),
		},
		{
			PreConfig: func() { // disappears
				if err := secrets.Delete(t.Context(), ns, "db", ""); err != nil {
					t.Fatal(err)
				}
			},
			Config:           config("hunter2-two", "length = 40, version = 1"),
			ConfigPlanChecks: expectPlan(db, plancheck.ResourceActionCreate),
			Check:            hash(true), // with the same generated password
		},
	}, func() {
		if _, err := secrets.Get(t.Context(), ns, "db"); !api.Is(err, api.NotFound) {
			t.Errorf("the secret still exists after destroy (%v)", err)
		}
	}}
}

// secretVersion checks that with data_wo_version only a change of that number updates the values.
func secretVersion(*testing.T, *cluster, string) scenario {
	const db = "clusterd_secret.db"
	config := func(version int, url string) string {
		return fmt.Sprintf(`
resource "clusterd_secret" "db" {
  name            = "db"
  data_wo         = { url = %q }
  binary_data_wo  = { "key.jks" = base64encode(%q) }
  data_wo_version = %d
}`, url, url, version)
	}

	return scenario{steps: []resource.TestStep{
		{Config: config(1, "hunter2-one"), ConfigPlanChecks: expectPlan(db, plancheck.ResourceActionCreate)},
		{Config: config(1, "hunter2-two"), ConfigPlanChecks: expectPlan(db, plancheck.ResourceActionNoop)},
		{Config: config(2, "hunter2-two"), ConfigPlanChecks: expectPlan(db, plancheck.ResourceActionUpdate)},
	}}
}
