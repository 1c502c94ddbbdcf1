//go:build linux

package process

import (
	"context"
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
)

func TestServerThatDoesNotResolveKeepsItsAddress(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // every lookup fails

	previous := []netip.Prefix{netip.MustParsePrefix("192.0.2.1/32")}
	cluster := egress.Cluster{
		Servers: []string{"server.invalid:7443"},
		Nodes:   []*api.Node{{Status: api.NodeStatus{Address: "192.0.2.2"}}},
	}

	want := append(previous, netip.MustParsePrefix("192.0.2.2/32"))
	if got := resolveCluster(ctx, cluster, previous); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
