//go:build !race

package provider_test

import (
	"bytes"
	"io"
	"net/http"
	"regexp"
	"testing"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive/archivetest"
)

// loadImage loads an image with one layer into a namespace.
func (c *cluster) loadImage(t *testing.T, namespace, name, layer string) {
	t.Helper()

	resp, err := c.Client().Do(t.Context(), client.Request{
		Method: http.MethodPost,
		Path:   client.Path(api.Images.Info(), namespace, ""),
		Body:   archivetest.Build(name, layer),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	if got, err := io.ReadAll(resp.Body); !bytes.Contains(got, []byte(`{"status":"done"`)) {
		t.Fatalf("load %s: got %s (%v), want success", name, got, err)
	}
}

// dataImage checks that a second build under the same tag is a change in the plan.
func dataImage(t *testing.T, c *cluster, ns string) scenario {
	const config = `
data "clusterd_image" "own" { name = "own" }
resource "clusterd_job" "own" {
  name     = "own"
  image    = data.clusterd_image.own.reference
  schedule = "0 0 1 1 *"
}
`

	return scenario{steps: []resource.TestStep{
		{
			PreConfig: func() { c.loadImage(t, ns, "own", "one") },
			Config:    config,
			Check:     resource.TestMatchResourceAttr("clusterd_job.own", "image", regexp.MustCompile(`^own@sha256:`)),
		},
		{
			PreConfig: func() { c.loadImage(t, ns, "own", "two") },
			Config:    config,
			ConfigPlanChecks: resource.ConfigPlanChecks{PreApply: []plancheck.PlanCheck{
				plancheck.ExpectResourceAction("clusterd_job.own", plancheck.ResourceActionUpdate),
			}},
		},
		{
			Config:      config + `data "clusterd_image" "absent" { name = "absent" }`,
			ExpectError: regexp.MustCompile("clusterd image load --from-docker absent"),
		},
		{Config: config},
	}}
}
