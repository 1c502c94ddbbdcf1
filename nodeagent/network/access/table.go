//go:build linux

package access

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// An access list names the peers that a pod may connect to ("to"), or accept connections from ("from"). Its owner is
// the workload or namespace that declares it. The subject is the pod whose list applies: the source for "to", and the
// destination for "from". The peer is the other end.
//
// The lists are not in the rules, but in the elements of maps and sets. There, a number stands for each workload and
// namespace. The first packet of a connection is checked for "to" and then for "from", each time in three steps:
//  1. A map turns the subject's address into the number of the owner. A subject that is not in the map has no list.
//  2. The number is stored in the packet's priority field, which serves as a variable until the check ends. This is
//     needed because the nft command cannot print a key that contains the result of another lookup.
//  3. The stored number is looked up in the sets of permissions, mostly with an address. A match passes the check.
//
// AddRuleTwice repeats a lookup that can miss while an element is being replaced.

// tableName is the name of two tables with the same rules, one for each version of IP.
const tableName = "clusterd_access"

// Maps from the address of a pod to a number, and the set of the nodes' addresses.
const (
	mapWorkloads  = "workloads"
	mapNamespaces = "namespaces"
	mapOwners     = "owners" // of the pod's list; one map for each direction
	setNodes      = "nodes"
)

// Sets of permissions, with their keys, in which a dot joins a number and an address. Each set exists for both
// directions, with and without a protocol and port at the end of the key.
//
// A node needs only the permissions that concern its own pods. So between pods, the key has the address of the end that
// is on this node: the peer in permitLocal, and the subject in permitRemote.
const (
	permitPods    = "all_pods"     // owner
	permitNodes   = "all_nodes"    // owner
	permitRelayed = "relayed"      // owner; see netpolicy.List.IsExposed
	permitLocal   = "local_peers"  // owner . peer on this node
	permitRemote  = "remote_peers" // workload or namespace of the peer . subject on this node
	permitOutside = "outside"      // owner . address; see api.Peer.ExcludesNodes
	permitPublic  = "internet"     // owner; see api.Peer.ExcludesPrivate
)

// permitNetworks returns the set for networks of one prefix length: owner . network. In one set
// of ranges they could not overlap, and the kernel would copy it for each change.
func permitNetworks(bits int) string { return fmt.Sprint("networks", bits) }

const withPort = "_by_port"

// qualify returns the name of a set or chain for a direction.
func qualify(d netpolicy.Direction, name string) string { return string(d) + "_" + name }

// chainDenied counts the refused connections of a direction in its last rule.
const chainDenied = "denied"

// shape is what the rules of one table depend on.
type shape struct {
	family       nft.Family
	pods, subnet netip.Prefix   // of all pods, and of those on this node; invalid if pods do not use the family
	resolver     netip.AddrPort // IPv4
	lengths      []int          // prefix lengths of networks, first that of a single address
}

var (
	accept = nft.Verdict(expr.VerdictAccept)
	drop   = nft.Verdict(expr.VerdictDrop)

	isEstablished = nft.CtHas(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)
	isDNAT        = nft.CtHas(expr.CtKeySTATUS, nft.StatusDNAT)

	loadNumber  = []expr.Any{&expr.Meta{Key: expr.MetaKeyPRIORITY, Register: nft.Reg(0)}}
	storeNumber = []expr.Any{&expr.Meta{Key: expr.MetaKeyPRIORITY, Register: nft.Reg(0), SourceRegister: true}}
)

// builder declares a table.
type builder struct {
	*nft.Layout
	shape
	allowed, refuse *nftables.Chain
}

// declare adds the chains, sets and rules of the table to a layout.
func (s shape) declare(l *nft.Layout) {
	b := builder{Layout: l, shape: s}
	b.allowed = l.AddChain("allowed")
	b.refuse = l.AddRefuseChain()

	// The chain "allowed" only clears the priority. It does not accept, so the packet returns to its next check.
	b.AddRule(b.allowed, []expr.Any{&expr.Immediate{Register: nft.Reg(0), Data: make([]byte, 4)}}, storeNumber)

	forward := b.AddFilterChain("forward", nftables.ChainHookForward, nftables.ChainPriorityFilter)
	input := b.AddFilterChain("input", nftables.ChainHookInput, nftables.ChainPriorityFilter)

	source := s.family.Source
	destination := s.family.Destination
	if s.family.Table == nftables.TableFamilyIPv6 {
		b.AddRule(input, nft.MetaIs(expr.MetaKeyL4PROTO, unix.IPPROTO_ICMPV6), accept) // neighbour discovery
		b.dropUnknownAddresses(input, expr.MetaKeyIIFNAME, source)
		b.dropUnknownAddresses(forward, expr.MetaKeyIIFNAME, source)
		b.dropUnknownAddresses(forward, expr.MetaKeyOIFNAME, destination)
	} else {
		b.acceptQueries(input)
	}

	if !s.pods.IsValid() {
		return // no pod has an address of this IP version, so no list applies
	}

	b.addMap(mapWorkloads)
	b.addMap(mapNamespaces)
	b.AddSet(nftables.Set{Name: setNodes, KeyType: s.family.Address})

	// A connection from a pod to its own node passes the input hook, which needs toNode. The reverse has no
	// counterpart, because connections from a node to its own pods are not checked.
	to, toNode := check{builder: b, direction: netpolicy.To, subject: source, peer: destination}.declare()
	from, _ := check{builder: b, direction: netpolicy.From, subject: destination, peer: source}.declare()

	// This node relays an outside client to a pod on another node by masquerading it, so only this node can check the
	// client. A pod that it does not know yet would pass as one without a list, so the packet is dropped until then.
	relay := b.AddChain("relay")
	b.AddRuleTwice(relay, b.findNumber(mapWorkloads, destination), nft.Goto(b.allowed))
	b.AddRule(relay, drop)

	isMasqueraded := slices.Concat(isDNAT, source.NotIn(s.pods), destination.In(s.pods), destination.NotIn(s.subnet))

	// A change of a rule does not end open connections (decision 54).
	b.AddRule(forward, isEstablished, accept)
	b.AddRule(forward, isMasqueraded, nft.Jump(relay))
	b.AddRule(forward, nft.Jump(to))
	b.AddRule(forward, nft.Jump(from))

	b.AddRule(input, isEstablished, accept)
	b.AddRuleTwice(input, b.findNumber(qualify(netpolicy.To, mapOwners), source), nft.Goto(toNode))
}

// acceptQueries lets all pods use the resolver.
func (b builder) acceptQueries(input *nftables.Chain) {
	toResolver := b.family.Destination.In(singleAddress(b.resolver.Addr()))
	for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
		b.AddRule(input, toResolver, nft.PortIs(protocol, b.resolver.Port()), accept)
	}
}

// dropUnknownAddresses drops packets on the links of pods whose IPv6 address does not identify
// the pod, such as a link-local one.
func (b builder) dropUnknownAddresses(chain *nftables.Chain, link expr.MetaKey, address nft.Field) {
	match := nft.IsPodLink(link)
	if b.subnet.IsValid() {
		match = append(match, address.NotIn(b.subnet)...)
	}

	b.AddRule(chain, match, drop)
}

func (b builder) addMap(name string) {
	b.AddSet(nftables.Set{Name: name, IsMap: true, KeyType: b.family.Address, DataType: nftables.TypeClassID})
}

// findNumber matches if a map has the address, and stores its number for the next lookups.
func (b builder) findNumber(name string, address nft.Field) []expr.Any {
	return slices.Concat(address.Load(nft.Reg(0)), b.Find(name, nft.Reg(0)), storeNumber)
}

// check declares the sets and chains of one direction.
type check struct {
	builder
	direction     netpolicy.Direction
	subject, peer nft.Field
}

// declare returns the first chain, and the chain for peers that are nodes. Both return if the
// connection is allowed.
//
// The first chain lets a subject without a list pass. Otherwise it stores the number of the list's owner, and goes to
// "list". That passes peers in the cluster on to "node" or "pod", and checks outside addresses itself. A matching
// permission leads to "allowed", and a known peer without one to "denied".
func (c check) declare() (first, node *nftables.Chain) {
	owners := qualify(c.direction, mapOwners)
	c.addMap(owners)

	for _, bits := range c.lengths {
		c.addPermits(permitNetworks(bits), c.family.Address)
	}

	denied := c.addChain(chainDenied)
	// Invalid packets are dropped, because a reset could end an allowed connection.
	c.AddRule(denied, nft.CtHas(expr.CtKeySTATE, expr.CtStateBitINVALID), drop)
	c.AddRule(denied, []expr.Any{&expr.Counter{}}, nft.ResetDenied.Note(), nft.Goto(c.refuse))

	node = c.addNodeChain(denied)
	pod := c.addPodChain(denied)

	list := c.addChain("list")
	c.AddRule(list, c.peer.Load(nft.Reg(0)), c.InSet(setNodes), nft.Goto(node))
	c.AddRule(list, c.peer.In(c.pods), nft.Goto(pod))

	for _, bits := range c.lengths {
		c.allowNetworks(list, bits)
	}

	c.addPermits(permitOutside, c.family.Address)
	c.allow(list, permitOutside, nil, c.peer.Load(nft.Reg(1)))

	// This comes after the other permissions, which may name a private address.
	for _, private := range netpolicy.PrivateNetworks {
		if private.Addr().BitLen() == c.lengths[0] {
			c.AddRule(list, c.peer.In(private), nft.Goto(denied))
		}
	}

	c.addPermits(permitPublic)
	c.allow(list, permitPublic, nil, nil)
	c.AddRule(list, nft.Goto(denied))

	first = c.addChain("check")
	c.AddRuleTwice(first, c.findNumber(owners, c.subject), nft.Goto(list))

	return first, node
}

func (c check) addNodeChain(denied *nftables.Chain) *nftables.Chain {
	chain := c.addChain("node")
	c.addPermits(permitNodes)
	c.allow(chain, permitNodes, nil, nil)

	// Only single addresses match a node. A pod that connects through a node port arrives with the address of
	// a node, so if wider networks matched nodes, any pod could pass as an outside client (decision 54).
	c.allowNetworks(chain, c.lengths[0])

	// A node that relays a client hides its address, and has checked the client itself. So nodes may connect to the
	// ports that the list opens to clients other than pods.
	if c.direction == netpolicy.From {
		c.AddRule(chain, isDNAT, nft.Goto(denied)) // at a node port, the other node is the client
		c.addPermits(permitRelayed)
		c.allow(chain, permitRelayed, nil, nil)
	}

	c.AddRule(chain, nft.Goto(denied))

	return chain
}

// addPodChain returns the chain for connections whose peer is a pod.
//
// Each findNumber replaces the stored number for all later rules, so their order matters. The number is that of:
//  1. the owner of the list, on entry;
//  2. the subject's workload, for the second lookup of permitLocal;
//  3. the peer's workload, on entry to "known_pod";
//  4. the peer's namespace, for the second lookup of permitRemote.
func (c check) addPodChain(denied *nftables.Chain) *nftables.Chain {
	chain := c.addChain("pod")
	c.addPermits(permitPods)
	c.addPermits(permitLocal, c.family.Address)
	c.addPermits(permitRemote, c.family.Address)
	peer := c.peer.Load(nft.Reg(1))
	subject := c.subject.Load(nft.Reg(1))

	c.allow(chain, permitPods, nil, nil)   // key: owner
	c.allow(chain, permitLocal, nil, peer) // key: owner . peer
	// Pods of one workload also reach each other if the owner of their list is a namespace.
	c.allow(chain, permitLocal, c.findNumber(mapWorkloads, c.subject), peer)

	known := c.addChain("known_pod")
	c.allow(known, permitRemote, nil, subject)
	c.allow(known, permitRemote, c.findNumber(mapNamespaces, c.peer), subject)
	c.AddRule(known, nft.Goto(denied))

	c.AddRule(chain, c.findNumber(mapWorkloads, c.peer), nft.Goto(known))
	c.AddRule(chain, drop) // a new pod on another node, which is known when the client repeats its packet

	return chain
}

func (c check) addChain(name string) *nftables.Chain { return c.AddChain(qualify(c.direction, name)) }

// addPermits adds the two sets of a permission. Their keys are a number and an optional address.
func (c check) addPermits(name string, address ...nftables.SetDatatype) {
	name = qualify(c.direction, name)
	key := append([]nftables.SetDatatype{nftables.TypeClassID}, address...)
	c.AddSet(nftables.Set{Name: name, KeyType: nftables.MustConcatSetType(key...)})
	c.AddSet(nftables.Set{
		Name:    name + withPort,
		KeyType: nftables.MustConcatSetType(append(key, nftables.TypeInetProto, nftables.TypeInetService)...),
	})
}

// allow adds the rules that go to "allowed" if a permission has the packet's key, with or without its port. The key is
// a number and an address. A nil findNumber keeps the stored number, and a nil loadAddress leaves the address out.
func (c check) allow(chain *nftables.Chain, name string, findNumber, loadAddress []expr.Any) {
	name = qualify(c.direction, name)
	words := 1 // length of the key so far in 32-bit registers; the port follows it
	if loadAddress != nil {
		words += c.family.Words
	}

	key := slices.Concat(findNumber, loadNumber, loadAddress)
	c.AddRule(chain, key, c.InSet(name), nft.Goto(c.allowed))
	c.AddRule(chain, key, nft.LoadPort(words), c.InSet(name+withPort), nft.Goto(c.allowed))
}

func (c check) allowNetworks(chain *nftables.Chain, bits int) {
	mask := nft.Mask(nft.Reg(1), net.CIDRMask(bits, c.lengths[0])) // lengths[0] is 32 or 128
	loadNetwork := append(c.peer.Load(nft.Reg(1)), mask)
	c.allow(chain, permitNetworks(bits), nil, loadNetwork)
}

func singleAddress(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }
