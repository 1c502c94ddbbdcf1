package apiserver

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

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

func TestRequestsOutliveAHungEdgeAndHavePathsOnlyForReadersOfLogs(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		tunnels := &fakeTunnels{nodes: map[string]*http.Client{}}
		s.nodes.Tunnels = tunnels

		for _, node := range []string{"good", "hung"} {
			makeNode(t, c, node, "4", "8Gi")
			put(t, s, "/v1/nodes/"+node+"/health", `{"status":{"health":{"verdict":"ready"}}}`, 200)
		}

		tunnels.connectInProcess("good", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			failed := api.RequestResult{Kind: api.ResultFailed, Status: http.StatusInternalServerError}
			traffic := api.Traffic{
				Total:   api.RequestCount{Requests: 30, Failed: 20},
				Results: []api.ResultCount{{RequestResult: failed, Count: 20}},
				ByPath:  []api.ResultCount{{RequestResult: failed, Path: "/reset", Count: 20}},
			}

			_ = json.NewEncoder(w).Encode(map[string]any{"traffic": traffic}) // the server reports a missing answer
		}))
		tunnels.connectInProcess("hung", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			<-r.Context().Done()
		}))

		const request = "GET /v1/namespaces/default/apps/web/why?requests=true"

		deployer := newBearer(t, s, "default/deployer")

		must(client.Of(c, api.Apps).Create(t.Context(), newApp("web")))(t)
		deployer.want(request, "", 200, "No service leads to this app")
		put(t, s, "/v1/namespaces/default/services/web", `{"spec":{"app":"web","ports":{"http":{"port":80}}}}`, 201)
		deployer.want(request, "", 200, "No route leads to this app")
		put(t, s, "/v1/namespaces/default/routes/shop", `{"spec":{"hosts":["shop.test"],"service":"web"}}`, 201)

		began := time.Now() // the clock of the bubble

		got := deployer.want(request, "", 200, "/reset")
		if took := time.Since(began); took > 3*time.Second || !strings.Contains(got, `"incomplete":["hung"]`) {
			t.Errorf("got %s after %s, want an answer within 3s that names the hung edge", got, took)
		}

		reader := bearer{t, s, must(createToken(s, "reader", []api.Rule{rule("default", "apps pods", "read")}))(t)}
		if got := reader.want(request, "", 200, "20 failed"); strings.Contains(got, "/reset") {
			t.Errorf("got %s, want no path without the right to read logs", got)
		}
	})
}
