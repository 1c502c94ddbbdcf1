//go:build linux

package node

import (
	"net/netip"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
)

// clusterAddresses has the addresses of the cluster that change while the node runs.
type clusterAddresses struct {
	mu    sync.Mutex
	nodes []*api.Node
	ipv6  netip.Prefix
}

func (a *clusterAddresses) setNodes(all []*api.Node) {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.nodes = all
}

func (a *clusterAddresses) setNetwork(settings networkSettings) {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.ipv6 = api.Deref(specOf(settings)).IPv6Prefix()
}

// listAddresses returns the addresses of the cluster, to which a team's registry or route must not lead the node.
func (n *Node) listAddresses() egress.Cluster {
	n.addresses.mu.Lock()
	defer n.addresses.mu.Unlock()

	return egress.Cluster{
		Networks: []netip.Prefix{n.membership.Pods, n.membership.Services, n.addresses.ipv6},
		Nodes:    n.addresses.nodes,
		Servers:  n.servers.Addresses(),
	}
}
