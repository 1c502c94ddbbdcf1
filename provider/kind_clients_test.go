//go:build !race

package provider_test

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const serviceWithClient = `
variable "services" { default = 1 }
variable "database" { default = "visited-db" }

resource "clusterd_app" "client" {
  name     = "visiting"
  image    = "nginx:1"
  replicas = 0
  env      = { DATABASE = var.database }
}
resource "clusterd_service" "db" {
  count = var.services
  name  = "visited-db"
  app   = "visiting"
  ports = { sql = { port = 5432 } }
}
`

// testRecentClients checks that the deletion of a service warns of a client only if the plan leaves that as it is.
func testRecentClients(t *testing.T, c *cluster) {
	const warning = "Warning: Service default/visited-db still has clients"

	// Simulated nodes have no connections, so the proxy adds the client.
	env := startProxy(t, c.Cluster, func(resp *http.Response) {
		if !strings.HasSuffix(resp.Request.URL.Path, "/services/visited-db/clients") {
			return
		}

		app, err := client.Of(c.Client(), api.Apps).Get(t.Context(), api.DefaultNamespace, "visiting")
		if err != nil {
			t.Error(err)
			return
		}

		body, _ := json.Marshal(api.RecentClients{Items: []api.RecentClient{
			{Object: app.Ref(), ClaimedFrom: app.Meta.ClaimedFrom, Message: "it had connections"},
		}})

		_ = resp.Body.Close()
		resp.Body = io.NopCloser(bytes.NewReader(body))
		resp.ContentLength = -1
		resp.Header.Del("Content-Length")
	})

	w := newWorkspace(t, c.provider(), env)
	w.write("main.tf", serviceWithClient)
	w.run(0, "apply", "-auto-approve")

	for command, isWarned := range map[string]bool{
		"plan -var=services=0":                     true,
		"plan -var=services=0 -var=database=other": false,
		"plan -destroy":                            false,
	} {
		got := flattenOutput(w.run(0, strings.Fields(command)...))
		if strings.Contains(got, warning) != isWarned {
			t.Errorf("terraform %s: got %s\nwant the warning: %t", command, got, isWarned)
		}
	}

	w.run(0, "destroy", "-auto-approve")
}
