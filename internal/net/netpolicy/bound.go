package netpolicy

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The upper bound of a namespace is its allow.access. Nodes enforce the intersection of each list with it, so that a
// tighter bound also holds for existing workloads (decision 54).

// BoundOf returns the upper bound for the rules in a namespace, or nil.
func BoundOf(namespace api.NamespaceSpec) *api.Access {
	if bound := api.Deref(namespace.Allow).Access; bound.HasRules() {
		return bound
	}

	return nil
}

// DefaultsOf returns the lists for the workloads of a namespace that set none: its own, or else the bound.
func DefaultsOf(namespace api.NamespaceSpec) *api.Access {
	bound := BoundOf(namespace)
	if bound == nil {
		return namespace.Access
	}

	defaults := api.Deref(namespace.Access)
	if defaults.From == nil {
		defaults.From = bound.From
	}

	if defaults.To == nil {
		defaults.To = bound.To
	}

	return &defaults
}

// Covers reports whether the list, as an upper bound, has an entry that contains a peer.
func (l *List) Covers(p api.Peer) bool {
	return l.has(p.Port, func(bound api.Peer) bool { return contains(bound, p) })
}

// Within returns what both the list and an upper bound allow. A nil list stays nil, because the defaults
// of the namespace apply in its place.
func (l *List) Within(bound *List) *List {
	if l == nil || bound == nil {
		return l
	}

	narrowed := &List{Owner: l.Owner}
	isListed := map[api.Peer]bool{}
	for _, own := range l.Peers {
		for _, limit := range bound.Peers {
			p, ok := intersect(own, limit)
			if !ok || isListed[p] {
				continue
			}

			isListed[p] = true

			// The intersection of "outside" and a node's address must not allow that node, which "outside" does not.
			p.ExcludesNodes = mayNameNode(p) && (!l.allowsNodesAt(p) || !bound.allowsNodesAt(p))
			narrowed.Peers = append(narrowed.Peers, p)
		}
	}

	return narrowed
}

// mayNameNode reports whether an entry is a single address or a DNS name. Such an entry also matches a node with that
// address. The entry "outside" and larger networks never match nodes, although they can contain such an entry.
func mayNameNode(p api.Peer) bool { return p.Type == api.PeerHost || p.Network.IsSingleIP() }

// allowsNodesAt reports whether the list would allow a node that has the address or the name in p.
func (l *List) allowsNodesAt(p api.Peer) bool {
	return slices.ContainsFunc(l.Peers, func(entry api.Peer) bool {
		isNamed := entry.Type == api.PeerNodes || (mayNameNode(entry) && contains(entry, p))
		return isNamed && hasPort(entry, p.Port)
	})
}

// intersect returns the entry for the connections that two entries have in common.
func intersect(a, b api.Peer) (common api.Peer, ok bool) {
	switch {
	case contains(b, a):
		common = a
	case contains(a, b):
		common = b
	default:
		return api.Peer{}, false
	}

	switch {
	case hasPort(b, a.Port):
		common.Port = a.Port
	case hasPort(a, b.Port):
		common.Port = b.Port
	default:
		return api.Peer{}, false
	}

	// Whoever owns a DNS name can point it at a private address. contains has ruled out private networks.
	common.ExcludesPrivate = common.Type != api.PeerNetwork && (a.ExcludesPrivate || b.ExcludesPrivate)

	return common, true
}

// contains reports whether outer names all that inner names, on whichever port. A network contains no DNS name,
// because the owner of the name chooses its addresses. The internet counts as containing "outside" and DNS names,
// which intersect narrows, so that one configuration works in production and in its previews.
func contains(outer, inner api.Peer) bool {
	switch outer.Type {
	case api.PeerWorkload:
		return inner.Type == api.PeerWorkload && inner.Namespace == outer.Namespace && inner.Name == outer.Name
	case api.PeerNamespace:
		// No check of the type is needed, because only workloads and namespaces have a Namespace.
		return inner.Namespace == outer.Namespace
	case api.PeerPods:
		return !IsExternal(inner)
	case api.PeerNodes:
		return inner.Type == api.PeerNodes
	case api.PeerOutside:
		isExcluded := outer.ExcludesPrivate && slices.ContainsFunc(PrivateNetworks, inner.Network.Overlaps)
		return IsExternal(inner) && inner.Type != api.PeerNodes && !isExcluded
	case api.PeerNetwork:
		return outer.Network.Contains(inner.Network.Addr()) && outer.Network.Bits() <= inner.Network.Bits()
	case api.PeerHost:
		return inner.Type == api.PeerHost && api.MatchesHost(outer.Name, inner.Name)
	}

	return false
}
