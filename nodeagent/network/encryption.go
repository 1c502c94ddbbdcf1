//go:build linux

package network

import (
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/pathprobe"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// Without the setting encrypt, each pair of nodes uses WireGuard, except on the direct path between private addresses.
// A pair that has used plain text, because of an older build or encrypt = false, is unproven: it keeps its path until
// its first handshake, because a firewall may block the port of WireGuard. See decisions/0055-encryption-by-default.md.

const (
	unprovenFile = "unproven-peers.json" // their public keys

	// handshakeTime is how long the node looks for a first handshake every second. Later it does so with each assert.
	handshakeTime = 30 * time.Second
)

// needsEncryption reports whether the settings want WireGuard for a peer. probed is the choice of the path probes.
func needsEncryption(own netip.Addr, p peer, probed pathprobe.Candidate, s settings) bool {
	isLocal := probed == pathprobe.Direct && own.IsPrivate() && p.Address.IsPrivate()

	return s.isEncrypted || (s.isDefault && !isLocal)
}

// planUnproven returns the sorted keys of the unproven peers. previous is its last result.
func planUnproven(previous []string, peers []peer, hasHandshake map[wgtypes.Key]bool) (keys []string) {
	for _, p := range peers {
		_, wasUnproven := slices.BinarySearch(previous, p.key.String())

		isWaiting := wasUnproven && !hasHandshake[p.key]
		if p.isPlainOnly || isWaiting {
			keys = append(keys, p.key.String())
		}
	}

	slices.Sort(keys)

	return keys
}

// readUnproven returns what updateUnproven has saved. Without a readable file, all pairs encrypt.
func (m *mesh) readUnproven() []string {
	keys, _, err := statefile.Read[[]string](filepath.Join(m.cfg.DataDir, unprovenFile))
	if err != nil {
		m.log.Warn("saved unproven peers not read; encrypting the traffic to them", "error", err)
	}

	return keys
}

// updateUnproven sets m.unproven, and saves it. Otherwise a restart would cut off the peers behind a blocked port.
func (m *mesh) updateUnproven(peers []peer) {
	var hasHandshake map[wgtypes.Key]bool
	if len(m.unproven) > 0 {
		hasHandshake, _ = m.wireguard.ListHandshakes() // there may be no link yet, and assertWireGuard reports the rest
	}

	if m.isDefault {
		m.unproven = planUnproven(m.unproven, peers, hasHandshake)
	} else {
		m.unproven = nil
	}

	if slices.Equal(m.unproven, m.savedUnproven) {
		return
	}

	if err := statefile.Write(filepath.Join(m.cfg.DataDir, unprovenFile), m.unproven); err != nil {
		m.log.Warn("unproven peers not saved; retrying", "error", err)
		return
	}

	m.savedUnproven = m.unproven
}

// isAwaited reports whether the path to the peer becomes WireGuard with the next handshake.
func (p peer) isAwaited() bool { return p.needsEncryption && p.isUnproven && !p.isPlainOnly }

func (p peer) usesWireGuard() bool { return p.path == api.PathWireGuard }

// hasWireGuard reports whether the node needs the WireGuard link.
func (m *mesh) hasWireGuard() bool {
	return m.isEncrypted ||
		slices.ContainsFunc(m.peers, func(p peer) bool { return p.usesWireGuard() || p.isAwaited() })
}

// shouldDropPlainText reports whether no node may send the packets of pods to this one outside of WireGuard. The
// two ends of a pair change their path one after the other, so it counts what the peers report, too.
func shouldDropPlainText(s settings, peers []peer) bool {
	mayBePlain := func(p peer) bool { return !p.usesWireGuard() || p.IsOnLink || p.sendsPlainText }

	return s.isEncrypted || (len(peers) > 0 && !slices.ContainsFunc(peers, mayBePlain))
}

// listTunnelSources returns the source addresses that a peer may use in WireGuard.
func listTunnelSources(p peer, s settings) []netip.Prefix {
	sources := s.dualStack(p.Subnet)

	// Connections that the peer's edge has opened on the direct path keep the address of that machine.
	mayHaveBeenDirect := !s.isEncrypted && p.IsOnLink
	if mayHaveBeenDirect {
		for _, address := range p.otherAddresses {
			sources = append(sources, hostPrefix(address))
		}
	}

	if mayHaveBeenDirect || p.isAddressTunneled {
		sources = append(sources, hostPrefix(p.Address))
	}

	return sources
}

// listUnencrypted returns some of the peers that get plain text although they need encryption, for the node's status.
func listUnencrypted(peers []peer) (names []string) {
	for _, p := range peers {
		if p.needsEncryption && p.isUnproven && len(names) < api.MaxPathNodes {
			names = append(names, p.name)
		}
	}

	return names
}
