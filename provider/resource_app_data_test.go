//go:build !race

package provider_test

import (
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// TestRenamedAppKeepsItsData checks that a rename that would start empty fails before the old app is destroyed.
func TestRenamedAppKeepsItsData(t *testing.T) {
	requireTerraform(t)

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1})}

	// later.output is the name of the app, and is known only after an apply that changes it.
	config := func(name, volume, scratchName string) string {
		return c.buildConfig("default", `
resource "terraform_data" "later" { input = %[1]q }
resource "clusterd_app" "db" {
  name     = %[1]q
  image    = "db:1"
  stateful = {}
  update   = { healthy_for = "0s" }
  mounts = {
    "/data" = { volume = %[2]s, size = "16Mi" }
    "/tmp"  = { scratch = "1Mi", name = %[3]s }
  }
}`, name, volume, scratchName)
	}

	const unknown = "terraform_data.later.output"

	refusal := matchWords("volume db-data-0", `volume = "db-data"`)

	apply(t,
		resource.TestStep{Config: config("db", `"db-data"`, "null")},
		resource.TestStep{Config: config("shop", `"shop-data"`, "null"), ExpectError: refusal},
		resource.TestStep{Config: config("shop", `"shop-data"`, unknown), ExpectError: refusal},
		resource.TestStep{Config: config("shop", unknown, "null"), ExpectError: refusal},
		resource.TestStep{
			PreConfig: func() {
				if _, err := client.Of(c.Client(), api.Apps).Get(t.Context(), "default", "db"); err != nil {
					t.Errorf("read the old app: got %v, want that it still exists", err)
				}
			},
			Config: config("shop", `"db-data"`, unknown),
		},

		// The renamed app owns the volume, so it can come back after a destroy. Another app cannot have it.
		resource.TestStep{Config: c.buildConfig("default", "")},
		resource.TestStep{Config: config("cache", `"db-data"`, "null"), ExpectError: matchWords("deleted app shop")},
		resource.TestStep{Config: config("shop", `"db-data"`, "null")},
	)
}

// testUnseenRename changes keys of for_each, and a namespace that is known only after apply.
func testUnseenRename(t *testing.T, c *cluster) {
	namespace := c.createNamespace(t)

	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", `
variable "apps" { default = "db" }
variable "volume" { default = "" }
variable "secret" { default = "pw" }
variable "namespace" { default = "`+namespace+`" }
resource "terraform_data" "later" { input = var.namespace }
resource "clusterd_secret" "pw" {
  for_each  = toset([var.secret])
  namespace = "`+namespace+`"
  name      = each.key
  generate  = { password = {} }
}
resource "clusterd_app" "db" {
  for_each  = toset(compact(split(",", var.apps)))
  namespace = terraform_data.later.output
  name      = each.key
  image     = "db:1"
  stateful  = {}
  update    = { healthy_for = "0s" }
  secrets   = { PW = clusterd_secret.pw[var.secret].refs["password"] }
  mounts    = { "/data" = { volume = coalesce(var.volume, "${each.key}-data"), size = "16Mi" } }
}`)
	w.run(0, "apply", "-auto-approve")

	out := w.run(1, "plan", "-var=apps=shop", "-var=volume=db-data", "-var=secret=shop")
	if !strings.Contains(out, `name = "pw"`) {
		t.Errorf("renaming the app with its secret: got no advice to keep that:\n%s", out)
	}

	for _, test := range [][2]string{
		{"apps=shop", `volume = "db-data"`},
		{"namespace=default", `namespace = "` + namespace + `"`},
		{"secret=other", `name = "pw"`},
	} {
		if out := w.run(1, "apply", "-auto-approve", "-var="+test[0]); !strings.Contains(out, test[1]) {
			t.Errorf("%s: got no advice to keep %s:\n%s", test[0], test[1], out)
		}
	}

	// The printed lines work. So do a second database, a plain destroy, and a rename that gives the data up.
	w.run(0, "apply", "-auto-approve")
	w.run(0, "plan", "-var=apps=shop", "-var=volume=db-data")
	w.run(0, "plan", "-var=apps=db,shop")
	w.run(0, "plan", "-var=apps=")
	c.runCommand(t, "unprotect volume/db-data-0 -n "+namespace)
	w.run(0, "plan", "-var=apps=shop")

	// That command is no consent to a new password beside the same data.
	w.run(1, "plan", "-var=apps=shop", "-var=volume=db-data", "-var=secret=shop")
}
