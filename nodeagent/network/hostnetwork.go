//go:build linux

package network

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

// A pod with host_network has the address of its node. That address cannot simply get a route through WireGuard: the
// tunnel itself uses it, and so do gossip, etcd and SSH, which must work while the tunnel does not. So the table marks
// only the connections of the edge and of services, and a routing rule sends those into the tunnel.
//
// Their destination stays, so the program may listen on that address alone. Their source becomes the tunnel address,
// so the other node answers through the tunnel without any rule, also if it has an older build.

const (
	// setTunneled has the addresses of the peers whose pods with host_network are reached through WireGuard.
	setTunneled = "tunneled"

	// tunnelMark is a bit in the marks of connections and packets. Kubernetes, Calico, Cilium, Tailscale and wg-quick
	// use other bits.
	tunnelMark = 0x2000

	// tunnelTable is the routing table of marked packets, and the priority of its rule.
	tunnelTable = protocol
)

var isTunneled = nft.CtHas(expr.CtKeyMARK, tunnelMark)

// chooseTunneledAddresses sets isAddressTunneled of peers with a path. It leaves out an address that several nodes
// report, because WireGuard would give the requests for one of them to another.
func chooseTunneledAddresses(own netip.Addr, peers []peer) {
	nodes := map[netip.Addr]int{own: 1}
	for _, p := range peers {
		nodes[p.Address]++
	}

	for i, p := range peers {
		peers[i].isAddressTunneled = p.usesWireGuard() && nodes[p.Address] == 1
	}
}

// declareTunnelMarks marks the packets that go to pods with host_network through WireGuard. The first packet decides
// for its connection, so one that was opened as plain text stays open.
func (f *firewall) declareTunnelMarks(l *nft.Layout) {
	l.AddSet(nftables.Set{Name: setTunneled, KeyType: nftables.TypeIPAddr})

	opensToPeer := slices.Concat(isFirstPacket, isIPv4, nft.IPv4.Destination.Load(nft.Reg(0)), l.InSet(setTunneled))
	fromEdge := slices.Concat(
		nft.MetaIs(expr.MetaKeyL4PROTO, unix.IPPROTO_TCP),
		nft.MetaIs(expr.MetaKeySKUID, binaryutil.NativeEndian.PutUint32(api.EdgeUID)...),
	)

	markConnection := []expr.Any{
		&expr.Ct{Key: expr.CtKeyMARK, Register: nft.Reg(0)},
		setTunnelBit(),
		&expr.Ct{Key: expr.CtKeyMARK, Register: nft.Reg(0), SourceRegister: true},
	}
	markPacket := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: nft.Reg(0)},
		setTunnelBit(),
		&expr.Meta{Key: expr.MetaKeyMARK, Register: nft.Reg(0), SourceRegister: true},
	}

	// Both chains run after the service proxy has chosen a pod.
	forwarded := l.AddFilterChain("tunnel_forwarded", nftables.ChainHookPrerouting, nftables.ChainPriorityFilter)
	l.AddRule(forwarded, opensToPeer, fromPod, isDNAT, markConnection)
	l.AddRule(forwarded, isTunneled, isOriginal, markPacket)

	local := l.AddRouteChain("tunnel_local", nftables.ChainPriorityFilter)
	l.AddRule(local, opensToPeer, isDNAT, markConnection)
	l.AddRule(local, opensToPeer, fromEdge, markConnection)
	l.AddRule(local, isTunneled, isOriginal, markPacket)

	// Without the link or the routing rule, the packets would follow the default route as plain text.
	leaving := l.AddFilterChain("tunnel_only", nftables.ChainHookPostrouting, nftables.ChainPriorityFilter)
	l.AddRule(leaving, nft.MetaIs(expr.MetaKeyOIFNAME, encodeName(wireguard.LinkName)...), accept)

	// Only packets to nodes are dropped, so that a program which sets the same bit cannot cut the machine off.
	l.AddRule(leaving, isTunneled, isOriginal, isIPv4, nft.IPv4.Destination.Load(nft.Reg(0)), l.InSet(setNodes), drop)
}

func setTunnelBit() expr.Any {
	return &expr.Bitwise{
		SourceRegister: nft.Reg(0),
		DestRegister:   nft.Reg(0),
		Len:            4,
		Mask:           binaryutil.NativeEndian.PutUint32(^uint32(tunnelMark)),
		Xor:            binaryutil.NativeEndian.PutUint32(tunnelMark),
	}
}

func newTunnelRule() *netlink.Rule {
	rule := netlink.NewRule()
	rule.Family = netlink.FAMILY_V4
	rule.Priority = tunnelTable
	rule.Table = tunnelTable
	rule.Mark = tunnelMark
	rule.Mask = new(uint32(tunnelMark))

	return rule
}

// assertTunnelRoutes sends marked packets to the WireGuard link, which finds the peer by their destination. The
// routes end with the link. They cover only the addresses of peers, in case another program sets the same bit.
func (m *mesh) assertTunnelRoutes(link netlink.Link) error {
	// The rule comes first, because a kernel without rules would put the routes into the main table.
	if err := m.nl.RuleAdd(newTunnelRule()); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("add the routing rule for pods with host_network: %w", err)
	}

	isMissing := map[netip.Addr]bool{}

	for _, p := range m.peers {
		if p.isAddressTunneled {
			isMissing[p.Address] = true
		}
	}

	filter := &netlink.Route{Table: tunnelTable, Protocol: protocol}

	have, err := dump(func() ([]netlink.Route, error) {
		return m.nl.RouteListFiltered(netlink.FAMILY_V4, filter, byTableAndProtocol)
	})
	for _, r := range have {
		if address := addrOf(r.Dst.IP); isMissing[address] {
			delete(isMissing, address)
		} else {
			err = errors.Join(err, m.nl.RouteDel(&r))
		}
	}

	for address := range isMissing {
		err = errors.Join(err, m.nl.RouteReplace(&netlink.Route{
			Dst:       ipNet(hostPrefix(address)),
			LinkIndex: link.Attrs().Index,
			Scope:     netlink.SCOPE_LINK,
			Table:     tunnelTable,
			Protocol:  protocol,
		}))
	}

	if err != nil {
		return fmt.Errorf("routes to pods with host_network: %w", err)
	}

	return nil
}

func removeTunnelRule() error {
	err := netlink.RuleDel(newTunnelRule())
	if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, errors.ErrUnsupported) {
		return fmt.Errorf("remove the routing rule for pods with host_network: %w", err)
	}

	return nil
}
