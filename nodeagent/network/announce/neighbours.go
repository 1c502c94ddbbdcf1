//go:build linux

package announce

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	macSize = 6
	// probeWait is how long neighbours have to answer a probe.
	probeWait = 200 * time.Millisecond
)

// Neighbour discovery of IPv6, from RFC 4861.
const (
	typeSolicitation  = 135
	typeAdvertisement = 136
	flagOverride      = 0x20
	optionSourceMAC   = 1
	optionTargetMAC   = 2
)

var (
	// etherTypeARP is ETH_P_ARP in network byte order.
	etherTypeARP = binary.NativeEndian.Uint16([]byte{0x08, 0x06})
	// arpHeader starts ARP packets for IPv4 over Ethernet, from RFC 826.
	arpHeader = []byte{0, 1, 0x08, 0, macSize, 4}
)

// conflicts has the MAC address of another machine that answers for each probed address, or nil.
type conflicts map[netip.Addr]net.HardwareAddr

// socket is a raw socket, or the reason why the machine has none. A machine without IPv6 only
// gets an error when it has to use it.
type socket struct {
	fd    int
	err   error
	parse func(packet []byte) (netip.Addr, net.HardwareAddr)
}

// neighbours sends and receives ARP and neighbour discovery.
type neighbours struct{ arp, ndp socket }

func openNeighbours() *neighbours {
	const flags = unix.SOCK_CLOEXEC | unix.SOCK_NONBLOCK

	arp := socket{parse: parseARP}
	arp.fd, arp.err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|flags, int(etherTypeARP))

	ndp := socket{parse: parseAdvertisement}
	ndp.fd, ndp.err = unix.Socket(unix.AF_INET6, unix.SOCK_RAW|flags, unix.IPPROTO_ICMPV6)
	if ndp.err == nil {
		ndp.err = configureNDP(ndp.fd)
	}

	return &neighbours{arp: arp, ndp: ndp}
}

// configureNDP makes the socket report the link of each packet, and keeps it from receiving its own multicasts.
func configureNDP(fd int) error {
	for option, value := range map[int]int{
		unix.IPV6_RECVPKTINFO:    1,
		unix.IPV6_MULTICAST_HOPS: 255, // receivers require it
		unix.IPV6_MULTICAST_LOOP: 0,
	} {
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, option, value); err != nil {
			return err
		}
	}

	return nil
}

func (n *neighbours) close() {
	unix.Close(n.arp.fd)
	unix.Close(n.ndp.fd)
}

// announce makes the neighbours send the packets for an address to the link.
func (n *neighbours) announce(address netip.Addr, l link) error {
	if address.Is4() {
		return n.sendARP(l, address, address)
	}

	// The kernel fills in the checksum. The 1 is the length of the option, in units of 8 bytes.
	packet := slices.Concat(
		[]byte{typeAdvertisement, 0, 0, 0, flagOverride, 0, 0, 0},
		address.AsSlice(),
		[]byte{optionTargetMAC, 1},
		[]byte(l.HardwareAddr),
	)

	return n.ndp.send(l, packet, &unix.SockaddrInet6{
		Addr:   netip.IPv6LinkLocalAllNodes().As16(),
		ZoneId: uint32(l.Index),
	})
}

// solicit asks who has an address, without changing the neighbours' entries for it.
func (n *neighbours) solicit(address netip.Addr, l link) error {
	if address.Is4() {
		return n.sendARP(l, netip.IPv4Unspecified(), address) // a probe of RFC 5227
	}

	group := netip.MustParseAddr("ff02::1:ff00:0").As16() // solicited-node multicast
	copy(group[13:], address.AsSlice()[13:])
	packet := slices.Concat(
		[]byte{typeSolicitation, 0, 0, 0, 0, 0, 0, 0},
		address.AsSlice(),
		[]byte{optionSourceMAC, 1},
		[]byte(l.HardwareAddr),
	)

	return n.ndp.send(l, packet, &unix.SockaddrInet6{Addr: group, ZoneId: uint32(l.Index)})
}

// sendARP broadcasts a request.
func (n *neighbours) sendARP(l link, sender, target netip.Addr) error {
	packet := slices.Concat(
		arpHeader,
		[]byte{0, 1}, // request
		[]byte(l.HardwareAddr),
		sender.AsSlice(),
		make([]byte, macSize),
		target.AsSlice(),
	)

	return n.arp.send(l, packet, &unix.SockaddrLinklayer{
		Protocol: etherTypeARP,
		Ifindex:  l.Index,
		Halen:    macSize,
		Addr:     [8]byte{255, 255, 255, 255, 255, 255},
	})
}

// probe asks for each address on its link, and returns the first answer for each. isOwn recognizes the node's MAC
// addresses, because a node with two links to one switch answers its own probes.
func (n *neighbours) probe(links map[netip.Addr]link, isOwn func(net.HardwareAddr) bool) (found conflicts, err error) {
	found = conflicts{}
	record := func(address netip.Addr, mac net.HardwareAddr, linkIndex int) {
		// Only the link of the address counts, because pods can send anything on theirs.
		known, isProbed := found[address]
		if isProbed && known == nil && links[address].Index == linkIndex && !isOwn(mac) {
			found[address] = slices.Clone(mac)
		}
	}
	receive := func() {
		n.arp.receive(record)
		n.ndp.receive(record)
	}

	receive() // discards earlier packets, because nothing is probed yet

	for address, l := range links {
		if failure := n.solicit(address, l); failure != nil {
			err = errors.Join(err, failure)
		} else {
			found[address] = nil // probed, and without an answer so far
		}
	}

	time.Sleep(probeWait)
	receive()

	return found, err
}

func (s socket) send(l link, packet []byte, to unix.Sockaddr) error {
	err := s.err
	if err == nil {
		err = unix.Sendto(s.fd, packet, 0, to)
	}

	if err != nil {
		return fmt.Errorf("send to the neighbours on %s: %w", l.Name, err)
	}

	return nil
}

// receive passes on the address that each waiting packet announces. The socket does not block, so an error is the
// normal end. A socket that could not be opened is reported by send.
func (s socket) receive(visit func(address netip.Addr, mac net.HardwareAddr, linkIndex int)) {
	const maxPackets = 4096 // more than the socket's buffer holds; a flood must not block us

	buf := make([]byte, 256)
	control := make([]byte, unix.CmsgSpace(unix.SizeofInet6Pktinfo))
	for range maxPackets {
		size, controlSize, _, from, err := unix.Recvmsg(s.fd, buf, control, 0)
		if err != nil {
			return
		}

		address, mac := s.parse(buf[:size])
		if l, ok := from.(*unix.SockaddrLinklayer); ok {
			visit(address, mac, l.Ifindex)
		} else if controlSize == len(control) { // in6_pktinfo has an address and the index of the link
			visit(address, mac, int(binary.NativeEndian.Uint32(control[unix.CmsgLen(net.IPv6len):])))
		}
	}
}

// parseARP returns the sender of a request or reply, or zero values.
func parseARP(packet []byte) (netip.Addr, net.HardwareAddr) {
	// The sender's MAC and IP address follow 8 bytes of header and operation. Those of the target end at byte 28.
	if len(packet) < 28 || !slices.Equal(packet[:len(arpHeader)], arpHeader) {
		return netip.Addr{}, nil
	}

	return netip.AddrFrom4([4]byte(packet[14:])), packet[8:14]
}

// parseAdvertisement returns the target of a neighbour advertisement, or zero values.
func parseAdvertisement(packet []byte) (netip.Addr, net.HardwareAddr) {
	// The layout is that in announce: 8 bytes of header, the address, the option's type and length, and the MAC.
	if len(packet) < 32 || packet[0] != typeAdvertisement || packet[24] != optionTargetMAC {
		return netip.Addr{}, nil
	}

	return netip.AddrFrom16([16]byte(packet[8:])), packet[26:32]
}
