//go:build linux

package network

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// One VXLAN link leads to all peers. The route to a peer's subnet has a next hop, a neighbour
// entry maps that to a MAC address, and a forwarding entry maps that to the peer's address.
// Next hop and MAC address are derived from the subnet, so there is no ARP and no learning.
const (
	vxlanLink = tunnelPrefix + "vx"
	vxlanID   = 205
)

// vxlanMAC returns the MAC address of the VXLAN link on the node with a subnet. The first byte marks it as a locally
// administered unicast address, so it collides with none from a vendor.
func vxlanMAC(subnet netip.Prefix) net.HardwareAddr {
	return append(net.HardwareAddr{0x0e, 0xc1}, subnet.Masked().Addr().AsSlice()...)
}

// vxlanNextHop returns the next hop of the route to dst, which is a peer's subnet or its IPv6
// counterpart.
func vxlanNextHop(subnet, dst netip.Prefix) netip.Addr {
	if dst.Addr().Is4() {
		return api.TunnelAddress(subnet)
	}

	return api.EmbedIPv4(netip.PrefixFrom(ipv6Gateway, 96), api.TunnelAddress(subnet))
}

// assertVXLAN restores the VXLAN link, with forwarding and neighbour entries for each peer.
func (m *mesh) assertVXLAN(source netip.Addr, mtu int) error {
	link, err := m.ensureVXLAN(source)
	if err != nil {
		return fmt.Errorf("link %s: %w", vxlanLink, err)
	}

	if err := m.configureTunnel(link, mtu); err != nil {
		return err
	}

	// Peers with a direct path get entries, too. So a change of the path only replaces a route.
	want := map[neighbour]bool{}
	for _, p := range m.peers {
		mac := string(vxlanMAC(p.Subnet))
		want[neighbour{ip: p.endpoint, mac: mac, isFDB: true}] = true

		for _, dst := range m.dualStack(p.Subnet) {
			want[neighbour{ip: vxlanNextHop(p.Subnet, dst), mac: mac}] = true
		}
	}

	return m.setNeighbours(link.Attrs().Index, want)
}

// ensureVXLAN returns the link. It creates it if it is missing or has other settings.
func (m *mesh) ensureVXLAN(source netip.Addr) (netlink.Link, error) {
	mac := vxlanMAC(m.cfg.Subnet)

	link, err := m.nl.LinkByName(vxlanLink)
	if err != nil && !isNotFound(err) {
		return nil, err
	}

	if v, ok := link.(*netlink.Vxlan); ok && addrOf(v.SrcAddr) == source && bytes.Equal(v.HardwareAddr, mac) {
		return link, nil
	}

	if err := removeLink(m.nl, vxlanLink); err != nil {
		return nil, err
	}

	// -1 keeps the kernel's default length of the queue.
	attrs := netlink.LinkAttrs{Name: vxlanLink, HardwareAddr: mac, TxQLen: -1}

	err = m.nl.LinkAdd(&netlink.Vxlan{
		LinkAttrs: attrs,
		VxlanId:   vxlanID,
		Port:      api.VXLANPort,
		SrcAddr:   source.AsSlice(),
	})
	if err != nil {
		return nil, err
	}

	return m.nl.LinkByName(vxlanLink)
}

// neighbour is a permanent entry of the neighbour table or of the forwarding database.
type neighbour struct {
	ip    netip.Addr
	mac   string
	isFDB bool
}

func (e neighbour) toNetlink(link int) *netlink.Neigh {
	n := &netlink.Neigh{
		LinkIndex:    link,
		State:        netlink.NUD_PERMANENT,
		IP:           e.ip.AsSlice(),
		HardwareAddr: net.HardwareAddr(e.mac),
	}
	if e.isFDB {
		n.Family = unix.AF_BRIDGE
		n.Flags = netlink.NTF_SELF
	}

	return n
}

// setNeighbours replaces the permanent entries of a link.
func (m *mesh) setNeighbours(link int, want map[neighbour]bool) error {
	have := map[neighbour]bool{}
	var errs []error

	// AF_UNSPEC lists the neighbours of IPv4 and IPv6, and AF_BRIDGE lists the forwarding database.
	for _, family := range []int{unix.AF_UNSPEC, unix.AF_BRIDGE} {
		list, err := m.nl.NeighList(link, family)
		errs = append(errs, err)

		for _, n := range list {
			if n.State&netlink.NUD_PERMANENT != 0 && n.IP != nil {
				entry := neighbour{ip: addrOf(n.IP), mac: string(n.HardwareAddr), isFDB: n.Family == unix.AF_BRIDGE}
				have[entry] = true
			}
		}
	}

	for e := range have {
		if !want[e] {
			errs = append(errs, m.nl.NeighDel(e.toNetlink(link)))
		}
	}

	for e := range want {
		if !have[e] {
			errs = append(errs, m.nl.NeighSet(e.toNetlink(link)))
		}
	}

	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("neighbours of link %s: %w", vxlanLink, err)
	}

	return nil
}
