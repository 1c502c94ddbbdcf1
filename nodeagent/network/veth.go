//go:build linux

package network

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// PodLink is the name of the veth interface in the pod.
const PodLink = "eth0"

// podMAC is the MAC address of every pod, because a veth pair connects only two interfaces. Both have a permanent
// neighbour entry for the other, so there is no ARP.
var podMAC = net.HardwareAddr{0x0a, 0xc1, 0x05, 0x7e, 0x4d, 0x02}

// deriveHostMAC returns the MAC address for a new interface of a pod on the node. cloud-init configures no network on a
// machine where two interfaces have the same address. An existing interface may have another one, which it keeps.
func deriveHostMAC(link string) net.HardwareAddr {
	sum := sha256.Sum256([]byte(link))
	return append(net.HardwareAddr{0x0a}, sum[:5]...) // unicast, and locally administered
}

var hostLinkRE = regexp.MustCompile(`^pod[0-9a-f]{12}$`)

// isPodLink reports whether a link is the node's interface of a pod's veth pair.
func isPodLink(link netlink.Link) bool {
	return link.Type() == "veth" && hostLinkRE.MatchString(link.Attrs().Name)
}

// hostLink returns the name of a pod's veth interface on the node. Linux limits names to
// 15 bytes.
func hostLink(uid string) string {
	sum := sha256.Sum256([]byte(uid))
	return "pod" + hex.EncodeToString(sum[:6])
}

// connectPod connects a pod's network namespace to the node's. It keeps what is already
// configured.
func (n *Network) connectPod(uid string, ip netip.Addr) error {
	ns, pod, err := n.openPod(uid)
	if err != nil {
		return err
	}
	defer ns.Close()
	defer pod.Close()

	host, err := n.ensureVeth(pod, ns, hostLink(uid))
	if err != nil {
		return err
	}

	if err := n.configurePod(pod, ip, host.Attrs().HardwareAddr); err != nil {
		return err
	}

	neigh := &netlink.Neigh{
		LinkIndex:    host.Attrs().Index,
		State:        netlink.NUD_PERMANENT,
		IP:           ip.AsSlice(),
		HardwareAddr: podMAC,
	}
	if err := n.nl.NeighSet(neigh); err != nil {
		return fmt.Errorf("add neighbour %s: %w", ip, err)
	}

	if err := n.replaceRoute(podRoute(ip, host.Attrs().Index)); err != nil {
		return err
	}

	if err := n.configureIPv6(uid, ip, host.Attrs()); err != nil {
		return err
	}

	if err := waitForLink(n.nl, host.Attrs().Name); err != nil {
		return err
	}

	return waitForLink(pod, PodLink)
}

// openPod opens the network namespace of a pod. Callers must close both results.
func (n *Network) openPod(uid string) (netns.NsHandle, *netlink.Handle, error) {
	ns, err := netns.GetFromPath(filepath.Join(n.dir(uid), "net"))
	if err != nil {
		return ns, nil, fmt.Errorf("open the network namespace: %w", err)
	}

	pod, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		ns.Close()
		return ns, nil, fmt.Errorf("open a netlink socket: %w", err)
	}

	return ns, pod, nil
}

// linkTimeout is how long a link may take to become operational.
const linkTimeout = time.Second

// waitForLink waits until a link that was set up is operational. The kernel drops packets
// that are sent before, and a lost SYN delays a connection by a second.
func waitForLink(h *netlink.Handle, name string) error {
	deadline := time.Now().Add(linkTimeout)

	for {
		l, err := h.LinkByName(name) // since Linux 6.8, the request itself completes the change
		switch {
		case err != nil:
			return fmt.Errorf("find link %s: %w", name, err)
		case l.Attrs().OperState == netlink.OperUp:
			return nil
		case time.Now().After(deadline):
			return fmt.Errorf("link %s is %s", name, l.Attrs().OperState)
		}

		time.Sleep(time.Millisecond)
	}
}

// ensureVeth returns the node's interface of a veth pair and creates the pair if
// necessary. The other interface is created directly in the pod's namespace.
func (n *Network) ensureVeth(pod *netlink.Handle, ns netns.NsHandle, name string) (netlink.Link, error) {
	host, err := n.nl.LinkByName(name)
	if err != nil && !isNotFound(err) {
		return nil, fmt.Errorf("find link %s: %w", name, err)
	}

	_, podErr := pod.LinkByName(PodLink)
	if podErr != nil && !isNotFound(podErr) {
		return nil, fmt.Errorf("find link %s: %w", PodLink, podErr)
	}

	hasHostEnd, hasPodEnd := err == nil, podErr == nil
	if hasHostEnd && hasPodEnd {
		if err := n.nl.LinkSetUp(host); err != nil {
			return nil, fmt.Errorf("bring up link %s: %w", name, err)
		}

		return host, nil
	}

	if hasHostEnd { // its peer is in an earlier namespace
		if err := n.nl.LinkDel(host); err != nil && !isNotFound(err) {
			return nil, fmt.Errorf("remove link %s: %w", name, err)
		}
	}

	mtu := n.findPodMTU()
	pair := &netlink.Veth{
		LinkAttrs:        netlink.LinkAttrs{Name: name, HardwareAddr: deriveHostMAC(name), Flags: net.FlagUp, MTU: mtu},
		PeerName:         PodLink,
		PeerHardwareAddr: podMAC,
		PeerMTU:          uint32(mtu),
		PeerNamespace:    netlink.NsFd(int(ns)),
	}
	if err := n.nl.LinkAdd(pair); err != nil {
		return nil, fmt.Errorf("add link %s: %w", name, err)
	}

	if host, err = n.nl.LinkByName(name); err != nil {
		return nil, fmt.Errorf("find link %s: %w", name, err)
	}

	return host, nil
}

// configurePod configures the address and the default route of a pod.
func (n *Network) configurePod(pod *netlink.Handle, ip netip.Addr, hostMAC net.HardwareAddr) error {
	lo, err := pod.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("find link lo: %w", err)
	}

	if err := pod.LinkSetUp(lo); err != nil {
		return fmt.Errorf("bring up link lo: %w", err)
	}

	eth, err := pod.LinkByName(PodLink)
	if err != nil {
		return fmt.Errorf("find link %s: %w", PodLink, err)
	}

	index := eth.Attrs().Index
	if err := pod.AddrReplace(eth, &netlink.Addr{IPNet: ipNet(hostPrefix(ip))}); err != nil {
		return fmt.Errorf("add address %s: %w", ip, err)
	}

	if err := pod.LinkSetUp(eth); err != nil {
		return fmt.Errorf("bring up link %s: %w", PodLink, err)
	}

	gateway := net.IP(n.cfg.Gateway.AsSlice())

	entry := &netlink.Neigh{LinkIndex: index, State: netlink.NUD_PERMANENT, IP: gateway, HardwareAddr: hostMAC}
	if err := pod.NeighSet(entry); err != nil {
		return fmt.Errorf("add neighbour %s: %w", gateway, err)
	}

	defaultRoute := &netlink.Route{LinkIndex: index, Gw: gateway, Flags: int(netlink.FLAG_ONLINK)}
	if err := pod.RouteReplace(defaultRoute); err != nil {
		return fmt.Errorf("add the default route: %w", err)
	}

	return nil
}

// findPodMTU returns the smallest MTU of the node's links, except loopback, tunnels and the
// links of pods. Larger packets could not leave the node.
func (n *Network) findPodMTU() int {
	links, err := dump(n.nl.LinkList)
	if err != nil {
		// A failed listing need not fail the pod, because most links have this MTU.
		return ethernetMTU
	}

	var mtus []int
	for _, l := range links {
		a := l.Attrs()
		isOwn := hostLinkRE.MatchString(a.Name) || strings.HasPrefix(a.Name, tunnelPrefix)
		isUplink := a.Flags&net.FlagLoopback == 0 && a.Flags&net.FlagUp != 0 && !isOwn

		// minMTU is the minimum of IPv6. With a smaller MTU, the kernel would disable IPv6 on the pod's link.
		if isUplink && a.MTU >= minMTU {
			mtus = append(mtus, a.MTU)
		}
	}

	if len(mtus) == 0 {
		return ethernetMTU
	}

	return slices.Min(mtus)
}

// dump repeats a listing that the kernel has interrupted because of a concurrent change, such
// as the end of a pod's namespace.
func dump[T any](list func() ([]T, error)) (all []T, err error) {
	for range 10 {
		if all, err = list(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}

	return all, err
}

// isNotFound reports whether a netlink error means that a link, route or address does not exist.
func isNotFound(err error) bool {
	if errors.Is(err, unix.ENODEV) || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH) {
		return true
	}

	_, ok := errors.AsType[netlink.LinkNotFoundError](err)

	return ok
}

func hostPrefix(ip netip.Addr) netip.Prefix { return netip.PrefixFrom(ip, ip.BitLen()) }

// addrOf converts an address. The result is zero for nil.
func addrOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}
