//go:build linux

package access

import (
	"net/netip"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestNodeKeepsAddressThatAnotherReports(t *testing.T) {
	nodes := []*api.Node{
		{Meta: api.Meta{Name: "w1"}, Status: api.NodeStatus{Address: "10.0.0.1"}},
		{Meta: api.Meta{Name: "w2"}, Status: api.NodeStatus{Address: "10.0.0.2", PublicAddress: "10.0.0.1"}},
	}

	if isOwn := indexNodes(nodes, "w1"); !isOwn[netip.MustParseAddr("10.0.0.1")] {
		t.Errorf("got %v, want 10.0.0.1 as the own address", isOwn)
	}
}
