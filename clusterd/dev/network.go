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

// Each member (server or node) of a local cluster has its own network namespace. A veth pair links it to the hub, a
// further namespace with one bridge for each network. This machine is linked to the hub in the same way, under the name
// "root". If the cluster has several networks (Plan.Routed), the hub also routes between them.

// bridgeOf returns the name of the hub's bridge for the network that contains an address.
func (p Plan) bridgeOf(addr netip.Addr) string {
	return fmt.Sprintf("br%d", slices.IndexFunc(p.networks(), func(n netip.Prefix) bool { return n.Contains(addr) }))
}

// createHub creates the hub: a network namespace with the bridges and a link to this machine.
func createHub(hub netNamespace, p Plan) error {
	if err := hub.create(); err != nil {
		return err
	}

	hubLinks, err := hub.openNetlink()
	if err != nil {
		return err
	}
	defer hubLinks.Close()

	for _, network := range p.networks() {
		if err := p.createBridge(hubLinks, network); err != nil {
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

	// A half configured link is removed, because the check above would take it for a working one.
	if err := p.createVeth(hubLinks, Member{Name: "root", Addr: p.Gateway()}, root, p.rootLink()); err != nil {
		return fmt.Errorf("link this machine to the hub: %w", errors.Join(err, removeLink(hubLinks, "root")))
	}

	return nil
}

// createBridge creates the bridge of a network, unless it exists.
func (p Plan) createBridge(hub *netlink.Handle, network netip.Prefix) error {
	name := p.bridgeOf(network.Addr())
	// Without a fixed MAC address, a bridge changes it when members come and go.
	mac := append(net.HardwareAddr{0x0a, 0xc1}, routerIn(network).AsSlice()...)
	attributes := netlink.LinkAttrs{Name: name, HardwareAddr: mac, Flags: net.FlagUp}

	err := hub.LinkAdd(&netlink.Bridge{LinkAttrs: attributes})
	if err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}

	// The bridge needs an address only if the hub routes between networks.
	bridge, err := hub.LinkByName(name)
	if err != nil || len(p.Routed) == 0 {
		return err
	}

	return configureLink(hub, bridge, routerIn(network), nil)
}

// enableForwarding makes the network namespace of the calling thread a router.
func enableForwarding() error {
	for _, family := range []string{"ipv4", "ipv6"} {
		err := os.WriteFile("/proc/sys/net/"+family+"/conf/all/forwarding", []byte("1"), 0)
		if err != nil && !errors.Is(err, os.ErrNotExist) { // a kernel without IPv6 lacks the file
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

	hubLinks, err := hub.openNetlink()
	if err != nil {
		return err
	}
	defer hubLinks.Close()

	if _, err := hubLinks.LinkByName(m.Name); err == nil {
		return nil
	}

	peer, err := netns.GetFromPath(member.path)
	if err != nil {
		return err
	}
	defer peer.Close()

	if err := p.createVeth(hubLinks, m, peer, "eth0"); err != nil {
		return fmt.Errorf("link %s to the hub: %w", m.Name, err)
	}

	return nil
}

// createVeth creates a pair of devices: a port with the member's name on the hub's bridge, and
// name with the member's addresses inside the namespace peer.
func (p Plan) createVeth(hub *netlink.Handle, m Member, peer netns.NsHandle, name string) error {
	bridge, err := hub.LinkByName(p.bridgeOf(m.Addr))
	if err != nil {
		return err
	}

	veth := &netlink.Veth{
		LinkAttrs:     netlink.LinkAttrs{Name: m.Name, MasterIndex: bridge.Attrs().Index},
		PeerName:      name,
		PeerNamespace: netlink.NsFd(peer),
	}
	if err := hub.LinkAdd(veth); err != nil {
		return err
	}

	if err := hub.LinkSetUp(veth); err != nil {
		return err
	}

	peerLinks, err := netlink.NewHandleAt(peer)
	if err != nil {
		return err
	}
	defer peerLinks.Close()

	end, err := peerLinks.LinkByName(name)
	if err != nil {
		return err
	}

	if err := peerLinks.LinkSetUp(end); err != nil {
		return err
	}

	others := slices.DeleteFunc(p.networks(), func(network netip.Prefix) bool { return network.Contains(m.Addr) })

	return configureLink(peerLinks, end, m.Addr, others)
}

// configureLink gives a link an address, and routes to other networks through the hub. It does
// the same for IPv6, unless that is disabled.
func configureLink(links *netlink.Handle, link netlink.Link, addr netip.Addr, others []netip.Prefix) error {
	router := routerIn(netip.PrefixFrom(addr, subnetBits))

	configure := func(convert func(netip.Addr) *net.IPNet) error {
		if err := links.AddrReplace(link, &netlink.Addr{IPNet: convert(addr), Flags: unix.IFA_F_NODAD}); err != nil {
			return err
		}

		for _, other := range others {
			err := links.RouteReplace(&netlink.Route{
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

	err := configure(toIPv6Net)
	if errors.Is(err, unix.EACCES) || errors.Is(err, errors.ErrUnsupported) {
		return nil // IPv6 is disabled
	}

	return err
}

func toIPv4Net(a netip.Addr) *net.IPNet {
	return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(subnetBits, 32)}
}

func toIPv6Net(a netip.Addr) *net.IPNet {
	return &net.IPNet{IP: IPv6Of(a).AsSlice(), Mask: net.CIDRMask(64, 128)}
}

// linkState says whether a member's link is enabled.
type linkState string

const (
	linkUp   linkState = "up"
	linkDown linkState = "down"
)

// setLink enables or disables a member's link at the hub's end. While it is disabled, the
// member's device has no carrier, as with an unplugged cable.
func setLink(hub netNamespace, m Member, state linkState) error {
	hubLinks, err := hub.openNetlink()
	if err != nil {
		return err
	}
	defer hubLinks.Close()

	port, err := hubLinks.LinkByName(m.Name)
	if err != nil {
		return fmt.Errorf("%s is stopped and has no link; start it first: %w", m.Name, err)
	}

	if state == linkUp {
		return hubLinks.LinkSetUp(port)
	}

	return hubLinks.LinkSetDown(port)
}

// isLinkUp reports whether the member's link is enabled.
func isLinkUp(hub netNamespace, m Member) bool {
	hubLinks, err := hub.openNetlink()
	if err != nil {
		return false
	}
	defer hubLinks.Close()

	port, err := hubLinks.LinkByName(m.Name)

	return err == nil && port.Attrs().Flags&net.FlagUp != 0
}

// disconnectMember removes the member's link, if it exists.
func disconnectMember(hub netNamespace, name string) error {
	if !hub.exists() {
		return nil
	}

	hubLinks, err := hub.openNetlink()
	if err != nil {
		return err
	}
	defer hubLinks.Close()

	return removeLink(hubLinks, name)
}

func removeLink(hubLinks *netlink.Handle, name string) error {
	link, err := hubLinks.LinkByName(name)
	if _, gone := errors.AsType[netlink.LinkNotFoundError](err); gone {
		return nil
	}

	if err != nil {
		return err
	}

	return hubLinks.LinkDel(link)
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
// has no unknown route types, and concurrent changes cause no error. procfs is not used, because it
// rejects the whole table for one field that it cannot parse, such as a negative metric.
func parseRoutes(table string) (out []netip.Prefix) {
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 8 {
			continue
		}

		dst, dstErr := strconv.ParseUint(fields[1], 16, 32)
		mask, maskErr := strconv.ParseUint(fields[7], 16, 32)
		if dstErr != nil || maskErr != nil {
			continue // header
		}

		var ip [4]byte
		binary.NativeEndian.PutUint32(ip[:], uint32(dst))
		out = append(out, netip.PrefixFrom(netip.AddrFrom4(ip), bits.OnesCount32(uint32(mask))))
	}

	return out
}
