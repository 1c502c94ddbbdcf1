//go:build linux

package dev

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// bridgeOf returns the name of the hub's bridge for the network that contains an address.
func (p Plan) bridgeOf(addr netip.Addr) string {
	return fmt.Sprintf("br%d", slices.IndexFunc(p.networks(), func(n netip.Prefix) bool { return n.Contains(addr) }))
}

// createHub creates the hub: a network namespace with the bridges and a link to this machine.
func createHub(hub netNamespace, p Plan) error {
	if err := hub.create(); err != nil {
		return err
	}

	in, err := hub.openNetlink()
	if err != nil {
		return err
	}
	defer in.Close()

	for _, network := range p.networks() {
		if err := p.createBridge(in, network); err != nil {
			return fmt.Errorf("create the bridge for %s: %w", network, err)
		}
	}

	if len(p.Routed) > 0 {
		if err := hub.run(enableForwarding); err != nil {
			return err
		}
	}

	if _, err := netlink.LinkByName(p.rootLink()); err == nil {
		return nil
	}

	root, err := netns.Get()
	if err != nil {
		return err
	}
	defer root.Close()

	if err := p.createVeth(in, Member{Name: "root", Addr: p.Gateway()}, root, p.rootLink()); err != nil {
		return fmt.Errorf("link this machine to the hub: %w", errors.Join(err, removeLink(in, "root")))
	}

	return nil
}

// createBridge creates the bridge of a network, unless it exists.
func (p Plan) createBridge(hub *netlink.Handle, network netip.Prefix) error {
	name := p.bridgeOf(network.Addr())
	// Without a fixed MAC address, a bridge changes it when members come and go.
	mac := append(net.HardwareAddr{0x0a, 0xc1}, routerIn(network).AsSlice()...)

	err := hub.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name, HardwareAddr: mac, Flags: net.FlagUp}})
	if err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}

	br, err := hub.LinkByName(name)
	if err != nil || len(p.Routed) == 0 {
		return err
	}

	return configureLink(hub, br, routerIn(network), nil)
}

// enableForwarding makes the network namespace of the calling thread a router.
func enableForwarding() error {
	for _, family := range []string{"ipv4", "ipv6"} {
		err := os.WriteFile("/proc/sys/net/"+family+"/conf/all/forwarding", []byte("1"), 0)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("make the hub a router: %w", err)
		}
	}

	return nil
}

// connectMember creates the member's network namespace and its link to the hub.
func connectMember(hub, member netNamespace, p Plan, m Member) error {
	if err := member.create(); err != nil {
		return err
	}

	in, err := hub.openNetlink()
	if err != nil {
		return err
	}
	defer in.Close()

	if _, err := in.LinkByName(m.Name); err == nil {
		return nil
	}

	h, err := netns.GetFromPath(member.path)
	if err != nil {
		return err
	}
	defer h.Close()

	if err := p.createVeth(in, m, h, "eth0"); err != nil {
		return fmt.Errorf("link %s to the hub: %w", m.Name, err)
	}

	return nil
}

// createVeth creates a pair of devices: a port with the member's name on the hub's bridge, and
// name with the member's addresses inside the namespace peer.
func (p Plan) createVeth(hub *netlink.Handle, m Member, peer netns.NsHandle, name string) error {
	br, err := hub.LinkByName(p.bridgeOf(m.Addr))
	if err != nil {
		return err
	}

	veth := &netlink.Veth{
		LinkAttrs:     netlink.LinkAttrs{Name: m.Name, MasterIndex: br.Attrs().Index},
		PeerName:      name,
		PeerNamespace: netlink.NsFd(peer),
	}
	if err := hub.LinkAdd(veth); err != nil {
		return err
	}

	if err := hub.LinkSetUp(veth); err != nil {
		return err
	}

	there, err := netlink.NewHandleAt(peer)
	if err != nil {
		return err
	}
	defer there.Close()

	end, err := there.LinkByName(name)
	if err != nil {
		return err
	}

	if err := there.LinkSetUp(end); err != nil {
		return err
	}

	return configureLink(there, end, m.Addr, slices.DeleteFunc(p.networks(), func(n netip.Prefix) bool {
		return n.Contains(m.Addr)
	}))
}

// configureLink gives a link an address, and routes to other networks through the hub. It does
// the same for IPv6, unless that is disabled.
func configureLink(h *netlink.Handle, link netlink.Link, addr netip.Addr, others []netip.Prefix) error {
	router := routerIn(netip.PrefixFrom(addr, subnetBits))

	configure := func(convert func(netip.Addr) *net.IPNet) error {
		if err := h.AddrReplace(link, &netlink.Addr{IPNet: convert(addr), Flags: unix.IFA_F_NODAD}); err != nil {
			return err
		}

		for _, other := range others {
			err := h.RouteReplace(&netlink.Route{
				LinkIndex: link.Attrs().Index,
				Dst:       convert(other.Addr()),
				Gw:        convert(router).IP,
			})
			if err != nil {
				return fmt.Errorf("route to %s: %w", other, err)
			}
		}

		return nil
	}
	if err := configure(toIPv4Net); err != nil {
		return err
	}

	if err := configure(toIPv6Net); !errors.Is(err, unix.EACCES) && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}

	return nil
}

func toIPv4Net(a netip.Addr) *net.IPNet {
	return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(subnetBits, 32)}
}

func toIPv6Net(a netip.Addr) *net.IPNet {
	return &net.IPNet{IP: IPv6Of(a).AsSlice(), Mask: net.CIDRMask(64, 128)}
}

// setLink enables or disables a member's link at the hub's end. While it is disabled, the
// member's device has no carrier, as with an unplugged cable.
func setLink(hub netNamespace, m Member, up bool) error {
	in, err := hub.openNetlink()
	if err != nil {
		return err
	}
	defer in.Close()

	port, err := in.LinkByName(m.Name)
	if err != nil {
		return fmt.Errorf("%s is stopped and has no link; start it first: %w", m.Name, err)
	}

	if up {
		return in.LinkSetUp(port)
	}

	return in.LinkSetDown(port)
}

// isLinkUp reports whether the member's link is enabled.
func isLinkUp(hub netNamespace, m Member) bool {
	in, err := hub.openNetlink()
	if err != nil {
		return false
	}
	defer in.Close()
	port, err := in.LinkByName(m.Name)

	return err == nil && port.Attrs().Flags&net.FlagUp != 0
}

// disconnectMember removes the member's link, if it exists.
func disconnectMember(hub netNamespace, name string) error {
	if !hub.exists() {
		return nil
	}

	in, err := hub.openNetlink()
	if err != nil {
		return err
	}
	defer in.Close()

	return removeLink(in, name)
}

func removeLink(in *netlink.Handle, name string) error {
	link, err := in.LinkByName(name)
	if _, gone := errors.AsType[netlink.LinkNotFoundError](err); gone {
		return nil
	}

	if err != nil {
		return err
	}

	return in.LinkDel(link)
}

// listRoutedNetworks returns the IPv4 networks that this machine has routes to.
func listRoutedNetworks() ([]netip.Prefix, error) {
	table, err := os.ReadFile("/proc/net/route")
	if err != nil {
		return nil, fmt.Errorf("list the routes of this machine: %w", err)
	}

	return parseRoutes(string(table)), nil
}

// parseRoutes returns the destinations in /proc/net/route. Unlike a netlink dump, this file
// has no unknown route types, and concurrent changes cause no error.
func parseRoutes(table string) (out []netip.Prefix) {
	for line := range strings.Lines(table) {
		f := strings.Fields(line)
		if len(f) < 8 {
			continue
		}

		dst, err1 := strconv.ParseUint(f[1], 16, 32)
		mask, err2 := strconv.ParseUint(f[7], 16, 32)
		if err1 != nil || err2 != nil {
			continue // header
		}

		var ip [4]byte
		binary.NativeEndian.PutUint32(ip[:], uint32(dst))
		out = append(out, netip.PrefixFrom(netip.AddrFrom4(ip), bits.OnesCount32(uint32(mask))))
	}

	return out
}
