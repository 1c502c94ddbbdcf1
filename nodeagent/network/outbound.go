//go:build linux

package network

import (
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/cloudmetadata"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/conntable"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// The outbound checks identify a pod by the name of its link, which covers IPv4 and IPv6 and is never reused. The rules
// apply to all pod links, and setMetadata lists the exceptions: the pods with allow.metadata. Any other pod therefore
// starts without an nftables transaction.

// declareOutboundChecks refuses connections of pods to metadata services, and those above their limit.
func (f *firewall) declareOutboundChecks(l *nft.Layout) {
	refuse := l.AddRefuseChain()
	metadata := f.declareMetadataCheck(l, refuse)

	outbound := l.AddFilterChain("outbound", nftables.ChainHookPrerouting, nftables.ChainPriorityMangle)
	l.AddRule(outbound, fromPod, nft.Jump(metadata))

	// DNAT rules of other programs may translate an address from or to that of a metadata service. The chain above sees
	// the original destination, and this one checks the translated one.
	translated := l.AddFilterChain("outbound_translated", nftables.ChainHookForward, nftables.ChainPriorityMangle)
	l.AddRule(translated, fromPod, isDNAT, nft.Jump(metadata))

	// This chain exists even without a limit, because the count of refusals is read from it.
	overLimit := l.AddChain(RefusedOverLimit.chain())
	l.AddRule(overLimit, count, nft.ResetOverLimit.Note(), nft.Goto(refuse))

	if f.maxConnections > 0 {
		l.AddRule(outbound, fromPod, isFirstPacket, nft.Jump(f.declareConnectionLimit(l, overLimit)))
	}
}

const (
	// connectionSamples sets the size of the random sample from which a pod's connections are estimated. About this
	// many are sampled when the pod reaches its limit, which gives an error of about 3 %.
	connectionSamples = 1024
	// connectionPause is how long a pod above its limit can open no connection.
	connectionPause = time.Second
	// entryTimeout lets entries of setOverLimit and setRates expire, so that those of deleted pods do not pile up.
	entryTimeout = 24 * time.Hour
)

// declareConnectionLimit returns a chain that gets the first packet of each connection of a pod. A pod is in one of
// three states:
//  1. Normal: a random sample of its connections is counted in setConnections, against a limit that is scaled down
//     by the same factor. If the count exceeds that, the pod enters setPaused and setOverLimit.
//  2. In setPaused, for connectionPause: all its new connections are refused, and none is counted.
//  3. Only in setOverLimit: its next connection is always counted, because sampling would let most pass unchecked.
//     The pod is then paused again if it is still above the limit, and otherwise returns to normal.
//
// Sampling is needed because the kernel keeps a list of the counted connections, and walks it for each new one.
// Linux 6.1 also adds refused ones to it, and removes at most 9 closed ones per tick. If all were counted, a busy pod
// would reach its limit with closed connections, and a flood would fill the memory.
func (f *firewall) declareConnectionLimit(l *nft.Layout, refused *nftables.Chain) *nftables.Chain {
	l.AddSet(newLinkSet(setConnections, true))

	timeouts := map[string]time.Duration{setPaused: connectionPause, setOverLimit: entryTimeout, setRates: entryTimeout}
	for name, timeout := range timeouts {
		set := newLinkSet(name, true)
		set.HasTimeout = true
		set.Timeout = timeout
		l.AddSet(set)
	}

	oneIn := max(1, f.maxConnections/connectionSamples)
	isSample := []expr.Any{
		&expr.Numgen{Register: nft.Reg(0), Modulus: oneIn, Type: unix.NFT_NG_RANDOM},
		&expr.Cmp{Register: nft.Reg(0), Data: make([]byte, 4)},
	}

	counted := l.AddChain("count_connection")
	l.AddRule(counted, loadInputLink, l.HasMoreConnections(setConnections, f.maxConnections/oneIn),
		l.Remember(setOverLimit), l.Remember(setPaused), nft.Goto(refused))
	l.AddRule(counted, loadInputLink, l.Forget(setOverLimit))

	// Closed connections are not counted, but keep their entry in the table for a while. This rate limits those of one
	// pod to two shares. The burst is above one share, so that it does not refuse what the count accepts.
	perSecond := max(1, 2*f.maxConnections/conntable.ShortTimeWait)
	isTooFast := l.IsFasterThan(setRates, perSecond, f.maxConnections*3/2)

	chain := l.AddChain("limit_connections")
	l.AddRule(chain, loadInputLink, isTooFast, nft.Goto(refused))
	l.AddRule(chain, loadInputLink, l.InSet(setPaused), nft.Goto(refused))
	l.AddRule(chain, loadInputLink, l.InSet(setOverLimit), nft.Goto(counted))
	l.AddRule(chain, isSample, nft.Goto(counted))

	return chain
}

// declareMetadataCheck returns a chain for packets of pods. It also stops connections that were opened
// while the table was missing.
func (f *firewall) declareMetadataCheck(l *nft.Layout, refuse *nftables.Chain) *nftables.Chain {
	l.AddSet(newLinkSet(setMetadata, false))

	pass := nft.Verdict(expr.VerdictReturn)
	toMetadata := l.AddChain("to_metadata")
	l.AddRule(toMetadata, isReply, pass) // the load balancers of some clouds check health from these addresses
	l.AddRule(toMetadata, loadInputLink, l.InSet(setMetadata), pass)

	refused := l.AddChain(RefusedMetadata.chain())
	l.AddRule(refused, count, nft.ResetDenied.Note(), nft.Goto(refuse))
	l.AddRule(toMetadata, nft.Goto(refused))

	chain := l.AddChain("check_metadata")

	// The gateway of the pods is link-local, like most metadata services, so internal networks must pass first.
	for _, internal := range f.listInternalNetworks() {
		l.AddRule(chain, matchDestination(internal), pass)
	}

	for _, metadata := range listMetadataNetworks() {
		l.AddRule(chain, matchDestination(metadata), nft.Goto(toMetadata))
	}

	return chain
}

// nat64 is the well-known prefix of gateways from IPv6 to IPv4 (RFC 6052).
var nat64 = netip.MustParsePrefix("64:ff9b::/96")

// listMetadataNetworks returns the networks of the metadata services, also as NAT64 translates them.
func listMetadataNetworks() []netip.Prefix {
	networks := slices.Clone(cloudmetadata.Networks)
	for _, network := range cloudmetadata.Networks {
		if network.Addr().Is4() {
			networks = append(networks, api.EmbedIPv4Network(nat64, network))
		}
	}

	return networks
}

func newLinkSet(name string, isDynamic bool) nftables.Set {
	return nftables.Set{
		Name:         name,
		KeyType:      nftables.TypeIFName,
		KeyByteOrder: binaryutil.NativeEndian,
		Dynamic:      isDynamic,
	}
}

// IP_CT_DIR_ORIGINAL and IP_CT_DIR_REPLY of linux/netfilter/nf_conntrack_tuple_common.h.
const (
	directionOriginal = 0
	directionReply    = 1
)

var (
	loadInputLink = []expr.Any{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: nft.Reg(0)}}

	isReply = []expr.Any{
		&expr.Ct{Key: expr.CtKeyDIRECTION, Register: nft.Reg(0)},
		&expr.Cmp{Register: nft.Reg(0), Data: []byte{directionReply}},
	}

	isOriginal = []expr.Any{
		&expr.Ct{Key: expr.CtKeyDIRECTION, Register: nft.Reg(0)},
		&expr.Cmp{Register: nft.Reg(0), Data: []byte{directionOriginal}},
	}

	// isFirstPacket matches a packet whose conntrack entry is not confirmed yet. The state new would not do: all
	// packets of a UDP flow without replies have it, and Linux 6.1 would count some of them twice.
	isFirstPacket = nft.CtLacks(expr.CtKeySTATUS, nft.StatusConfirmed)
)

// connectionShares is the number of pods that can fill the node's connection table together.
const connectionShares = 8

// readMaxConnections returns how many connections one pod may open. It is 0 until the first rule has
// made the kernel load its module for connection tracking.
func readMaxConnections() uint32 { return conntable.ReadSize() / connectionShares }
