// Package netpolicy defines which connections the attribute access allows. All functions are
// pure. The edge and clusterd why call them, and nodeagent/network/access programs the same decisions
// in the kernel.
//
// Invariants:
//   - A connection needs the permission of the client's list access.to, and of the server's list access.from.
//   - A list of a workload replaces that of its namespace. Without either, every peer is allowed. A new namespace
//     has a default for access.from: see api.NamespaceSpec.WithDefaultAccess.
//   - A list allows nothing beyond allow.access of its namespace, which also applies without a list.
//   - Pods of the same workload may always connect to each other.
package netpolicy

import (
	"net/netip"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Direction selects a list of api.Access.
type Direction string

const (
	From Direction = "from"
	To   Direction = "to"
)

// Directions has both directions, in the order in which a connection is checked.
var Directions = []Direction{To, From}

// Entries returns the list for the direction. a may be nil.
func (d Direction) Entries(a *api.Access) []string {
	if d == From {
		return api.Deref(a).From
	}

	return api.Deref(a).To
}

// List is a parsed list of api.Access. It is never changed. A nil list allows every peer.
type List struct {
	Owner api.Ref // the workload or namespace that declares it
	Peers []api.Peer
}

// Parse returns the list of an owner, or nil if entries is nil. Entries that only a later version
// understands allow nothing.
func Parse(owner api.Ref, entries []string) *List {
	if entries == nil {
		return nil
	}

	l := &List{Owner: owner}
	for _, entry := range entries {
		if p, err := api.ParsePeer(entry, NamespaceOf(owner).Name); err == nil {
			l.Peers = append(l.Peers, p)
		}
	}

	return l
}

// ParseWithin returns an owner's list for the direction as it is enforced. access and bound may be nil.
func (d Direction) ParseWithin(owner api.Ref, access, bound *api.Access) *List {
	return Parse(owner, d.Entries(access)).Within(Parse(owner, d.Entries(bound)))
}

// NamespaceOf returns the namespace of a workload. A namespace is its own.
func NamespaceOf(ref api.Ref) api.Ref {
	if ref.Kind == api.Namespaces.Name {
		return ref
	}

	return api.Namespaces.Ref("", ref.Namespace)
}

// Endpoint is one end of a connection: a pod, a node, or something outside of the cluster.
type Endpoint struct {
	Workload api.Ref // of a pod
	IsNode   bool
	Address  netip.Addr // not of a pod; optional
	Host     string     // DNS name of the address; optional
}

// IsPod reports whether the endpoint is a pod with a network of its own.
func (e Endpoint) IsPod() bool { return e.Workload != api.Ref{} }

// Matches reports whether an entry names the endpoint, on whichever port.
func (e Endpoint) Matches(p api.Peer) bool {
	// ExcludesNodes results from narrowing a list to allow.access. An address that one of them allows only as "outside"
	// must not admit a node that has it.
	if e.IsNode && p.ExcludesNodes {
		return false
	}

	if p.ExcludesPrivate && IsPrivate(e.Address) {
		return false
	}

	switch p.Type {
	case api.PeerWorkload:
		// A pod without a workload must not get the permissions of the app or job whose name it has.
		return p.Name == e.Workload.Name && p.Namespace == e.Workload.Namespace && e.Workload.Kind != api.Pods.Name
	case api.PeerNamespace:
		return p.Namespace == e.Workload.Namespace
	case api.PeerPods:
		return e.IsPod()
	case api.PeerNodes:
		return e.IsNode
	case api.PeerOutside:
		return !e.IsPod() && !e.IsNode
	case api.PeerNetwork:
		// A pod that connects to a port of another node appears with the address of its own node. So a network that
		// happens to contain nodes must not match them: it would admit all pods.
		mayMatch := !e.IsNode || p.Network.IsSingleIP()
		return mayMatch && p.Network.Contains(e.Address)
	case api.PeerHost:
		return api.MatchesHost(p.Name, e.Host)
	}

	return false
}

// PrivateNetworks are the networks that the entry api.Internet leaves out: those of RFC 1918 and RFC 4193, and that of
// RFC 6598, which clouds and VPNs use.
var PrivateNetworks = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"),
	netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.168.0.0/16"),
	netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("fc00::/7"),
}

// IsPrivate reports whether an address is in PrivateNetworks.
func IsPrivate(a netip.Addr) bool {
	return slices.ContainsFunc(PrivateNetworks, func(p netip.Prefix) bool { return p.Contains(a.Unmap()) })
}

// Allows reports whether the list, which applies to a workload, allows a connection with a peer.
func (l *List) Allows(workload api.Ref, peer Endpoint, port api.PeerPort) bool {
	return peer.Workload == workload || l.has(port, peer.Matches)
}

// IsExposed reports whether other nodes may forward connections to a port. They hide the address
// of the client, so they check it themselves.
func (l *List) IsExposed(port api.PeerPort) bool { return l.has(port, IsExternal) }

// IsExternal reports whether an entry names something else than pods.
func IsExternal(p api.Peer) bool {
	return p.Type != api.PeerWorkload && p.Type != api.PeerNamespace && p.Type != api.PeerPods
}

func (l *List) has(port api.PeerPort, matches func(api.Peer) bool) bool {
	if l == nil {
		return true
	}

	return slices.ContainsFunc(l.Peers, func(p api.Peer) bool { return hasPort(p, port) && matches(p) })
}

func hasPort(p api.Peer, port api.PeerPort) bool { return p.Port == api.PeerPort{} || p.Port == port }

// AddressesOf returns the addresses that identify a node as the peer of a connection.
func AddressesOf(n *api.Node) (all []netip.Addr) {
	primary := []string{n.Status.Address, n.Status.PublicAddress}
	for _, text := range slices.Concat(primary, n.Status.OtherAddresses, n.Status.ExternalAddresses) {
		if a, err := netip.ParseAddr(text); err == nil {
			all = append(all, a)
		}
	}

	if subnet, err := netip.ParsePrefix(n.Effective.Subnet); err == nil {
		all = append(all, api.TunnelAddress(subnet))
	}

	return all
}
