//go:build linux

package proxy

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// A frontend is an address and port of a service. It has a number of slots, each with the address of a pod, and a new
// connection picks one slot. Below, SERVICES and PODS are the cluster's ranges, SUBNET is this node's part of PODS,
// POOL has the external addresses, and NODE_NETWORKS the addresses with node ports (all, if none are set).
// NODE is the unspecified address, which stands for any address of the node in the key of a node port.

// The table in the syntax of nft. N is a number of slots, KIND is random or sticky:
//
//	table ip clusterd {
//	  map frontends { type ipv4_addr . inet_proto . inet_service : verdict }  # → jump KINDN or node_KINDN
//	  map KINDN     { type ipv4_addr . inet_proto . inet_service . classid : ipv4_addr . inet_service }
//	  map addresses { type ipv4_addr : verdict }                              # all_ports → jump all_KINDN
//	  map all_KINDN { type ipv4_addr . classid : ipv4_addr }
//	  set closed    { type ipv4_addr . inet_proto . inet_service }            # no pods: reject
//	  set hairpin   { type ipv4_addr . ipv4_addr }                            # every pod of this node, twice
//	  chain prerouting  { type nat hook prerouting priority dstnat; jump services }
//	  chain output      { type nat hook output priority dstnat; jump services }
//	  chain services    { ip daddr . meta l4proto . th dport vmap @frontends
//	                      ip daddr SERVICES goto all_ports
//	                      ip daddr 127.0.0.0/8 return; ip daddr POOL return; ip daddr NODE_NETWORKS goto node_ports }
//	  chain all_ports   { ip daddr . meta l4proto . th dport @closed return; ip daddr vmap @addresses }
//	  chain all_KINDN   { meta priority set …; dnat to ip daddr . meta priority map @all_KINDN }
//	  chain node_ports  { fib daddr type local NODE . meta l4proto . th dport vmap @frontends }
//	  chain randomN     { meta priority set numgen random mod N
//	                      dnat ip to ip daddr . meta l4proto . th dport . meta priority map @randomN }
//	  chain node_randomN                                                      # NODE instead of ip daddr
//	  chain stickyN, node_stickyN                                             # jhash ip saddr mod N
//	  chain postrouting { type nat hook postrouting priority srcnat
//	                      ip saddr . ip daddr @hairpin masquerade
//	                      ct status dnat ip saddr != PODS ip daddr PODS ip daddr != SUBNET masquerade
//	                                                                          # UDP: to a port above that of VXLAN
//	                      ip saddr SUBNET ip daddr != PODS masquerade }
//	  chain forward     { type filter hook forward;  ct state invalid ip saddr PODS drop
//	                      ip daddr SERVICES goto refuse; ct state new … @closed goto refuse }
//	  chain local       { type filter hook output;   the same }
//	  chain input       { type filter hook input;    ct state invalid ip saddr PODS drop
//	                      ct state new jump closed_ports }
//	  chain closed_ports { … as in services; ip daddr NODE_NETWORKS NODE … @closed goto refuse }
//	  chain refuse      { meta l4proto tcp reject with tcp reset; reject with icmp port-unreachable }
//	}
//
// If pods have IPv6 addresses, the table ip6 clusterd has the same rules for them.
//
// One lookup finds out whether a connection is to a service, and a second one selects the
// pod, regardless of the number of services. A connection from outside the pod network keeps
// its source address if the pod is on this node. Otherwise it gets the node's address, so
// that the answer returns through this node.
//
// A transaction can move a frontend to another map between the two lookups of a packet, so that the second one
// finds nothing. The verdict is therefore jump and not goto: the packet returns, and the next rule repeats the
// first lookup. A packet that a stalled CPU holds across two such transactions can still be refused.
// The second lookup is repeated, too, because before Linux 6.17 a lookup can miss an element that is being replaced.
// AddRuleTwice adds these repetitions, which the listing above leaves out.
//
// Administrators save all firewall rules of a machine in a file and load them at boot. So nft
// must be able to load what it prints:
//   - No name may be a keyword of nft.
//   - A key cannot have a constant, so NODE is `ip daddr & 0.0.0.0`.
//   - A key cannot have a random number, whose type has no name. So the slot is stored in the
//     packet's priority. Forwarding overwrites the priority. Only the first packet of a
//     connection that the node itself opens keeps it.
const tableName = "clusterd"

const (
	setFrontends = "frontends"
	setAddresses = "addresses"
	setClosed    = "closed"
	setHairpin   = "hairpin"
)

// stickySeed is the seed of the hash that selects the slot of a client. It is the same on
// every node.
const stickySeed = 0x636c7573

// slotMap is the map, and the chain, for the frontends with one number of slots.
type slotMap struct {
	slots    int
	isSticky bool
	isAny    bool // for the protocol Any: keys and values have no ports
}

func slotMapOf(f Frontend, b Balance) slotMap {
	return slotMap{slots: len(b.Slots), isSticky: b.Sticky, isAny: f.Protocol == Any}
}

// listSlotMaps returns all slot maps of a table.
func listSlotMaps() (all []slotMap) {
	for _, slots := range slotCounts {
		for _, isAny := range []bool{false, true} {
			all = append(all, slotMap{slots: slots, isAny: isAny}, slotMap{slots: slots, isSticky: true, isAny: isAny})
		}
	}

	return all
}

func (m slotMap) name() string {
	kind := "random"
	if m.isSticky {
		kind = "sticky"
	}

	if m.isAny {
		kind = "all_" + kind
	}

	return fmt.Sprint(kind, m.slots)
}

// chainOf returns the chain that sends a frontend's connections to pods.
func chainOf(f Frontend, b Balance) string {
	name := slotMapOf(f, b).name()
	if f.IP.IsUnspecified() {
		return "node_" + name
	}

	return name
}

// layout declares the table of one family.
type layout struct {
	*nft.Layout
	nft.Family
	ranges
	settings
}

func (l layout) declare() {
	frontend := nftables.MustConcatSetType(l.Address, nftables.TypeInetProto, nftables.TypeInetService)
	l.AddSet(nftables.Set{Name: setFrontends, IsMap: true, KeyType: frontend, DataType: nftables.TypeVerdict})
	l.AddSet(nftables.Set{Name: setAddresses, IsMap: true, KeyType: l.Address, DataType: nftables.TypeVerdict})
	l.AddSet(nftables.Set{Name: setClosed, KeyType: frontend})
	l.AddSet(nftables.Set{Name: setHairpin, KeyType: nftables.MustConcatSetType(l.Address, l.Address)})

	l.addServices()

	for _, m := range listSlotMaps() {
		if m.isAny {
			l.addAddressSlots(m)
		} else {
			l.addSlots(m)
		}
	}

	l.addMasquerading()
	l.addRefusals()
}

func (l layout) addServices() {
	services := l.AddChain("services")
	nodePorts := l.AddChain("node_ports")
	allPorts := l.AddChain("all_ports")
	follow := l.Find(setFrontends, unix.NFT_REG_VERDICT)

	l.AddRuleTwice(services, l.loadFrontend(), follow)
	l.AddRule(services, l.Destination.In(l.services), nft.Goto(allPorts))
	l.addNodePortRule(services, nft.Goto(nodePorts))

	// A listed port whose target no pod has is refused, and not forwarded to the port with its own number.
	l.AddRule(allPorts, l.loadFrontend(), l.InSet(setClosed), nft.Verdict(expr.VerdictReturn))
	l.AddRuleTwice(allPorts, l.Destination.Load(nft.Reg(0)), l.Find(setAddresses, unix.NFT_REG_VERDICT))

	isLocal := nft.FibIs(expr.Fib{FlagDADDR: true, ResultADDRTYPE: true}, unix.RTN_LOCAL)
	l.AddRuleTwice(nodePorts, isLocal, l.loadNodePort(), follow)

	prerouting := l.AddNATChain("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest)
	l.AddRule(prerouting, nft.Jump(services))

	output := l.AddNATChain("output", nftables.ChainHookOutput, nftables.ChainPriorityNATDest)
	l.AddRule(output, nft.Jump(services))
}

// Packets from loopback addresses cannot leave the node, so these have no node ports.
var (
	loopback  = netip.MustParsePrefix("127.0.0.0/8")
	loopback6 = netip.MustParsePrefix("::1/128")
)

// addNodePortRule ends a chain with a rule for the addresses that have node ports.
func (l layout) addNodePortRule(chain *nftables.Chain, rule ...[]expr.Any) {
	for _, p := range []netip.Prefix{loopback, loopback6} {
		if l.isOfFamily(p.Addr()) {
			l.AddRule(chain, l.Destination.In(p), nft.Verdict(expr.VerdictReturn))
		}
	}

	// The external addresses of the pool serve only the ports of their own services, even if this node holds them.
	for _, r := range l.pool {
		if l.isOfFamily(r.First) {
			l.AddRule(chain, l.Destination.Between(r.First, r.Last), nft.Verdict(expr.VerdictReturn))
		}
	}

	for _, p := range l.nodeNetworks {
		if l.isOfFamily(p.Addr()) {
			l.AddRule(chain, append([][]expr.Any{l.Destination.In(p)}, rule...)...)
		}
	}

	if len(l.nodeNetworks) == 0 {
		l.AddRule(chain, rule...)
	}
}

// addSlots adds the map and the chains that select a pod from a number of slots.
func (l layout) addSlots(m slotMap) {
	name := m.name()
	l.AddSet(nftables.Set{
		Name:  name,
		IsMap: true,
		KeyType: nftables.MustConcatSetType(
			l.Address, nftables.TypeInetProto, nftables.TypeInetService, nftables.TypeClassID,
		),
		DataType: nftables.MustConcatSetType(l.Address, nftables.TypeInetService),
	})

	// The slot is the last part of the key. The address takes l.Words registers, and protocol and port take one each.
	loadSlot := []expr.Any{&expr.Meta{Key: expr.MetaKeyPRIORITY, Register: nft.Reg(l.Words + 2)}}
	dnat := append(l.Find(name, nft.Reg(0)),
		&expr.NAT{
			Type:        expr.NATTypeDestNAT,
			Family:      uint32(l.Table),
			RegAddrMin:  nft.Reg(0),
			RegProtoMin: nft.Reg(l.Words),
			Specified:   true,
		})

	l.AddRuleTwice(l.AddChain(name), l.chooseSlot(m), l.loadFrontend(), loadSlot, dnat)
	l.AddRuleTwice(l.AddChain("node_"+name), l.chooseSlot(m), l.loadNodePort(), loadSlot, dnat)
}

// addAddressSlots is addSlots for the protocol Any. It translates only the address.
func (l layout) addAddressSlots(m slotMap) {
	name := m.name()
	l.AddSet(nftables.Set{
		Name:     name,
		IsMap:    true,
		KeyType:  nftables.MustConcatSetType(l.Address, nftables.TypeClassID),
		DataType: l.Address,
	})

	loadSlot := []expr.Any{&expr.Meta{Key: expr.MetaKeyPRIORITY, Register: nft.Reg(l.Words)}}
	dnat := append(l.Find(name, nft.Reg(0)),
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(l.Table), RegAddrMin: nft.Reg(0)})

	l.AddRuleTwice(l.AddChain(name), l.chooseSlot(m), l.Destination.Load(nft.Reg(0)), loadSlot, dnat)
}

func (l layout) addMasquerading() {
	post := l.AddNATChain("postrouting", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)

	from := l.Source
	to := l.Destination
	isDNAT := nft.CtHas(expr.CtKeySTATUS, nft.StatusDNAT)
	toOtherNode := slices.Concat(isDNAT, from.NotIn(l.pods), to.In(l.pods), to.NotIn(l.subnet))

	// Source ports are random, as with --random-fully in kube-proxy. Otherwise concurrent connections may get the same
	// port, and the kernel drops the first packet of one of them.
	masquerade := []expr.Any{&expr.Masq{FullyRandom: true}}

	// A pod that reaches itself through a service (hairpin) must see another source, or its reply would bypass the NAT.
	l.AddRule(post, from.Load(nft.Reg(0)), to.Load(nft.Reg(l.Words)), l.InSet(setHairpin), masquerade)
	l.AddRule(post, toOtherNode, nft.MasqueradeUDP(api.VXLANPort+1)) // that node would drop replies to VXLAN's port
	l.AddRule(post, toOtherNode, masquerade)
	l.AddRule(post, from.In(l.subnet), to.NotIn(l.pods), masquerade)
}

// addRefusals rejects connections to services without pods, and to unused virtual IPs.
func (l layout) addRefusals() {
	refuse := nft.Goto(l.AddRefuseChain())
	isNew := nft.CtHas(expr.CtKeySTATE, expr.CtStateBitNEW)
	isInvalid := nft.CtHas(expr.CtKeySTATE, expr.CtStateBitINVALID)

	addFilter := func(name string, hook *nftables.ChainHook) *nftables.Chain {
		chain := l.AddFilterChain(name, hook, nftables.ChainPriorityFilter)
		// The kernel does not translate packets back that belong to no known connection. A client
		// would receive them from the pod's own address and reset its connection.
		l.AddRule(chain, isInvalid, l.Source.In(l.pods), nft.Verdict(expr.VerdictDrop))

		return chain
	}
	for _, chain := range []*nftables.Chain{
		addFilter("forward", nftables.ChainHookForward),
		addFilter("local", nftables.ChainHookOutput),
	} {
		// These hooks run after DNAT, so a packet that still has the address of a service has found no pod.
		l.AddRule(chain, l.Destination.In(l.services), refuse)
		l.AddRule(chain, isNew, l.loadFrontend(), l.InSet(setClosed), refuse)
	}

	closedPorts := l.AddChain("closed_ports")
	l.addNodePortRule(closedPorts, l.loadNodePort(), l.InSet(setClosed), refuse)
	l.AddRule(addFilter("input", nftables.ChainHookInput), isNew, nft.Jump(closedPorts))
}

// loadFrontend loads the key of the frontend at the packet's destination.
func (l layout) loadFrontend() []expr.Any {
	return append(l.Destination.Load(nft.Reg(0)), nft.LoadPort(l.Words)...)
}

// loadNodePort loads the key of a node port, which has the unspecified address.
func (l layout) loadNodePort() []expr.Any {
	unspecified := append(l.Destination.Load(nft.Reg(0)), nft.Mask(nft.Reg(0), make([]byte, l.Address.Bytes)))
	return append(unspecified, nft.LoadPort(l.Words)...)
}

// chooseSlot stores a slot number in the packet's priority: at random, or by the hash of
// the client's address.
func (l layout) chooseSlot(m slotMap) []expr.Any {
	reg := nft.Reg(0)
	store := &expr.Meta{Key: expr.MetaKeyPRIORITY, SourceRegister: true, Register: reg}
	if !m.isSticky {
		return []expr.Any{&expr.Numgen{Register: reg, Modulus: uint32(m.slots), Type: unix.NFT_NG_RANDOM}, store}
	}

	return append(l.Source.Load(reg),
		&expr.Hash{
			SourceRegister: reg,
			DestRegister:   reg,
			Length:         l.Address.Bytes,
			Modulus:        uint32(m.slots),
			Seed:           stickySeed,
			Type:           expr.HashTypeJenkins,
		},
		store)
}
