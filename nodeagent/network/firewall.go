//go:build linux

package network

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

// The table makes the source addresses of pods trustworthy, and adapts connections to the tunnels.
// It also filters packets from outside the cluster (strangers.go), and limits what pods may send (outbound.go).
const tableName = "clusterd_network"

// The sets of the table.
const (
	setNodes          = "nodes"           // addresses that may send VXLAN packets
	setOtherAddresses = "other_addresses" // further addresses of the nodes
	setMetadata       = "metadata"        // links of the pods that may use metadata services

	// The kernel fills these with links of pods.
	setConnections = "connections" // with a sample of their open connections
	setRates       = "rates"       // with a token bucket for their new connections
	setOverLimit   = "over_limit"  // whose last counted connection was refused
	setPaused      = "paused"      // whose connections are refused without counting them
)

// Refusal is a reason for which the table stops packets.
type Refusal string

const (
	RefusedStranger  Refusal = "stranger"         // from outside the cluster, and not to the node
	RefusedMetadata  Refusal = "metadata"         // from a pod without allow.metadata to a metadata service
	RefusedOverLimit Refusal = "connection_limit" // from a pod that has its share of the connection table
)

// Refusals has all reasons.
var Refusals = []Refusal{RefusedStranger, RefusedMetadata, RefusedOverLimit}

// chain returns the name of the chain that counts the refusals.
func (r Refusal) chain() string { return "refused_" + string(r) }

// firewall programs the table.
type firewall struct {
	cfg   Config
	table *nft.Table

	// Only tests replace these.
	watch              func(ctx context.Context, changed func()) error
	readMaxConnections func() uint32

	// The contents of the table:
	shape
	elements map[element]bool // nil unless the table is programmed
}

// shape is what the rules of the table depend on, beside Config.
type shape struct {
	settings
	dropsPlainText     bool   // packets of other nodes' pods must arrive through WireGuard
	ownsIPv4Forwarding bool   // the machine forwards IPv4 only because it is a node
	ownsIPv6Forwarding bool   // the same for IPv6
	maxConnections     uint32 // of one pod; 0: no limit
}

// element is a key in a set of the table.
type element struct{ set, key string }

func openFirewall(cfg Config) (*firewall, error) {
	table, err := nft.Open(nftables.TableFamilyINet, tableName)
	if err != nil {
		return nil, err
	}

	return &firewall{cfg: cfg, table: table, watch: table.Watch, readMaxConnections: readMaxConnections}, nil
}

func (f *firewall) isProgrammed() bool { return f.elements != nil }

func (f *firewall) isIntact() bool {
	ok, err := f.table.IsIntact(subtractElements(f.elements, nil))
	return ok && err == nil && f.isProgrammed()
}

// assert updates the sets. It replaces the table if that is damaged or needs other rules. peers are the other nodes,
// and pods has the address reservations of this node's pods, by UID.
func (f *firewall) assert(s settings, peers []peer, pods map[string]lease) (err error) {
	elements := planElements(peers, pods)
	want := shape{
		settings:           s,
		dropsPlainText:     shouldDropPlainText(s, peers),
		ownsIPv4Forwarding: f.cfg.ownsForwarding("ipv4"),
		ownsIPv6Forwarding: f.cfg.ownsForwarding("ipv6"),
		maxConnections:     f.readMaxConnections(),
	}

	if want == f.shape && f.isIntact() {
		err = f.table.Update(subtractElements(f.elements, elements), subtractElements(elements, f.elements))
	} else {
		f.shape = want
		err = f.replace(subtractElements(elements, nil))
	}

	f.elements = elements
	if err != nil {
		f.elements = nil
	}

	return err
}

// replace replaces the table. It leaves out the limit of connections if the kernel cannot count them.
func (f *firewall) replace(elements nft.Elements) error {
	err := f.table.Replace(f.declare, elements)

	isUnsupported := errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EOPNOTSUPP)
	if !isUnsupported || f.maxConnections == 0 {
		return err
	}

	// f keeps the wanted limit. Otherwise each assert would see another shape, and replace the table again.
	unlimited := *f
	unlimited.maxConnections = 0

	if err := f.table.Replace(unlimited.declare, elements); err != nil {
		return err
	}

	f.cfg.Log.Warn("connections of pods are not limited, because the kernel lacks nft_connlimit or nft_limit")

	return nil
}

// planElements returns the contents of the sets.
func planElements(peers []peer, pods map[string]lease) map[element]bool {
	elements := map[element]bool{}
	addAddresses := func(set string, addresses ...netip.Addr) {
		for _, address := range addresses {
			if address.IsValid() {
				elements[element{set: set, key: string(address.AsSlice())}] = true
			}
		}
	}

	for _, p := range peers {
		addAddresses(setNodes, p.Address, p.Public)
		addAddresses(setOtherAddresses, p.otherAddresses...)

		if p.isAddressTunneled {
			addAddresses(setTunneled, p.Address)
		}
	}

	for uid, l := range pods {
		if l.AllowsMetadata {
			elements[element{set: setMetadata, key: string(encodeName(hostLink(uid)))}] = true
		}
	}

	return elements
}

// subtractElements returns the elements that are in a but not in b.
func subtractElements(a, b map[element]bool) nft.Elements {
	elements := nft.Elements{}
	for e := range a {
		if !b[e] {
			elements.Put(e.set, nftables.SetElement{Key: []byte(e.key)})
		}
	}

	return elements
}

var (
	accept  = nft.Verdict(expr.VerdictAccept)
	drop    = nft.Verdict(expr.VerdictDrop)
	noTrack = []expr.Any{&expr.Notrack{}}
	count   = []expr.Any{&expr.Counter{}}

	fromPod    = nft.IsPodLink(expr.MetaKeyIIFNAME)
	fromTunnel = nft.MetaIs(expr.MetaKeyIIFNAME, []byte(tunnelPrefix)...)
	toTunnel   = nft.MetaIs(expr.MetaKeyOIFNAME, []byte(tunnelPrefix)...)
	isIPv4     = nft.MetaIs(expr.MetaKeyNFPROTO, unix.NFPROTO_IPV4)
	isIPv6     = nft.MetaIs(expr.MetaKeyNFPROTO, unix.NFPROTO_IPV6)
	isVXLAN    = slices.Concat(isIPv4, nft.PortIs(unix.IPPROTO_UDP, api.VXLANPort))
	isDNAT     = nft.CtHas(expr.CtKeySTATUS, nft.StatusDNAT)

	isEstablished = nft.CtHas(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)
)

func (f *firewall) declare(l *nft.Layout) {
	l.AddSet(nftables.Set{Name: setNodes, KeyType: nftables.TypeIPAddr})
	l.AddSet(nftables.Set{Name: setOtherAddresses, KeyType: nftables.TypeIPAddr})
	f.declareSourceChecks(l)
	f.declareStrangerChecks(l)
	f.declareOutboundChecks(l)
	f.declareTunnelMarks(l)
	f.declareSNAT(l)
	declareNoTrack(l)
	l.AddResetReasons()

	// A VXLAN packet can contain any source address, so only nodes may send one.
	input := l.AddFilterChain("input", nftables.ChainHookInput, nftables.ChainPriorityMangle)
	l.AddRule(input, isVXLAN, nft.IPv4.Source.Load(nft.Reg(0)), l.InSet(setNodes), accept)
	l.AddRule(input, isVXLAN, drop)

	// Masquerading would give a forwarded VXLAN packet this node's address, so other nodes would accept it.
	forward := l.AddFilterChain("forward", nftables.ChainHookForward, nftables.ChainPriorityMangle)
	for _, isMasqueraded := range [][]expr.Any{nft.IPv4.Source.In(f.cfg.Pods), isDNAT} {
		l.AddRule(forward, isVXLAN, isMasqueraded, nft.IPv4.Destination.NotIn(f.cfg.Pods), drop)
	}

	// Pods keep their MTU. With this rule, TCP does not depend on ICMP to learn that of the path to another node.
	l.AddRule(forward, clampMSS())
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

	fromTrustedTunnel := fromTunnel
	if f.dropsPlainText {
		fromTrustedTunnel = matchInputLink(wireguard.LinkName)
	}

	for _, isTrusted := range [][]expr.Any{fromPod, matchInputLink("lo"), fromTrustedTunnel} {
		l.AddRule(chain, isTrusted, accept)
	}

	// IPv6 between nodes always uses the tunnel, so a pod's address on another link is forged. For IPv4 that holds only
	// with encryption, because its packets may otherwise be routed directly.
	if f.ipv6.IsValid() {
		l.AddRule(chain, isIPv6, nft.IPv6.Source.In(f.toIPv6(f.cfg.Pods)), drop)
	}

	if f.dropsPlainText {
		// Only path probes may bypass WireGuard: they use VXLAN to find out which address of a peer works.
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
	// The first translation of a connection wins, so this chain runs before the masquerading of the proxy.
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
				FullyRandom: true, // so that concurrent connections do not race for one source port
			},
		}

		isOfFamily := nft.MetaIs(expr.MetaKeyNFPROTO, byte(family.Table))
		for _, origin := range [][]expr.Any{isLocal, isDNAT} {
			l.AddRule(chain, toTunnel, isOfFamily, family.Source.NotIn(pods), origin, snat)
		}

		l.AddRule(chain, toTunnel, isOfFamily, isTunneled, snat) // also of pods, see hostnetwork.go
	}

	// The service proxy would masquerade UDP from pods to nodes with any source port. If that were the port of VXLAN,
	// the replies would be dropped. Ports above MaxNodePort avoid it, and keep a pod from taking a default node port.
	for _, nodes := range []string{setNodes, setOtherAddresses} {
		l.AddRule(chain, matchSource(f.cfg.Subnet), nft.IPv4.Destination.Load(nft.Reg(0)), l.InSet(nodes),
			nft.MasqueradeUDP(api.MaxNodePort+1))
	}
}

func matchInputLink(name string) []expr.Any {
	return nft.MetaIs(expr.MetaKeyIIFNAME, encodeName(name)...)
}

// encodeName returns the name or the kind of a link as the kernel compares it.
func encodeName(name string) []byte {
	padded := make([]byte, unix.IFNAMSIZ)
	copy(padded, name)

	return padded
}

func matchSource(p netip.Prefix) []expr.Any {
	if p.Addr().Is4() {
		return slices.Concat(isIPv4, nft.IPv4.Source.In(p))
	}

	return slices.Concat(isIPv6, nft.IPv6.Source.In(p))
}

func matchDestination(p netip.Prefix) []expr.Any {
	if p.Addr().Is4() {
		return slices.Concat(isIPv4, nft.IPv4.Destination.In(p))
	}

	return slices.Concat(isIPv6, nft.IPv6.Destination.In(p))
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
