package apiserver

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestExplanationNamesOnlyServicesThatTheCallerMayRead(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		put(t, s, "/v1/namespaces/billing", `{}`, 201)
		put(t, s, "/v1/namespaces/billing/services/ledger", `{"spec":{"app":"ledger","all_ports":true}}`, 201)

		service := must(client.Of(c, api.Services).Get(t.Context(), "billing", "ledger"))(t)

		pod := makePod(t, c, "web-1", "100m", "64Mi")
		pod.Status.Facts.Connections = []api.FailedConnection{
			{Failure: api.ConnectionRefused, Address: service.Effective.IP, Port: 80},
		}
		must(client.Of(c, api.Pods).PutStatus(t.Context(), pod))(t)

		const request = "GET /v1/namespaces/default/pods/web-1/why"

		newBearer(t, s, "default/deployer", "billing/deployer").want(request, "", 200, "ledger, which has no ready pod")

		got := newBearer(t, s, "default/deployer").want(request, "", 200, "cannot reach "+service.Effective.IP)
		if strings.Contains(got, "ledger") || strings.Contains(got, "billing") {
			t.Errorf("got %s, want nothing about the other namespace", got)
		}
	})
}
