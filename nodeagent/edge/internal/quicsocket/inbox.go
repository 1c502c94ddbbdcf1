//go:build linux

package quicsocket

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"
)

// The header of a packet in an inbox has its source address and port, and its destination address.
const (
	portOffset        = net.IPv6len
	destinationOffset = portOffset + 2
	headerBytes       = destinationOffset + net.IPv6len
)

// maxPacketBytes is more than quic-go reads.
const maxPacketBytes = 1500

// inbox is the socket on which a replaced process gets the packets of its connections from its successor. Its name is
// abstract, so it needs no file system, and ends with the process.
type inbox struct {
	*net.UnixConn
	raw    syscall.RawConn
	prefix string // of the names of all inboxes for one UDP socket
	uid    int    // of the processes that may write to it
	buffer [headerBytes + maxPacketBytes]byte
}

func openInbox(socket net.Addr, own tag) (*inbox, error) {
	b := &inbox{prefix: fmt.Sprintf("@clusterd-edge/%s/", socket), uid: os.Getuid()}

	var err error
	if b.UnixConn, err = net.ListenUnixgram("unixgram", &net.UnixAddr{Name: b.nameOf(own)}); err != nil {
		return nil, err
	}

	b.raw, _ = b.SyscallConn() // fails only for a nil connection
	_ = b.raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PASSCRED, 1) })

	if err != nil {
		b.Close()
		return nil, err
	}

	return b, nil
}

func (b *inbox) nameOf(t tag) string { return fmt.Sprintf("%s%x", b.prefix, t) }

// forward sends a packet to the process with a tag, and reports whether that exists. Like UDP, it drops the packet if
// the queue is full: a process that hangs must not stop its successor.
func (b *inbox) forward(m *ipv4.Message, to tag) bool {
	from := m.Addr.(*net.UDPAddr).AddrPort()
	source, destination := from.Addr().As16(), parseDestination(m.OOB[:m.NN]).As16()

	packet := append(b.buffer[:0], source[:]...)
	packet = binary.BigEndian.AppendUint16(packet, from.Port())
	packet = append(packet, destination[:]...)
	packet = append(packet, m.Buffers[0][:m.N]...)

	var err error

	// This fails only after Close.
	_ = b.raw.Control(func(fd uintptr) {
		err = unix.Sendto(int(fd), packet, unix.MSG_DONTWAIT, &unix.SockaddrUnix{Name: b.nameOf(to)})
	})

	return !errors.Is(err, unix.ECONNREFUSED)
}

// read waits for a packet, and fills m as if it came from the UDP socket.
func (b *inbox) read(m *ipv4.Message) error {
	control := make([]byte, unix.CmsgSpace(unix.SizeofUcred))

	for {
		n, controlBytes, _, _, err := b.ReadMsgUnix(b.buffer[:], control)
		if err != nil {
			return err
		}

		// Any user can write to an abstract socket. With a forged destination, they would get the resets of another key.
		if n < headerBytes || parseSender(control[:controlBytes]) != b.uid {
			continue
		}

		source := netip.AddrFrom16([16]byte(b.buffer[:])).Unmap()
		port := binary.BigEndian.Uint16(b.buffer[portOffset:])
		destination := netip.AddrFrom16([16]byte(b.buffer[destinationOffset:]))

		m.Addr = net.UDPAddrFromAddrPort(netip.AddrPortFrom(source, port))
		m.N = copy(m.Buffers[0], b.buffer[headerBytes:n])
		m.NN = copy(m.OOB, formatDestination(destination.Unmap()))

		return nil
	}
}

// parseSender returns the user ID in the control messages of a datagram, or -1.
func parseSender(control []byte) int {
	messages, err := unix.ParseSocketControlMessage(control)
	if err != nil || len(messages) == 0 {
		return -1
	}

	credentials, err := unix.ParseUnixCredentials(&messages[0])
	if err != nil {
		return -1
	}

	return int(credentials.Uid)
}
