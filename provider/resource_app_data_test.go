//go:build !race

package provider_test

import (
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
