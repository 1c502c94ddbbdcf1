package controller

import (
	"encoding/json"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestControllersOfAPassiveClusterWait gives work to the controllers that would compete with the original cluster.
func TestControllersOfAPassiveClusterWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := &testCluster{t: t, ctx: t.Context(), signals: newFakeSignals(), ns: api.DefaultNamespace}
		s := &diskSim{testCluster: tc, passiveSince: new(api.Now())}

		var err error

		s.keys, err = keys.New("s1")
		s.check(err)
		s.startServer(apiserver.NewMemoryStore(), true)

		defer s.stopServer()

		put := func(path, body string) {
			t.Helper()
			s.check(s.client.Call(s.ctx, http.MethodPut, "/v1/"+path, nil, json.RawMessage(body), nil))
		}

		put("nodes/w1", `{"spec":{}}`)
		put("nodes/w1/status", `{"status":{"networks":["10.0.0.1/24"]}}`)
		s.signals.set("w1", health.GossipAlive, agentConnected)

		put("networks/cluster", `{"spec":{"addresses":["10.0.0.100"],"edge":{"external":true},`+
			`"acme":{"email":"ops@example.com","directory":"https://127.0.0.1:1"}}}`)
		put("namespaces/default", `{"spec":{"allow":{"hosts":["shop.example.com"]}}}`)
		put("namespaces/default/routes/shop", `{"spec":{"service":"web","hosts":["shop.example.com"]}}`)
		s.applyJob("report", `{"image":"good:1","schedule":"* * * * *"}`)

		// An active cluster gives up this record without a request to its provider.
		s.check(s.server.Vault(0).WriteDNSRecord(s.ctx, routecert.DNSRecord{
			Name: "_acme-challenge.shop.example.com",
			Zone: api.ACMEZone{
				Provider: api.DNSProviderCloudflare,
				Secret:   api.SecretRef{Namespace: "default", Name: "gone"},
			},
			CreatedAt: api.Now().Add(-7 * 24 * time.Hour),
		}))

		time.Sleep(3 * time.Minute)

		if runs := s.getJob("report").Status.Runs; len(runs) == 0 || runs[0].Reason != api.ReasonClusterPassive {
			t.Errorf("got the runs %+v, want skipped ones", runs)
		}

		if records, err := s.server.Vault(0).ListDNSRecords(s.ctx); len(records) != 1 {
			t.Errorf("got the DNS records %v (%v), want that of the original", records, err)
		}

		route, err := client.Of(s.client, api.Routes).Get(s.ctx, s.ns, "shop")
		s.check(err)

		if got := api.Deref(route.Status.Issuance); got.Reason != api.ReasonClusterPassive {
			t.Errorf("got the issuance %+v, want no order", got)
		}

		network, err := client.Of(s.client, api.Networks).Get(s.ctx, "", api.NetworkName)
		s.check(err)

		if got := network.Status.External; got.Node != "w1" || !got.Passive {
			t.Errorf("got the external address %+v, want a passive assignment to w1", got)
		}
	})
}
