//go:build linux

package network

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// protocol marks the routes of this package in the main table, to distinguish them from
// those of others.
const protocol = 205

// byTableAndProtocol is the filter mask that selects those routes.
const byTableAndProtocol = netlink.RT_FILTER_TABLE | netlink.RT_FILTER_PROTOCOL

// route is a route of this package. Routes can be compared.
type route struct {
	dst  netip.Prefix
	via  netip.Addr // zero: dst is directly on the link
	link int        // zero: the kernel chooses the link to via; without via, packets are dropped
	mtu  int        // zero: that of the link
}

// blackholeRoute drops packets to a subnet that match no other route. Packets to a pod
// that is gone must not follow the default route. Without an answer, a client repeats its
// SYN, and may then reach another pod.
func blackholeRoute(subnet netip.Prefix) route { return route{dst: subnet.Masked()} }

func podRoute(ip netip.Addr, link int) route { return route{dst: hostPrefix(ip), link: link} }

func (r route) String() string {
	if r.via.IsValid() {
		return fmt.Sprintf("%s via %s", r.dst, r.via)
	}

	if r.link == 0 {
		return fmt.Sprintf("%s blackhole", r.dst)
	}

	return fmt.Sprintf("%s dev %d", r.dst, r.link)
}

// planRoutes returns the routes to remove and to add to get from have to want.
func planRoutes(have, want []route) (remove, add []route) {
	isWanted := map[netip.Prefix]bool{}
	for _, w := range want {
		isWanted[w.dst] = true
	}

	exists := map[route]bool{}
	for _, h := range have {
		exists[h] = true
		if !isWanted[h.dst] {
			remove = append(remove, h)
		}
	}

	for _, w := range want {
		if !exists[w] {
			add = append(add, w) // replaces another route to the same destination
		}
	}

	return remove, add
}

// listOwnRoutes returns the kernel's routes that belong to this package.
func (n *Network) listOwnRoutes() ([]route, error) {
	filter := &netlink.Route{Table: unix.RT_TABLE_MAIN, Protocol: protocol}

	list, err := n.nl.RouteListFiltered(netlink.FAMILY_ALL, filter, byTableAndProtocol)
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}

	var routes []route
	for _, entry := range list {
		if entry.Dst == nil {
			continue
		}

		bits, _ := entry.Dst.Mask.Size()
		r := route{
			dst:  netip.PrefixFrom(addrOf(entry.Dst.IP), bits),
			via:  addrOf(entry.Gw),
			link: entry.LinkIndex,
			mtu:  entry.MTU,
		}

		// Blackholes, and IPv4 routes via a gateway without the onlink flag, were added without a link. The kernel
		// reports one anyway, with which they would never equal the wanted routes.
		if r.via.Is4() && entry.Flags&unix.RTNH_F_ONLINK == 0 {
			r.link = 0
		}

		if entry.Type == unix.RTN_BLACKHOLE {
			r.link = 0
		}

		routes = append(routes, r)
	}

	return routes, nil
}

// replaceRoute adds a route, or replaces the one to the same destination.
func (n *Network) replaceRoute(r route) error {
	entry := &netlink.Route{Dst: ipNet(r.dst), LinkIndex: r.link, Protocol: protocol, Table: unix.RT_TABLE_MAIN}
	entry.MTU = r.mtu
	entry.MTULock = r.mtu != 0 && r.dst.Addr().Is6() // IPv6 forwarding ignores an MTU without a lock

	switch {
	case r.via.IsValid():
		entry.Gw = net.IP(r.via.AsSlice())

		// An IPv4 next hop on the VXLAN link is in no network of that link, so the kernel accepts it only with onlink.
		if r.via.Is4() && r.link != 0 {
			entry.Flags = unix.RTNH_F_ONLINK
		}
	case r.link == 0:
		entry.Type = unix.RTN_BLACKHOLE
	default:
		entry.Scope = netlink.SCOPE_LINK
	}

	if err := n.nl.RouteReplace(entry); err != nil {
		return fmt.Errorf("add route %s: %w", r, err)
	}

	return nil
}

// removePodRoute removes the routes to a pod, if they exist.
func (n *Network) removePodRoute(ip netip.Addr) error {
	for _, dst := range n.mesh.dualStack(hostPrefix(ip)) {
		if err := n.removeRoute(route{dst: dst}); err != nil {
			return err
		}
	}

	return nil
}

// removeRoute removes this package's route to r.dst, if it exists. SCOPE_NOWHERE matches a route of any scope.
func (n *Network) removeRoute(r route) error {
	err := n.nl.RouteDel(&netlink.Route{
		Dst:      ipNet(r.dst),
		Protocol: protocol,
		Table:    unix.RT_TABLE_MAIN,
		Scope:    netlink.SCOPE_NOWHERE,
	})
	if err != nil && !isNotFound(err) {
		return fmt.Errorf("remove route %s: %w", r, err)
	}

	return nil
}
