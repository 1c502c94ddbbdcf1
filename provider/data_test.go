//go:build !race

package provider_test

import (
	"context"
	"regexp"
	"testing"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// dataLists reads the data sources that are not about a single app.
func dataLists(t *testing.T, c *cluster, ns string) scenario {
	const workload = `
resource "clusterd_app" "web" {
  name     = "web"
  image    = "nginx:1"
  scale    = { min = 2, max = 3, cpu_percent = 90 }
  ports    = { http = 80 }
  labels   = { team = "shop" }
  update   = { healthy_for = "0s" }
}
resource "clusterd_service" "web" {
  name  = "web"
  app   = clusterd_app.web.name
  ports = { http = { port = 8080 } }
}
`
	check := resource.TestCheckResourceAttr
	const data = workload + `
data "clusterd_apps" "of_shop" { labels = { team = "shop" } }
data "clusterd_apps" "none" { labels = { team = "nobody" } }
data "clusterd_pods" "of_web" { app = "web" }
data "clusterd_service" "of_web" { name = "web" }
data "clusterd_cluster" "all" {}
`

	return scenario{steps: []resource.TestStep{
		{Config: workload},
		{
			PreConfig: func() {
				c.Await("the service has two endpoints", func(ctx context.Context) (bool, error) {
					service, err := client.Of(c.Client(), api.Services).Get(ctx, ns, "web")
					return err == nil && service.Status.Endpoints == 2, err
				})
			},
			Config: data,
			Check: resource.ComposeTestCheckFunc(
				check("data.clusterd_apps.of_shop", "apps.web.replicas", "2"),
				check("data.clusterd_apps.of_shop", "apps.web.ready", "2"),
				check("data.clusterd_apps.of_shop", "apps.web.phase", "complete"),
				check("data.clusterd_apps.none", "apps.%", "0"),
				check("data.clusterd_pods.of_web", "pods.%", "2"),
				check("data.clusterd_service.of_web", "ports.http.port", "8080"),
				check("data.clusterd_service.of_web", "endpoints.%", "2"),
				resource.TestCheckResourceAttrPair("data.clusterd_service.of_web", "virtual_ip",
					"clusterd_service.web", "virtual_ip"),
				check("data.clusterd_cluster.all", "nodes", "3"),
				resource.TestMatchResourceAttr("data.clusterd_cluster.all", "issuer", regexp.MustCompile(`^https://`)),
				resource.TestMatchResourceAttr("data.clusterd_cluster.all", "jwks", regexp.MustCompile(`"RS256"`)),
				check("data.clusterd_cluster.all", "servers.s1.role", "leader"),
				resource.TestMatchResourceAttr("data.clusterd_cluster.all", "free.millicpu",
					regexp.MustCompile(`^[1-9]\d+$`)),
			),
		},
		{
			Config:      data + `data "clusterd_service" "no" { name = "nobody" }`,
			ExpectError: regexp.MustCompile(`Cannot read service`),
		},
	}}
}

// functions calls the provider's functions.
func functions(*testing.T, *cluster, string) scenario {
	return scenario{steps: []resource.TestStep{
		{
			Config: `
output "repository_of_image" { value = provider::clusterd::parse_image("localhost:5000/shop/api:2").repository }
output "tag_of_image" { value = provider::clusterd::parse_image("nginx").tag }
output "bytes_of_amount" { value = tostring(provider::clusterd::bytes("1.5Gi")) }
output "millicpu_of_amount" { value = tostring(provider::clusterd::millicpu("0.25")) }`,
			Check: resource.ComposeTestCheckFunc(
				resource.TestCheckOutput("repository_of_image", "shop/api"),
				resource.TestCheckOutput("tag_of_image", "latest"),
				resource.TestCheckOutput("bytes_of_amount", "1610612736"),
				resource.TestCheckOutput("millicpu_of_amount", "250")),
		},
		{
			Config:      `output "it" { value = provider::clusterd::bytes("lots") }`,
			ExpectError: regexp.MustCompile(`"lots"`),
		},
	}}
}
