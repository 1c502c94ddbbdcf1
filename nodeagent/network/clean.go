//go:build linux

package network

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

// Clean removes the routes, links, firewall table and gateway address of a node from the
// machine. It is for a machine that is no longer a node.
func Clean() error {
	filter := &netlink.Route{Table: unix.RT_TABLE_MAIN, Protocol: protocol}

	routes, err := netlink.RouteListFiltered(netlink.FAMILY_ALL, filter,
		netlink.RT_FILTER_TABLE|netlink.RT_FILTER_PROTOCOL)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}

	var errs []error
	for _, r := range routes {
		err := netlink.RouteDel(&netlink.Route{Dst: r.Dst, Protocol: protocol, Scope: netlink.SCOPE_NOWHERE})
		if err != nil && !notFound(err) {
			errs = append(errs, fmt.Errorf("remove route %s: %w", r.Dst, err))
		}
	}

	links, err := dump(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("list links: %w", err)
	}

	for _, l := range links {
		name := l.Attrs().Name
		isPod := l.Type() == "veth" && hostLinkRE.MatchString(name)
		if !isPod && name != vxlanLink && name != wireguard.LinkName {
			continue
		}

		if err := netlink.LinkDel(l); err != nil && !notFound(err) {
			errs = append(errs, fmt.Errorf("remove link %s: %w", name, err))
		}
	}

	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.AddrDel(lo, &netlink.Addr{IPNet: ipNet(hostPrefix(DefaultGateway))})
	}

	if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
		errs = append(errs, fmt.Errorf("remove the gateway address of pods: %w", err))
	}

	return errors.Join(append(errs, nft.Remove(nftables.TableFamilyINet, tableName))...)
}
