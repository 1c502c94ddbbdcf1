//go:build linux

package network

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/pathprobe"
)

// peer is another node.
type peer struct {
	pathprobe.Peer
	name        string
	key         wgtypes.Key
	isEncrypted bool // as it reports
	mtu         int  // of the path to it; zero: that of the link

	otherAddresses []netip.Addr // IPv4; on the direct path, its kernel may choose one of them as the source

	isPlainOnly    bool // it or this node reports no encryption: it has an older build, or knows encrypt = false
	sendsPlainText bool // to some node, as it reports

	// Set by choosePaths:
	needsEncryption bool
	isUnproven      bool // see encryption.go
	path            api.Path
	endpoint        netip.Addr

	isAddressTunneled bool // see hostnetwork.go
}

// problem is the reason why there is no route to a node's pods.
type problem struct{ node, text string }

// planPeers returns all other nodes, the oldest first. A node cannot take the subnet or the
// key of an older one.
func planPeers(self string, own netip.Prefix, nodes []*api.Node) (peers []peer, problems []problem) {
	nodes = slices.SortedFunc(slices.Values(nodes), func(a, b *api.Node) int {
		return cmp.Or(a.Meta.CreatedAt.Compare(b.Meta.CreatedAt), cmp.Compare(a.Meta.Name, b.Meta.Name))
	})

	// The stored report of this node counts, because the peer decides by it. It may be that of the previous build.
	isSelfPlain := slices.ContainsFunc(nodes, func(n *api.Node) bool { return n.Meta.Name == self && reportsPlain(n) })

	subnets := map[netip.Prefix]bool{}
	keys := map[wgtypes.Key]bool{}
	for _, node := range nodes {
		subnet := cmp.Or(node.Effective.Subnet, node.Spec.Subnet)
		hasReported := subnet != "" && node.Status.Address != "" && node.Status.Network.PublicKey != ""
		if node.Meta.Name == self || !hasReported {
			continue
		}

		p, err := parsePeer(node, subnet)
		p.isPlainOnly = isSelfPlain || reportsPlain(node)

		var text string
		switch {
		case err != nil:
			text = err.Error()
		case subnets[p.Subnet] || p.Subnet.Overlaps(own):
			text = fmt.Sprintf("subnet %s belongs to another node", p.Subnet)
		case keys[p.key]:
			text = "its WireGuard key belongs to another node: delete network/" + keyFile +
				" in its data directory, and restart nodeagent"
		}

		if text != "" {
			problems = append(problems, problem{node: p.name, text: text})
			continue
		}

		peers = append(peers, p)
		subnets[p.Subnet] = true
		keys[p.key] = true
	}

	return peers, problems
}

// reportsPlain reports whether a node has said that it does not encrypt.
func reportsPlain(node *api.Node) bool {
	report := node.Status.Network
	return report.PublicKey != "" && !report.Encrypted && !report.EncryptsByDefault
}

// parsePeer validates what a node has reported. It ignores an invalid public address.
func parsePeer(node *api.Node, subnet string) (p peer, err error) {
	status := &node.Status

	p.name = node.Meta.Name
	p.isEncrypted = status.Network.Encrypted
	p.sendsPlainText = len(status.Network.Unencrypted) > 0

	if p.Subnet, err = netip.ParsePrefix(subnet); err != nil || !p.Subnet.Addr().Is4() {
		return p, fmt.Errorf("subnet must be an IPv4 network, got %q", subnet)
	}

	p.Subnet = p.Subnet.Masked()
	if p.Address, err = parseHost(status.Address); err != nil {
		return p, fmt.Errorf("address must be an IPv4 address, got %q", status.Address)
	}

	if public, err := parseHost(status.PublicAddress); err == nil && public != p.Address {
		p.Public = public
	}

	for _, text := range status.OtherAddresses {
		if address, err := parseHost(text); err == nil {
			p.otherAddresses = append(p.otherAddresses, address)
		}
	}

	if p.key, err = wgtypes.ParseKey(status.Network.PublicKey); err != nil {
		return p, fmt.Errorf("public key must be a WireGuard key, got %q", status.Network.PublicKey)
	}

	return p, nil
}

// parseHost parses an IPv4 address with or without a port.
func parseHost(s string) (netip.Addr, error) {
	if ap, err := netip.ParseAddrPort(s); err == nil {
		s = ap.Addr().String()
	}

	a, err := netip.ParseAddr(s)
	if err != nil {
		return a, err
	}

	if !a.Is4() || a.IsUnspecified() || a.IsMulticast() {
		return a, errors.New("not the IPv4 address of a machine")
	}

	return a, nil
}

// settings are the parts of the cluster's network settings that this package implements.
type settings struct {
	isEncrypted bool         // encrypt = true
	isDefault   bool         // encrypt is not set
	ipv6        netip.Prefix // zero: pods have only IPv4
}

// planSettings returns the settings. A new node may know the other nodes before spec. It must
// not send them plain text in the meantime.
func planSettings(spec *api.NetworkSpec, peers []peer) settings {
	if spec == nil {
		isEncrypted := slices.ContainsFunc(peers, func(p peer) bool { return p.isEncrypted })
		return settings{isEncrypted: isEncrypted, isDefault: !isEncrypted}
	}

	return settings{isEncrypted: api.Deref(spec.Encrypt), isDefault: spec.Encrypt == nil, ipv6: spec.IPv6Prefix()}
}

// dualStack returns an IPv4 network, followed by its IPv6 counterpart if pods have IPv6.
func (s settings) dualStack(p netip.Prefix) []netip.Prefix {
	if !s.ipv6.IsValid() {
		return []netip.Prefix{p.Masked()}
	}

	return []netip.Prefix{p.Masked(), s.toIPv6(p)}
}

func (s settings) toIPv6(p netip.Prefix) netip.Prefix {
	return api.EmbedIPv4Network(s.ipv6, p)
}

// planPath returns the path to a peer, and the address at which it ends. probed is the way to reach the peer that the
// path probes have chosen.
func planPath(p peer, probed pathprobe.Candidate) (api.Path, netip.Addr) {
	switch {
	case p.needsEncryption && !p.isUnproven:
		return api.PathWireGuard, p.Endpoint(probed)
	case probed == pathprobe.Direct:
		return api.PathDirect, p.Address
	}

	return api.PathVXLAN, p.Endpoint(probed)
}

// tunnelLinks has the indexes of the tunnels. An index is 0 if the link does not exist.
type tunnelLinks struct{ vxlan, wireguard int }

// planPeerRoutes returns the routes to the pods of a peer. IPv6 always uses a tunnel, so the
// network between the nodes only needs IPv4.
func planPeerRoutes(p peer, s settings, links tunnelLinks) (routes []route) {
	for _, dst := range s.dualStack(p.Subnet) {
		mtu := p.mtu
		if dst.Addr().Is6() {
			mtu = p.computeIPv6MTU()
		}

		switch {
		case p.path == api.PathWireGuard && links.wireguard == 0:
			// Without a route, the packets would follow the default route as plain text.
			routes = append(routes, blackholeRoute(dst))
		case p.path == api.PathWireGuard:
			routes = append(routes, route{dst: dst, link: links.wireguard, mtu: mtu})
		case p.path == api.PathDirect && dst.Addr().Is4():
			routes = append(routes, route{dst: dst, via: p.Address, mtu: mtu})
		case links.vxlan != 0:
			routes = append(routes, route{dst: dst, via: vxlanNextHop(p.Subnet, dst), link: links.vxlan, mtu: mtu})
		}
	}

	return routes
}

// computeIPv6MTU returns the MTU of the IPv6 route to a peer, or zero for that of the tunnel's link.
func (p peer) computeIPv6MTU() int {
	mtu := p.mtu

	switch {
	case mtu == 0, mtu >= ethernetMTU:
		return 0
	case p.path == api.PathDirect: // the probes have not passed a tunnel, but IPv6 does
		mtu -= wireguardOverhead
	}

	return max(mtu, minMTU) // IPv6 does not work with less
}

// summarizePaths groups the peers by their path, for the node's status.
func summarizePaths(peers []peer) (paths []api.NodePath) {
	for _, p := range peers {
		isPublic := p.endpoint != p.Address
		i := slices.IndexFunc(paths, func(g api.NodePath) bool { return g.Path == p.path && g.Public == isPublic })
		switch {
		case i < 0:
			paths = append(paths, api.NodePath{Path: p.path, Public: isPublic, Nodes: []string{p.name}})
		case len(paths[i].Nodes) < api.MaxPathNodes:
			paths[i].Nodes = append(paths[i].Nodes, p.name)
			slices.Sort(paths[i].Nodes)
		default:
			paths[i].More = true
		}
	}

	return paths
}
