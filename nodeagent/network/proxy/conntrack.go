//go:build linux

package proxy

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// flow is a connection in the kernel's connection table.
type flow struct {
	protocol  Protocol
	to        netip.AddrPort // destination before translation: the frontend
	pod       netip.AddrPort // destination after translation
	isOpening bool           // TCP only: the SYN was not answered yet
	isLocal   bool           // to is an address of this node
}

// staleFlows returns a function that reports whether a connection must be deleted from
// the table. A UDP "connection" to a pod that no longer belongs to its frontend would
// otherwise continue for as long as the client sends. A TCP connection whose SYN was not
// answered is retried by the client after a second, and must then reach another pod.
// A flow that began before its frontend existed has no pod, and is stale, too.
// Established TCP connections are never deleted.
func staleFlows(rules Ruleset) func(flow) bool {
	return func(f flow) bool {
		if f.protocol == TCP && !f.isOpening {
			return false
		}

		b, ok := rules[Frontend{f.to.Addr(), f.protocol, f.to.Port()}]

		mayBeNodePort := f.pod != f.to || f.isLocal
		if !ok && mayBeNodePort {
			b, ok = rules[Frontend{unspecifiedOf(f.to.Addr()), f.protocol, f.to.Port()}]
		}

		if f.protocol == TCP {
			return ok && !slices.Contains(b.Slots, f.pod)
		}

		return ok && !b.hasPod(f.pod)
	}
}

// conntrack accesses the kernel's connection table.
type conntrack struct{ nl *netlink.Handle }

func openConntrack() (*conntrack, error) {
	h, err := netlink.NewHandle(unix.NETLINK_NETFILTER, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open a conntrack socket: %w", err)
	}

	return &conntrack{h}, nil
}

func (c *conntrack) close() { c.nl.Close() }

// sweep deletes the tracked connections for which stale returns true, and returns their number.
func (c *conntrack) sweep(stale func(flow) bool) (int, error) {
	addresses, err := c.nl.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return 0, fmt.Errorf("list addresses: %w", err)
	}

	local := map[netip.Addr]bool{}
	for _, a := range addresses {
		ip, _ := netip.AddrFromSlice(a.IP)
		local[ip.Unmap()] = true
	}

	matches := filter(func(f flow) bool {
		f.isLocal = local[f.to.Addr()]
		return stale(f)
	})

	deleted := 0
	for _, family := range []netlink.InetFamily{unix.AF_INET, unix.AF_INET6} {
		n, err := c.nl.ConntrackDeleteFilters(netlink.ConntrackTable, family, matches)
		deleted += int(n)
		if err != nil {
			return deleted, fmt.Errorf("delete connections: %w", err)
		}
	}

	return deleted, nil
}

// filter adapts a function to the interface of package netlink.
type filter func(flow) bool

func (stale filter) MatchConntrackFlow(f *netlink.ConntrackFlow) bool {
	to, hasTo := netip.AddrFromSlice(f.Forward.DstIP)
	pod, hasPod := netip.AddrFromSlice(f.Reverse.SrcIP)
	if !hasTo || !hasPod {
		return false
	}

	out := flow{
		protocol: Protocol(f.Forward.Protocol),
		to:       netip.AddrPortFrom(to.Unmap(), f.Forward.DstPort),
		pod:      netip.AddrPortFrom(pod.Unmap(), f.Reverse.SrcPort),
	}
	switch out.protocol {
	case TCP:
		tcp, ok := f.ProtoInfo.(*netlink.ProtoInfoTCP)
		out.isOpening = ok && tcp.State == nl.TCP_CONNTRACK_SYN_SENT
	case UDP:
	default:
		return false
	}

	return stale(out)
}
