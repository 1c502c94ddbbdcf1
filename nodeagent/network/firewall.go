//go:build linux

package network

import (
	"context"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

// The table makes the source addresses of pods trustworthy, and adapts connections to the
// tunnels. Its set has the addresses that may send VXLAN packets.
const (
	tableName = "clusterd_network"
	setNodes  = "nodes"
)

// firewall programs the table.
type firewall struct {
	cfg   Config
	table *nft.Table
	watch func(ctx context.Context, changed func()) error // table.Watch, except in tests

	// The contents of the table:
	settings
	nodes map[netip.Addr]bool
}

func openFirewall(cfg Config) (*firewall, error) {
	table, err := nft.Open(nftables.TableFamilyINet, tableName)
	if err != nil {
		return nil, err
	}

	return &firewall{cfg: cfg, table: table, watch: table.Watch}, nil
}

func (f *firewall) isIntact() bool {
	ok, err := f.table.IsIntact(subtractNodes(f.nodes, nil))
	return ok && err == nil && f.nodes != nil
}

// assert updates the addresses of the peers. It replaces the table if that is damaged or has other settings.
func (f *firewall) assert(s settings, peers []peer) (err error) {
	nodes := map[netip.Addr]bool{}
	for _, p := range peers {
		nodes[p.Address] = true
		nodes[p.Public] = true
	}

	delete(nodes, netip.Addr{})

	if s == f.settings && f.isIntact() {
		err = f.table.Update(subtractNodes(f.nodes, nodes), subtractNodes(nodes, f.nodes))
	} else {
		f.settings = s
		err = f.table.Replace(f.declare, subtractNodes(nodes, nil))
	}

	f.nodes = nodes
	if err != nil {
		f.nodes = nil
	}

	return err
}

// subtractNodes returns the elements for the addresses that are in a but not in b.
func subtractNodes(a, b map[netip.Addr]bool) nft.Elements {
	elements := nft.Elements{}
	for address := range a {
		if !b[address] {
			elements.Put(setNodes, nftables.SetElement{Key: address.AsSlice()})
		}
	}

	return elements
}

var (
	accept  = nft.Verdict(expr.VerdictAccept)
	drop    = nft.Verdict(expr.VerdictDrop)
	noTrack = []expr.Any{&expr.Notrack{}}

	fromPod    = nft.MetaIs(expr.MetaKeyIIFNAME, []byte("pod")...)
	fromTunnel = nft.MetaIs(expr.MetaKeyIIFNAME, []byte(tunnelPrefix)...)
	toTunnel   = nft.MetaIs(expr.MetaKeyOIFNAME, []byte(tunnelPrefix)...)
	isIPv4     = nft.MetaIs(expr.MetaKeyNFPROTO, unix.NFPROTO_IPV4)
	isIPv6     = nft.MetaIs(expr.MetaKeyNFPROTO, unix.NFPROTO_IPV6)
	isVXLAN    = slices.Concat(isIPv4, nft.PortIs(unix.IPPROTO_UDP, api.VXLANPort))
	isDNAT     = nft.CtHas(expr.CtKeySTATUS, nft.StatusDNAT)
)

func (f *firewall) declare(l *nft.Layout) {
	l.AddSet(nftables.Set{Name: setNodes, KeyType: nftables.TypeIPAddr})
	f.declareSourceChecks(l)
	f.declareSNAT(l)
	declareNoTrack(l)

	// A VXLAN packet can contain any source address, so only nodes may send one. Forwarded
	// packets would get the node's address by masquerading.
	input := l.AddFilterChain("input", nftables.ChainHookInput, nftables.ChainPriorityMangle)
	l.AddRule(input, isVXLAN, nft.IPv4.Source.Load(nft.Reg(0)), l.InSet(setNodes), accept)
	l.AddRule(input, isVXLAN, drop)

	forward := l.AddFilterChain("forward", nftables.ChainHookForward, nftables.ChainPriorityMangle)
	for _, isMasqueraded := range [][]expr.Any{nft.IPv4.Source.In(f.cfg.Pods), isDNAT} {
		l.AddRule(forward, isVXLAN, isMasqueraded, nft.IPv4.Destination.NotIn(f.cfg.Pods), drop)
	}

	// Pods keep their MTU. With these rules, TCP does not depend on ICMP to learn that of a tunnel.
	l.AddRule(forward, toTunnel, clampMSS())
	l.AddRule(forward, fromTunnel, clampMSS())
}

// declareNoTrack keeps VXLAN packets between nodes out of the connection table. Their source
// port depends on the inner connection, so each of those would take two more entries.
func declareNoTrack(l *nft.Layout) {
	addChain := func(name string, hook *nftables.ChainHook, peer nft.Field, match []expr.Any) {
		chain := l.AddFilterChain(name, hook, nftables.ChainPriorityRaw)
		l.AddRule(chain, isVXLAN, peer.Load(nft.Reg(0)), l.InSet(setNodes), match, noTrack)
	}

	isForNode := nft.FibIs(expr.Fib{FlagDADDR: true, ResultADDRTYPE: true}, unix.RTN_LOCAL)
	addChain("vxlan_in", nftables.ChainHookPrerouting, nft.IPv4.Source, isForNode)
	addChain("vxlan_out", nftables.ChainHookOutput, nft.IPv4.Destination, nil)
}

// declareSourceChecks drops packets that cannot come from the pod whose address they have.
func (f *firewall) declareSourceChecks(l *nft.Layout) {
	chain := l.AddFilterChain("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityRaw)

	// fib saddr . iif oif 0: the route to the source does not use the link of the packet.
	l.AddRule(chain, fromPod, nft.FibIs(expr.Fib{FlagSADDR: true, FlagIIF: true, ResultOIF: true}, 0), drop)

	tunnel := vxlanLink
	if f.isEncrypted {
		tunnel = wireguard.LinkName
	}

	for _, isTrusted := range [][]expr.Any{fromPod, matchInputLink("lo"), matchInputLink(tunnel)} {
		l.AddRule(chain, isTrusted, accept)
	}

	if f.ipv6.IsValid() {
		l.AddRule(chain, isIPv6, nft.IPv6.Source.In(f.toIPv6(f.cfg.Pods)), drop)
	}

	if f.isEncrypted {
		toProbeAddress := nft.IPv4.Destination.In(hostPrefix(f.cfg.Subnet.Masked().Addr()))
		l.AddRule(chain, isIPv4, toProbeAddress, nft.PortIs(unix.IPPROTO_UDP, pathProbePort), accept)
		l.AddRule(chain, fromTunnel, drop)
		l.AddRule(chain, isIPv4, nft.IPv4.Source.In(f.cfg.Pods), drop)
	}
}

// declareSNAT gives the node's tunnel address to its own connections through a tunnel, and to
// those that it forwards for a service. Replies to another address would bypass the tunnel.
// Unlike masquerading, this keeps the connections when the path changes.
func (f *firewall) declareSNAT(l *nft.Layout) {
	chain := l.AddNATChain("postrouting", nftables.ChainHookPostrouting, new(*nftables.ChainPriorityNATSource-1))

	isLocal := nft.FibIs(expr.Fib{FlagSADDR: true, ResultADDRTYPE: true}, unix.RTN_LOCAL)
	own := f.dualStack(hostPrefix(api.TunnelAddress(f.cfg.Subnet)))
	for i, pods := range f.dualStack(f.cfg.Pods) {
		family := []nft.Family{nft.IPv4, nft.IPv6}[i]
		snat := []expr.Any{
			&expr.Immediate{Register: nft.Reg(0), Data: own[i].Addr().AsSlice()},
			&expr.NAT{
				Type:        expr.NATTypeSourceNAT,
				Family:      uint32(family.Table),
				RegAddrMin:  nft.Reg(0),
				FullyRandom: true,
			},
		}

		isOfFamily := nft.MetaIs(expr.MetaKeyNFPROTO, byte(family.Table))
		for _, origin := range [][]expr.Any{isLocal, isDNAT} {
			l.AddRule(chain, toTunnel, isOfFamily, family.Source.NotIn(pods), origin, snat)
		}
	}
}

func matchInputLink(name string) []expr.Any {
	padded := make([]byte, unix.IFNAMSIZ)
	copy(padded, name)

	return nft.MetaIs(expr.MetaKeyIIFNAME, padded...)
}

// clampMSS is: tcp flags syn tcp option maxseg size set rt mtu.
func clampMSS() []expr.Any {
	const (
		flagsOffset = 13 // in the TCP header
		syn         = 0x02
		maxseg      = 2 // kind of the option
	)

	reg := nft.Reg(0)

	return append(nft.MetaIs(expr.MetaKeyL4PROTO, unix.IPPROTO_TCP),
		&expr.Payload{DestRegister: reg, Base: expr.PayloadBaseTransportHeader, Offset: flagsOffset, Len: 1},
		nft.Mask(reg, []byte{syn}),
		&expr.Cmp{Op: expr.CmpOpNeq, Register: reg, Data: []byte{0}},
		&expr.Rt{Register: reg, Key: expr.RtTCPMSS},
		&expr.Byteorder{SourceRegister: reg, DestRegister: reg, Op: expr.ByteorderHton, Len: 2, Size: 2},
		&expr.Exthdr{SourceRegister: reg, Op: expr.ExthdrOpTcpopt, Type: maxseg, Offset: 2, Len: 2})
}
