package netpolicy

import (
	"net/netip"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Gate has what the edge (the ingress proxy) of one node needs to identify its clients. It can be sent as JSON, and is
// never changed. To an empty gate, all clients are outside of the cluster.
type Gate struct {
	Pods        map[netip.Addr]api.Ref // workloads of the pods on this node
	PodNetworks []netip.Prefix
	Nodes       map[netip.Addr]bool // addresses of all nodes; true for those of this node
}

// ParseTarget returns the access.from list of the app behind a service, narrowed to what its namespace allows. Nil
// allows all clients. The owner of the list is that app.
func ParseTarget(namespace string, target api.EndpointsTarget) *List {
	app := api.Apps.Ref(namespace, target.App)
	return Parse(app, target.From).Within(Parse(app, target.Bound))
}

// Allows reports whether the edge may forward a request of a client to a TCP port of an app's pods. list is the
// result of ParseTarget.
func (g Gate) Allows(client netip.Addr, list *List, port uint16) bool {
	if list == nil {
		return true
	}

	// If only pods may use the port, other nodes refuse the connections of this edge. Refuse for local pods too, so
	// that the answer does not depend on where the pod runs.
	at := api.PeerPort{Number: port}
	if !list.IsExposed(at) {
		return false
	}

	client = client.Unmap().WithZone("")
	isOwn, isNode := g.Nodes[client]

	peer := Endpoint{Workload: g.Pods[client]}
	if !peer.IsPod() {
		// The gate knows only the pods of this node. Others count as nodes, so that they cannot pass as "outside".
		isRemotePod := slices.ContainsFunc(g.PodNetworks, func(p netip.Prefix) bool { return p.Contains(client) })
		peer.Address = client
		peer.IsNode = isNode || isRemotePod
	}

	// The kernel does not check connections from a node to its pods either.
	return isOwn || client.IsLoopback() || list.Allows(list.Owner, peer, at)
}
