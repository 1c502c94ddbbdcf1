//go:build linux

package network

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
)

// ipv6Gateway is the IPv6 gateway of every pod. It only exists as a neighbour entry.
var ipv6Gateway = netip.MustParseAddr("fe80::1")

// configureIPv6 gives a connected pod the IPv6 address that belongs to ip, or removes it if the
// cluster has no IPv6.
func (n *Network) configureIPv6(uid string, ip netip.Addr, host *netlink.LinkAttrs) error {
	s := n.mesh.settings
	if err := thread.RunInNetwork(n.ns, func() error { return s.setLinkIPv6(host.Name) }); err != nil {
		return err
	}

	ns, pod, err := n.openPod(uid)
	if err != nil {
		return err
	}
	defer ns.Close()
	defer pod.Close()

	// dualStack lists IPv4 first, so want has the IPv6 address, or is empty if the cluster has no IPv6.
	want := s.dualStack(hostPrefix(ip))[1:]

	err = setPodIPv6(pod, ip, want, host.HardwareAddr)
	if err != nil && !errors.Is(err, unix.EACCES) { // the pod has set disable_ipv6
		return err
	}

	for _, p := range want {
		entry := neighbour{ip: p.Addr(), mac: string(podMAC)}
		if err := n.nl.NeighSet(entry.toNetlink(host.Index)); err != nil {
			return fmt.Errorf("add neighbour %s: %w", p.Addr(), err)
		}

		if err := n.replaceRoute(podRoute(p.Addr(), host.Index)); err != nil {
			return err
		}
	}

	n.podIPv6[uid] = s.ipv6

	return nil
}

// setPodIPv6 sets the IPv6 addresses and the default route inside a pod.
func setPodIPv6(pod *netlink.Handle, ip netip.Addr, want []netip.Prefix, hostMAC net.HardwareAddr) error {
	eth, err := pod.LinkByName(PodLink)
	if err != nil {
		return fmt.Errorf("link %s: %w", PodLink, err)
	}

	// An address from the agent ends in the pod's IPv4 address, also if it has an earlier prefix of the cluster.
	// Addresses that the pod has added itself stay.
	isOwn := func(a netip.Addr) bool { return a.Is6() && bytes.HasSuffix(a.AsSlice(), ip.AsSlice()) }
	if err := setAddresses(pod, eth, want, isOwn); err != nil {
		return err
	}

	r := &netlink.Route{LinkIndex: eth.Attrs().Index, Gw: ipv6Gateway.AsSlice()}
	if len(want) > 0 {
		gateway := neighbour{ip: ipv6Gateway, mac: string(hostMAC)}
		if err := pod.NeighSet(gateway.toNetlink(r.LinkIndex)); err != nil {
			return fmt.Errorf("add neighbour %s: %w", ipv6Gateway, err)
		}

		if err := pod.RouteReplace(r); err != nil {
			return fmt.Errorf("add the IPv6 default route: %w", err)
		}

		return nil
	}

	// A kernel without IPv6 answers "unsupported", and has no route to remove.
	if err := pod.RouteDel(r); err != nil && !isNotFound(err) && !errors.Is(err, errors.ErrUnsupported) {
		return fmt.Errorf("remove the IPv6 default route: %w", err)
	}

	return nil
}

// setLinkIPv6 enables or disables IPv6 on a link to pods. The node never accepts router
// advertisements from there.
func (s settings) setLinkIPv6(link string) error {
	if !s.ipv6.IsValid() {
		err := ensureSysctl("ipv6", link, "disable_ipv6", "1")
		if errors.Is(err, fs.ErrNotExist) { // the kernel has no IPv6
			return nil
		}

		return err
	}

	// Duplicate address detection (accept_dad) would only delay the link. IPv6 is enabled last, so that the other
	// settings apply from the start.
	for _, name := range []string{"accept_ra", "accept_dad", "disable_ipv6"} {
		if err := ensureSysctl("ipv6", link, name, "0"); err != nil {
			return err
		}
	}

	return nil
}

// enableIPv6Forwarding makes the node an IPv6 router. A router ignores router advertisements
// unless accept_ra is 2, so the machine would lose its default route.
func enableIPv6Forwarding() error {
	if readSysctl("ipv6", "all", "forwarding") == "1" {
		return nil
	}

	links, err := os.ReadDir(sysctlPath("ipv6", "", ""))
	if err != nil {
		return err
	}

	for _, l := range links {
		// Only links that accept advertisements now keep doing so. One that already forwards ignores them.
		if readSysctl("ipv6", l.Name(), "accept_ra") != "1" || readSysctl("ipv6", l.Name(), "forwarding") != "0" {
			continue
		}

		if err := ensureSysctl("ipv6", l.Name(), "accept_ra", "2"); err != nil {
			return err
		}
	}

	return ensureSysctl("ipv6", "all", "forwarding", "1")
}

func sysctlPath(family, link, name string) string {
	return filepath.Join("/proc/sys/net", family, "conf", link, name)
}

// readSysctl returns a parameter of a link in the calling thread's namespace, or "".
func readSysctl(family, link, name string) string {
	b, _ := os.ReadFile(sysctlPath(family, link, name))
	return strings.TrimSpace(string(b))
}

// ensureSysctl sets a parameter of a link, unless it has the value.
func ensureSysctl(family, link, name, value string) error {
	if readSysctl(family, link, name) == value {
		return nil
	}

	return os.WriteFile(sysctlPath(family, link, name), []byte(value), 0)
}
