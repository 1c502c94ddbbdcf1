//go:build linux

package network

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

// A stranger is a machine that is neither a node nor in Config.RoutedNetworks. If it is on a link
// of the node, it can send packets with any destination to the node.

// declareStrangerChecks drops what strangers send to addresses other than the node's own.
func (f *firewall) declareStrangerChecks(l *nft.Layout) {
	dropped := l.AddChain(RefusedStranger.chain())
	l.AddRule(dropped, count, drop)

	f.declareInboundChecks(l, nft.Goto(dropped))
	f.declareTransitChecks(l, nft.Goto(dropped))
}

// declareInboundChecks protects pods, virtual IPs and the resolver. It runs before the address
// translation, so connections to node ports and external addresses do not match.
func (f *firewall) declareInboundChecks(l *nft.Layout, dropStranger []expr.Any) {
	chain := l.AddFilterChain("inbound", nftables.ChainHookPrerouting, nftables.ChainPriorityMangle)
	l.AddRule(chain, isEstablished, accept)

	// WireGuard lets a peer answer from the address that it reports, which may be that of any machine. It must not
	// open connections as that machine.
	l.AddRule(chain, matchInputLink(wireguard.LinkName), isIPv4, nft.IPv4.Source.NotIn(f.cfg.Pods), dropStranger)

	for _, isTrusted := range [][]expr.Any{fromPod, fromTunnel, matchInputLink("lo")} {
		l.AddRule(chain, isTrusted, accept)
	}

	f.acceptRoutedNetworks(l, chain)

	// Between nodes with a plain route, packets use no tunnel, so only the source address identifies a node or a pod.
	// With encryption, they must use the tunnel: declareSourceChecks has dropped those with the source of a pod, and
	// the addresses of nodes are not accepted here.
	toPod := matchDestination(f.cfg.Pods)
	l.AddRule(chain, toPod, nft.IPv4.Source.In(f.cfg.Pods), accept)

	if !f.dropsPlainText {
		for _, set := range []string{setNodes, setOtherAddresses} {
			l.AddRule(chain, toPod, nft.IPv4.Source.Load(nft.Reg(0)), l.InSet(set), accept)
		}
	}

	for _, internal := range f.listInternalNetworks() {
		l.AddRule(chain, matchDestination(internal), dropStranger)
	}
}

// declareTransitChecks drops packets that neither come from a pod of this node nor go to a pod.
func (f *firewall) declareTransitChecks(l *nft.Layout, dropStranger []expr.Any) {
	chain := l.AddFilterChain("transit", nftables.ChainHookForward, nftables.ChainPriorityMangle)
	l.AddRule(chain, isEstablished, accept)
	l.AddRule(chain, fromPod, accept)

	for _, internal := range f.listInternalNetworks() { // checked by the chain inbound
		l.AddRule(chain, matchDestination(internal), accept)
	}

	f.acceptRoutedNetworks(l, chain)

	// Docker, Podman and libvirt connect their guests to bridges, and have their own rules.
	l.AddRule(chain, matchLinkKind(metaInputKind, "bridge"), accept)

	// The cloud's metadata service has the node's credentials. Strangers must not reach it, even through a machine that
	// stays a router.
	for _, metadata := range listMetadataNetworks() {
		l.AddRule(chain, matchDestination(metadata), dropStranger)
	}

	l.AddRule(chain, isDNAT, accept) // a node port of pods with host_network, or a port that Docker publishes
	l.AddRule(chain, fromTunnel, dropStranger)

	for _, pods := range f.dualStack(f.cfg.Pods) { // the node would masquerade its own subnet
		l.AddRule(chain, matchSource(pods), dropStranger)
	}

	l.AddRule(chain, matchLinkKind(metaOutputKind, "bridge"), accept)

	// Forwarding for pods must not make the machine an open router. One that was a router before stays one.
	if f.ownsIPv4Forwarding {
		l.AddRule(chain, isIPv4, dropStranger)
	}

	if f.ownsIPv6Forwarding {
		l.AddRule(chain, isIPv6, dropStranger)
	}
}

func (f *firewall) acceptRoutedNetworks(l *nft.Layout, chain *nftables.Chain) {
	for _, routed := range f.cfg.RoutedNetworks {
		l.AddRule(chain, matchSource(routed), accept)
	}
}

// listInternalNetworks returns the addresses of the pods, their gateway and the services.
func (f *firewall) listInternalNetworks() []netip.Prefix {
	networks := append(f.dualStack(f.cfg.Pods), hostPrefix(f.cfg.Gateway))
	if f.cfg.Services.IsValid() {
		networks = append(networks, f.dualStack(f.cfg.Services)...)
	}

	return networks
}

// NFT_META_IIFKIND and NFT_META_OIFKIND of linux/netfilter/nf_tables.h.
const (
	metaInputKind  expr.MetaKey = 26
	metaOutputKind expr.MetaKey = 27
)

func matchLinkKind(key expr.MetaKey, kind string) []expr.Any {
	return nft.MetaIs(key, encodeName(kind)...)
}

// recordForwardingOwner records that the forwarding of a family, "ipv4" or "ipv6", is off before the node turns it on.
// The node then owns the forwarding, see ownsForwarding. A file keeps that fact until the next boot.
func (c Config) recordForwardingOwner(family string) error {
	if readSysctl(family, "all", "forwarding") != "0" {
		return nil
	}

	if err := os.WriteFile(c.forwardingMark(family), nil, 0o600); err != nil {
		return fmt.Errorf("record that %s forwarding was off: %w", family, err)
	}

	return nil
}

// ownsForwarding reports whether the machine forwards packets of a family only because it is a node.
func (c Config) ownsForwarding(family string) bool {
	_, err := os.Stat(c.forwardingMark(family))
	return err == nil
}

func (c Config) forwardingMark(family string) string {
	return filepath.Join(c.RunDir, "owns-"+family+"-forwarding")
}
