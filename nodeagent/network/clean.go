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
	// A failed step does not stop the next ones.
	var errs []error
	errs = append(errs, removeAllRoutes())
	errs = append(errs, removeTunnelRule())
	errs = append(errs, removeAllLinks())
	errs = append(errs, removeGateway())
	errs = append(errs, nft.Remove(nftables.TableFamilyINet, tableName))

	return errors.Join(errs...)
}

func removeAllRoutes() error {
	filter := &netlink.Route{Table: unix.RT_TABLE_MAIN, Protocol: protocol}

	routes, err := netlink.RouteListFiltered(netlink.FAMILY_ALL, filter, byTableAndProtocol)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}

	var errs []error
	for _, r := range routes {
		// SCOPE_NOWHERE matches a route of any scope.
		err := netlink.RouteDel(&netlink.Route{Dst: r.Dst, Protocol: protocol, Scope: netlink.SCOPE_NOWHERE})
		if err != nil && !isNotFound(err) {
			errs = append(errs, fmt.Errorf("remove route %s: %w", r.Dst, err))
		}
	}

	return errors.Join(errs...)
}

func removeAllLinks() error {
	links, err := dump(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("list links: %w", err)
	}

	var errs []error
	for _, l := range links {
		name := l.Attrs().Name
		if !isPodLink(l) && name != vxlanLink && name != wireguard.LinkName {
			continue
		}

		if err := netlink.LinkDel(l); err != nil && !isNotFound(err) {
			errs = append(errs, fmt.Errorf("remove link %s: %w", name, err))
		}
	}

	return errors.Join(errs...)
}

func removeGateway() error {
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.AddrDel(lo, &netlink.Addr{IPNet: ipNet(hostPrefix(DefaultGateway))})
	}

	if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
		return fmt.Errorf("remove the gateway address of pods: %w", err)
	}

	return nil
}
