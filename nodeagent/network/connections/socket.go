//go:build linux

package connections

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/ti-mo/conntrack"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/internal/checksum"
)

// The functions of this file work in the network namespace of the calling thread.

// socket is a TCP socket with a peer.
type socket struct {
	*netlink.Socket
	addresses
}

// selectSockets returns the sockets that are connected to a selected peer, directly or by one of the flows.
// flows are the conntrack entries of connections that reach such a peer through the address of a service.
func selectSockets(isSelected Selector, flows map[addresses]conntrack.Flow) (selected []socket, err error) {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		// An interrupted dump means that sockets changed meanwhile. It may lack some, but the others are still valid.
		all, err := netlink.SocketDiagTCP(family)
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
			return selected, fmt.Errorf("list sockets, which needs the kernel module tcp_diag: %w", err)
		}

		for _, s := range all {
			// A listener has no peer, and no program waits on a socket in TIME_WAIT.
			if s.State == netlink.TCP_LISTEN || s.State == netlink.TCP_TIME_WAIT {
				continue
			}

			a := addresses{
				local:  toAddrPort(s.ID.Source, s.ID.SourcePort),
				remote: toAddrPort(s.ID.Destination, s.ID.DestinationPort),
			}
			if _, isTranslated := flows[a]; isTranslated || isSelected(a.remote) {
				selected = append(selected, socket{Socket: s, addresses: a})
			}
		}
	}

	return selected, nil
}

func toAddrPort(ip net.IP, port uint16) netip.AddrPort {
	address, _ := netip.AddrFromSlice(ip)
	return netip.AddrPortFrom(address.Unmap(), port)
}

// destroySocket aborts a socket, unless it is gone. The kernel needs CONFIG_INET_DIAG_DESTROY.
//
// netlink.SocketDestroy lacks IPv6, and sends no cookie. Without that, the kernel would destroy the listener in
// place of a connection that has just ended.
func destroySocket(s socket) error {
	id := make([]byte, 48) // struct inet_diag_sockid
	binary.BigEndian.PutUint16(id[0:], s.local.Port())
	binary.BigEndian.PutUint16(id[2:], s.remote.Port())
	copy(id[4:], s.local.Addr().AsSlice())
	copy(id[20:], s.remote.Addr().AsSlice())
	binary.NativeEndian.PutUint32(id[36:], s.ID.Interface)
	binary.NativeEndian.PutUint32(id[40:], s.ID.Cookie[0])
	binary.NativeEndian.PutUint32(id[44:], s.ID.Cookie[1])

	header := []byte{0: unix.AF_INET, 1: unix.IPPROTO_TCP, 7: 0} // of struct inet_diag_req_v2
	if s.local.Addr().Is6() {
		header[0] = unix.AF_INET6
	}

	request := nl.NewNetlinkRequest(nl.SOCK_DESTROY, unix.NLM_F_ACK)
	request.AddRawData(slices.Concat(header, id))

	_, err := request.Execute(unix.NETLINK_INET_DIAG, 0)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE) {
		return nil
	}

	return err
}

// injectKeepalive delivers an empty segment with a wrong sequence number to a socket, as if its peer had sent a
// keepalive probe. The socket answers the peer with an acknowledgement (RFC 9293, section 3.10.7.4).
// A peer that no longer has the connection answers that with a reset, which ends the socket.
func injectKeepalive(a addresses) error {
	const size, flagACK, ttl = 20, 0x10, 64

	ips := slices.Concat(a.remote.Addr().AsSlice(), a.local.Addr().AsSlice())
	pseudoHeader := slices.Concat(ips, []byte{0, unix.IPPROTO_TCP, 0, size})

	// Byte 12 has the length of the TCP header in 32-bit words. The sequence number stays 0.
	segment := []byte{12: size / 4 << 4, 13: flagACK, size - 1: 0}
	binary.BigEndian.PutUint16(segment[0:], a.remote.Port())
	binary.BigEndian.PutUint16(segment[2:], a.local.Port())
	binary.BigEndian.PutUint16(segment[16:], checksum.Compute(slices.Concat(pseudoHeader, segment)))

	network := "ip4:255"                                              // IPPROTO_RAW: packets include their IP header
	header := []byte{0: 4<<4 | 5, 8: ttl, 9: unix.IPPROTO_TCP, 11: 0} // the kernel sets length and checksum

	if a.local.Addr().Is6() {
		network = "ip6:255"
		header = []byte{0: 6 << 4, 5: size, 6: unix.IPPROTO_TCP, 7: ttl}
	}

	raw, err := net.DialIP(network, nil, &net.IPAddr{IP: a.local.Addr().AsSlice()})
	if err != nil {
		return err
	}
	defer raw.Close()

	_, err = raw.Write(slices.Concat(header, ips, segment))

	return err
}
