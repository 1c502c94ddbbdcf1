//go:build linux

package network

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/pathprobe"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

const (
	tunnelPrefix = "clusterd-" // of the names of both tunnel links
	keyFile      = "wireguard.key"

	// Bytes that a tunnel adds to each packet.
	vxlanOverhead     = 50
	wireguardOverhead = 80

	ethernetMTU = 1500
	minMTU      = 1280 // of IPv6
	maxMTU      = 9216 // of switches; the node's address may also be on lo, which has 65536
)

// mesh connects the node to the other nodes, its peers. To assert something means to bring the kernel to the wanted
// state, whatever it has now.
type mesh struct {
	cfg       Config
	log       hclog.Logger
	nl        *netlink.Handle
	leases    *leases
	firewall  *firewall
	wireguard *wireguard.Device
	socket    *probeSocket
	prober    *pathprobe.Prober
	mtuProber *pathprobe.MTUProber

	unproven      []string  // see planUnproven
	savedUnproven []string  // what the file has
	handshakesDue time.Time // until then, a first handshake is likely
	hasWarned     bool      // of a failure of WireGuard that no route depends on

	// Results of the last assert:
	settings
	peers  []peer
	links  tunnelLinks
	routes []route
	mtus   map[netip.Addr]int // of the peers with a smaller MTU than their link
}

// RemoveKey deletes the WireGuard key below Config.DataDir, if there is one. The next Open creates another. For its
// peers the node is then a new one, which encrypts from the start, so it forgets which of them are unproven.
func RemoveKey(dataDir string) error {
	return errors.Join(
		atomicfile.Remove(filepath.Join(dataDir, unprovenFile)),
		atomicfile.Remove(filepath.Join(dataDir, keyFile)),
	)
}

// openMesh changes nothing in the kernel. The namespace for probes must exist.
func (n *Network) openMesh() (_ *mesh, err error) {
	m := &mesh{cfg: n.cfg, log: n.log, nl: n.nl, leases: n.leases}
	m.unproven = m.readUnproven()
	m.savedUnproven = m.unproven

	m.wireguard, err = wireguard.Open(filepath.Join(n.cfg.DataDir, keyFile), filepath.Join(n.cfg.RunDir, "wg.sock"))
	if err != nil {
		return nil, err
	}

	if m.socket, err = openProbeSocket(filepath.Join(n.dir(ProbeUID), "net"), n.cfg.Subnet); err != nil {
		return nil, fmt.Errorf("sockets for path probes: %w", err)
	}

	if m.firewall, err = openFirewall(n.cfg); err != nil {
		m.socket.close()
		return nil, err
	}

	m.prober = pathprobe.New(pathprobe.Config{
		File:    filepath.Join(n.cfg.DataDir, "paths.json"),
		Send:    m.socket.send,
		Changed: n.requestAssert,
		Log:     n.log,
	})
	m.mtuProber = pathprobe.NewMTUProber(pathprobe.MTUConfig{
		File:    filepath.Join(n.cfg.DataDir, "path-mtus.json"),
		Send:    m.socket.sendRouted,
		Changed: n.requestAssert,
		Log:     n.log,
	})

	return m, nil
}

// handleProbe passes a message to both probers. Each ignores the types of the other.
func (m *mesh) handleProbe(from netip.Addr, message []byte) {
	m.prober.Receive(from, message)
	m.mtuProber.Receive(from, message)
}

func (m *mesh) close() {
	m.socket.close()
	m.firewall.table.Close()
}

// assert configures the firewall and the tunnels, and computes the routes that the node needs. Call it in the node's
// network namespace.
//
// The routes are stored in m.routes, and are valid even after an error. hasPeers is whether the peers are known yet.
func (m *mesh) assert(peers []peer, hasPeers bool, s settings) error {
	// Record whether the machine had forwarding on by itself. That must happen before the node turns it on.
	ownerErr := m.cfg.recordForwardingOwner("ipv4")

	var ipv6Err error
	if s.ipv6.IsValid() {
		ownerErr = errors.Join(ownerErr, m.cfg.recordForwardingOwner("ipv6"))

		if err := enableIPv6Forwarding(); err != nil {
			// The rest continues without IPv6, so that pods can still reach each other with IPv4.
			s.ipv6 = netip.Prefix{}
			ipv6Err = fmt.Errorf("enable IPv6, which the cluster's network requires: %w", err)
		}
	}

	m.settings = s
	if hasPeers {
		m.updateUnproven(peers)
	}

	m.peers = m.choosePaths(slices.Clone(peers))
	tunnelErr := m.assertTunnels() // also sets m.mtus

	m.links = tunnelLinks{vxlan: m.findLink(vxlanLink), wireguard: m.findLink(wireguard.LinkName)}
	m.routes = nil
	for _, p := range m.peers {
		p.mtu = m.mtus[p.Subnet.Addr()]
		m.routes = append(m.routes, planPeerRoutes(p, s, m.links)...)
	}

	if m.hasWireGuard() { // packets without a tunnel must not follow the default route
		m.routes = append(m.routes, blackholeRoute(m.cfg.Pods))
	}

	if s.ipv6.IsValid() {
		m.routes = append(m.routes, blackholeRoute(s.toIPv6(m.cfg.Pods)))

		// The node's own connections to a service need a route, although their destination is then changed to a pod.
		// Any link will do except lo, on which the kernel refuses IPv6 packets.
		m.routes = append(m.routes, route{dst: s.toIPv6(m.cfg.Services), link: m.links.vxlan})
	}

	return errors.Join(ownerErr, ipv6Err, tunnelErr)
}

// findLink returns the index of a link that is up, or 0.
func (m *mesh) findLink(name string) int {
	if link, err := m.nl.LinkByName(name); err == nil && link.Attrs().Flags&net.FlagUp != 0 {
		return link.Attrs().Index
	}

	return 0
}

// choosePaths fills in the path to each peer (direct, or through a tunnel), and returns peers. It logs the paths that
// differ from those of the last assert.
func (m *mesh) choosePaths(peers []peer) []peer {
	var targets []pathprobe.Peer
	for i, p := range peers {
		peers[i].IsOnLink = m.isOnLink(p.Address)
		targets = append(targets, peers[i].Peer)
	}

	choices := m.prober.SetPeers(targets, m.selectProbeMode())

	previous := map[string]peer{}
	for _, p := range m.peers {
		previous[p.name] = p
	}

	for i := range peers {
		p := &peers[i]
		p.needsEncryption = needsEncryption(m.cfg.Address, *p, choices[p.Subnet], m.settings)
		_, p.isUnproven = slices.BinarySearch(m.unproven, p.key.String())
		p.path, p.endpoint = planPath(*p, choices[p.Subnet])

		was, isKnown := previous[p.name]
		if p.isAwaited() && !was.isAwaited() {
			m.handshakesDue = time.Now().Add(handshakeTime)
		}

		hasChanged := was.path != p.path || was.endpoint != p.endpoint
		if isKnown && hasChanged {
			m.log.Info("path to a node changed", "node", p.name, "path", p.path, "address", p.endpoint)
		}
	}

	chooseTunneledAddresses(m.cfg.Address, peers)

	return peers
}

func (m *mesh) selectProbeMode() pathprobe.Mode {
	if m.isEncrypted {
		return pathprobe.TunnelsOnly
	}

	return pathprobe.AllPaths
}

// isOnLink reports whether the kernel reaches an address without a gateway.
func (m *mesh) isOnLink(address netip.Addr) bool {
	routes, err := m.nl.RouteGet(address.AsSlice())
	if err != nil || len(routes) != 1 {
		return false
	}

	return routes[0].Type == unix.RTN_UNICAST && routes[0].Gw == nil && routes[0].Via == nil
}

// chooseMTUs asks the prober for the MTUs of the peers. A direct path needs that, too: a VLAN or a virtual switch may
// pass less than the link says, and sends no ICMP.
func (m *mesh) chooseMTUs(uplink, tunnel pathprobe.Link) {
	links := map[netip.Addr]pathprobe.Link{}
	for _, p := range m.peers {
		links[p.Subnet.Addr()] = tunnel
		if p.path == api.PathDirect {
			links[p.Subnet.Addr()] = uplink
		}
	}

	m.mtus = m.mtuProber.SetPeers(links)
}

func (m *mesh) assertFirewall() error { return m.firewall.assert(m.settings, m.peers, m.leases.Pods) }

// assertTunnels restores the firewall and the VXLAN link, and the WireGuard link if the node needs it.
func (m *mesh) assertTunnels() error {
	// The firewall comes first, because a VXLAN link accepts packets from everybody.
	if err := m.assertFirewall(); err != nil {
		return err
	}

	source, uplinkMTU, err := m.findUplink()
	if err != nil {
		return err
	}

	// Both tunnels get the same MTU, because the prober knows only one.
	overhead := vxlanOverhead
	if m.hasWireGuard() {
		overhead = wireguardOverhead
	}

	// Tunnels use no jumbo frames, because those rarely pass a router.
	mtu := max(min(uplinkMTU, ethernetMTU)-overhead, minMTU)

	m.socket.source.Store(&source)
	m.chooseMTUs(pathprobe.Link{MTU: uplinkMTU}, pathprobe.Link{MTU: mtu, Overhead: overhead})

	var errs []error

	// The VXLAN link is always created, because it receives probes. A failure counts only if routes need the link:
	// those to a peer, or the one to IPv6 services.
	needsVXLAN := m.ipv6.IsValid() || slices.ContainsFunc(m.peers, func(p peer) bool { return p.path == api.PathVXLAN })
	if err := m.assertVXLAN(source, mtu); err != nil && needsVXLAN {
		errs = append(errs, fmt.Errorf("VXLAN on UDP port %d: %w", api.VXLANPort, err))
	}

	if !m.hasWireGuard() {
		return errors.Join(errs...)
	}

	// A node whose peers are all unproven works without WireGuard, so an upgrade must not make it unready.
	switch err := m.assertWireGuard(mtu); {
	case err == nil:
		m.hasWarned = false
	case m.isEncrypted || slices.ContainsFunc(m.peers, peer.usesWireGuard):
		errs = append(errs, fmt.Errorf("WireGuard on UDP port %d: %w", api.WireGuardPort, err))
	case !m.hasWarned:
		m.log.Warn("WireGuard not configured; traffic stays unencrypted", "port", api.WireGuardPort, "error", err)
		m.hasWarned = true
	}

	return errors.Join(errs...)
}

// findUplink returns the source address of encapsulated packets, and the MTU of the machine's link. Peers only accept
// the node's address and its public one. If the machine has both, source is zero, and the route decides.
func (m *mesh) findUplink() (source netip.Addr, mtu int, err error) {
	addrs, err := listAddresses(m.nl, nil, netlink.FAMILY_V4)
	if err != nil {
		return source, 0, fmt.Errorf("list addresses: %w", err)
	}

	source = m.cfg.Address
	mtu = maxMTU
	for _, a := range addrs {
		ip := addrOf(a.IP)
		if ip != m.cfg.Address && ip != m.cfg.PublicAddress {
			continue
		}

		if ip != m.cfg.Address {
			source = netip.Addr{} // the public address is on this machine too, and not behind NAT
		}

		if link, err := m.nl.LinkByIndex(a.LinkIndex); err == nil {
			mtu = min(mtu, link.Attrs().MTU)
		}
	}

	return source, mtu, nil
}

func (m *mesh) assertWireGuard(mtu int) error {
	link, err := m.wireguard.EnsureLink()
	if err != nil {
		return err
	}

	if err := m.configureTunnel(link, mtu); err != nil {
		return err
	}

	peers := map[wgtypes.Key]wireguard.Peer{}
	for _, p := range m.peers {
		if p.usesWireGuard() || p.isAwaited() {
			peers[p.key] = wireguard.Peer{Address: p.endpoint, Subnets: listTunnelSources(p, m.settings)}
		}
	}

	if err := m.wireguard.Configure(link, peers); err != nil {
		return err
	}

	return m.assertTunnelRoutes(link)
}

// configureTunnel sets the MTU and the addresses of a tunnel link, and brings it up. The
// addresses are in the node's subnet, so replies to the node return through the tunnel.
func (m *mesh) configureTunnel(link netlink.Link, mtu int) error {
	attrs := link.Attrs()
	if attrs.MTU != mtu {
		if err := m.nl.LinkSetMTU(link, mtu); err != nil {
			return fmt.Errorf("MTU of link %s: %w", attrs.Name, err)
		}
	}

	// Probes arrive from peers whose route is still direct, so the reverse path filter must be loose.
	if err := ensureSysctl("ipv4", attrs.Name, "rp_filter", "2"); err != nil {
		return err
	}

	if err := m.setLinkIPv6(attrs.Name); err != nil {
		return err
	}

	if attrs.Flags&net.FlagUp == 0 {
		if err := m.nl.LinkSetUp(link); err != nil {
			return fmt.Errorf("link %s: %w", attrs.Name, err)
		}
	}

	addresses := m.dualStack(hostPrefix(api.TunnelAddress(m.cfg.Subnet)))

	// Only global addresses are removed, so a link-local address of the kernel stays.
	return setAddresses(m.nl, link, addresses, netip.Addr.IsGlobalUnicast)
}

func listAddresses(h *netlink.Handle, link netlink.Link, family int) ([]netlink.Addr, error) {
	return dump(func() ([]netlink.Addr, error) { return h.AddrList(link, family) })
}

// setAddresses adds the wanted addresses to a link, and removes the others for which isOwn is true.
func setAddresses(h *netlink.Handle, link netlink.Link, want []netip.Prefix, isOwn func(netip.Addr) bool) error {
	have, err := listAddresses(h, link, netlink.FAMILY_ALL)
	for _, a := range have {
		if i := slices.Index(want, hostPrefix(addrOf(a.IP))); i >= 0 {
			want = slices.Concat(want[:i], want[i+1:])
		} else if isOwn(addrOf(a.IP)) {
			err = errors.Join(err, h.AddrDel(link, &a))
		}
	}

	for _, p := range want {
		// The cluster assigns the addresses and the agent sets the routes, so the kernel need neither delay an address
		// to detect duplicates, nor add a route for it.
		address := &netlink.Addr{IPNet: ipNet(p), Flags: unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE}
		err = errors.Join(err, h.AddrReplace(link, address))
	}

	if err != nil {
		return fmt.Errorf("addresses of link %s: %w", link.Attrs().Name, err)
	}

	return nil
}

// removeLink removes a link if it exists.
func removeLink(h *netlink.Handle, name string) error {
	link, err := h.LinkByName(name)
	if err == nil {
		err = h.LinkDel(link)
	}

	if err != nil && !isNotFound(err) {
		return fmt.Errorf("remove link %s: %w", name, err)
	}

	return nil
}

func (m *mesh) status() api.NodeNetwork {
	return api.NodeNetwork{
		PublicKey:         m.wireguard.PublicKey().String(),
		Encrypted:         m.isEncrypted,
		Paths:             summarizePaths(m.peers),
		EncryptsByDefault: m.isDefault,
		Unencrypted:       listUnencrypted(m.peers),
	}
}
