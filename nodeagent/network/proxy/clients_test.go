//go:build linux

package proxy

import (
	"maps"
	"net/netip"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/conntable"
)

func TestConnectionsCountForTheirServiceAndClient(t *testing.T) {
	db := api.Services.Ref("shop", "db")
	client, server := netip.MustParseAddr("10.1.0.2"), netip.MustParseAddr("10.1.0.3")
	stranger := netip.MustParseAddr("192.0.2.9")

	owner := api.Ref{Namespace: "shop", Name: "db"}
	owners := map[Frontend]api.Ref{
		{netip.MustParseAddr("10.2.0.1"), TCP, 5432}: owner,
		{netip.IPv4Unspecified(), TCP, 30432}:        owner,
	}
	connect := func(from netip.Addr, to string, answeredBy netip.Addr) conntable.Connection {
		return conntable.Connection{
			Client:      from,
			Server:      answeredBy,
			Destination: netip.MustParseAddrPort(to),
			Protocol:    uint8(TCP),
		}
	}

	got := countConnections([]conntable.Connection{
		connect(client, "10.2.0.1:5432", server),
		connect(client, "10.2.0.1:5432", server),
		connect(stranger, "192.0.2.1:30432", server),
		connect(stranger, "10.1.0.3:5432", server),   // a health check
		connect(client, "192.0.2.9:30432", stranger), // the same port of another machine
	}, owners, netip.MustParsePrefix("10.1.0.0/16"))

	if want := (map[series.Connection]int64{{Service: db, Pod: client}: 2, {Service: db}: 1}); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
