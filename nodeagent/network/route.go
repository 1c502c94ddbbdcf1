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
	exists := map[route]bool{}

	isWanted := map[netip.Prefix]bool{}
	for _, w := range want {
		isWanted[w.dst] = true
	}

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

// ownRoutes returns the kernel's routes that belong to this package.
func (n *Network) ownRoutes() ([]route, error) {
	filter := &netlink.Route{Table: unix.RT_TABLE_MAIN, Protocol: protocol}

	list, err := n.nl.RouteListFiltered(netlink.FAMILY_ALL, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_PROTOCOL)
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}

	var routes []route
	for _, r := range list {
		if r.Dst == nil {
			continue
		}

		bits, _ := r.Dst.Mask.Size()
		h := route{dst: netip.PrefixFrom(addrOf(r.Dst.IP), bits), via: addrOf(r.Gw), link: r.LinkIndex, mtu: r.MTU}
		if h.via.Is4() && r.Flags&unix.RTNH_F_ONLINK == 0 {
			h.link = 0
		}

		if r.Type == unix.RTN_BLACKHOLE {
			h.link = 0
		}

		routes = append(routes, h)
	}

	return routes, nil
}

// replaceRoute adds a route, or replaces the one to the same destination.
func (n *Network) replaceRoute(h route) error {
	r := &netlink.Route{Dst: ipNet(h.dst), LinkIndex: h.link, Protocol: protocol, Table: unix.RT_TABLE_MAIN}
	r.MTU, r.MTULock = h.mtu, h.mtu != 0 && h.dst.Addr().Is6() // IPv6 forwarding ignores an MTU without a lock
	switch {
	case h.via.IsValid():
		r.Gw = net.IP(h.via.AsSlice())
		if h.via.Is4() && h.link != 0 {
			r.Flags = unix.RTNH_F_ONLINK
		}
	case h.link == 0:
		r.Type = unix.RTN_BLACKHOLE
	default:
		r.Scope = netlink.SCOPE_LINK
	}

	if err := n.nl.RouteReplace(r); err != nil {
		return fmt.Errorf("route %s: %w", h, err)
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

func (n *Network) removeRoute(h route) error {
	err := n.nl.RouteDel(&netlink.Route{
		Dst:      ipNet(h.dst),
		Protocol: protocol,
		Table:    unix.RT_TABLE_MAIN,
		Scope:    netlink.SCOPE_NOWHERE,
	})
	if err != nil && !notFound(err) {
		return fmt.Errorf("remove route %s: %w", h, err)
	}

	return nil
}
