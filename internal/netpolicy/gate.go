package netpolicy

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Gate has what the edge of one node needs to check its clients. It can be sent as JSON, and is
// never changed. A nil gate allows every client.
type Gate struct {
	From        map[string]map[string]*List // by namespace and app; the app "" has the namespace's list
	Pods        map[netip.Addr]api.Ref      // workloads of the pods on this node
	PodNetworks []netip.Prefix
	Nodes       map[netip.Addr]bool // addresses of all nodes; true for those of this node
}

// Allows reports whether the edge may forward a request of a client to a TCP port of an app's pods.
func (g *Gate) Allows(client netip.Addr, namespace, app string, port uint16) bool {
	if g == nil {
		return true
	}

	list := cmp.Or(g.From[namespace][app], g.From[namespace][""])
	if list == nil {
		return true
	}

	at := api.PeerPort{Number: port}
	if !list.IsExposed(at) {
		return false // other nodes would refuse the edge, and the answer must not depend on the pod's node
	}

	client = client.Unmap().WithZone("")
	isOwn, isNode := g.Nodes[client]

	peer := Endpoint{Workload: g.Pods[client]}
	if !peer.IsPod() {
		isRemotePod := slices.ContainsFunc(g.PodNetworks, func(p netip.Prefix) bool { return p.Contains(client) })
		peer.Address = client
		peer.IsNode = isNode || isRemotePod
	}

	return isOwn || client.IsLoopback() || list.Allows(api.Apps.Ref(namespace, app), peer, at)
}
