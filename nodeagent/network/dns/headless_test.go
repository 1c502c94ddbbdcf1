//go:build linux

package dns

import (
	"testing"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestServiceOfSeveralApps(t *testing.T) {
	newSlice := func(app string, pods ...api.Endpoint) *api.Endpoints {
		return &api.Endpoints{
			Meta: api.Meta{Namespace: "logs", Name: app + "-h0"},
			Spec: api.EndpointsSpec{App: app, Addresses: pods},
		}
	}

	apps := []string{"write", "read"}
	ports := map[string]int{"grpc": 9095, "grpclb": 9095}

	s := newServer(Config{})
	s.Reset([]*api.Service{
		{Meta: api.Meta{Namespace: "logs", Name: "ready"}, Effective: api.ServiceSpec{Apps: apps}},
		{
			Meta:      api.Meta{Namespace: "logs", Name: "ring"},
			Effective: api.ServiceSpec{Apps: apps, PublishNotReady: new(true)},
		},
	}, []*api.Endpoints{
		newSlice("write",
			api.Endpoint{IP: "10.244.1.2", Host: "write-0", Ports: ports},
			api.Endpoint{IP: "10.244.1.3", Host: "write-1", Draining: true}), // it stops
		newSlice("read",
			api.Endpoint{IP: "10.244.2.2", Ports: ports},
			api.Endpoint{IP: "10.244.2.3", Ports: ports, Draining: true, Fallback: true}),
		newSlice("other", api.Endpoint{IP: "10.244.3.2", Host: "other-0"}),
	}, 1)

	const ready, ring = "ready.logs.svc.cluster.local.", "ring.logs.svc.cluster.local."

	readyPorts := "NOERROR ; 0 100 9095 10-244-2-2." + ready + " ; 0 100 9095 write-0." + ready

	for _, c := range []struct {
		name string
		typ  uint16
		want string
	}{
		{ready, dns.TypeA, "NOERROR ; 10.244.1.2 ; 10.244.2.2"},
		{"tasks." + ready, dns.TypeA, "NOERROR ; 10.244.1.2 ; 10.244.2.2"},
		{ring, dns.TypeA, "NOERROR ; 10.244.1.2 ; 10.244.2.2 ; 10.244.2.3"},
		{"write-1." + ready, dns.TypeA, "NOERROR ; 10.244.1.3"},
		{"10-244-2-2." + ready, dns.TypeA, "NOERROR ; 10.244.2.2"},
		{"other-0." + ready, dns.TypeA, "NXDOMAIN"},
		{"10-244-3-2." + ready, dns.TypeA, "NXDOMAIN"},
		{"_grpc._tcp." + ready, dns.TypeSRV, readyPorts},
		{"_grpc._tcp.tasks." + ready, dns.TypeSRV, readyPorts},
		{"_http._tcp." + ready, dns.TypeSRV, "NXDOMAIN"},
		{ready, dns.TypeSRV, "NOERROR ; 0 100 0 write-1." + ready + readyPorts[len("NOERROR"):]},
		{"_grpc._tcp." + ring, dns.TypeSRV, "NOERROR ; 0 100 9095 10-244-2-2." + ring +
			" ; 0 100 9095 10-244-2-3." + ring + " ; 0 100 9095 write-0." + ring},
		{"read.logs.app.cluster.local.", dns.TypeA, "NOERROR ; 10.244.2.2"},
	} {
		if got := askDirectly(s, c.name, c.typ); got != c.want {
			t.Errorf("%s %s: got %s, want %s", dns.TypeToString[c.typ], c.name, got, c.want)
		}
	}
}
