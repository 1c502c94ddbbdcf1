//go:build linux

// Package quicsocket serves QUIC on the one UDP socket of an edge, with stateless resets
// (RFC 9000, 10.3). A reset tells a client at once that its connection is lost, after a crash or
// after the external address has moved. Without one, the client waits for its idle timeout.
//
// Invariants:
//   - Only packets to the external addresses are answered with the key that all nodes share. Otherwise one node
//     would tell anybody the token that resets a connection to another node (RFC 9000, 21.11).
//   - No edge process resets the connections of another one that still runs. It forwards their packets, so that a
//     replaced process can finish its transfers without reading from the socket.
package quicsocket

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/quic-go/quic-go"
	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"
)

// Config configures the transports of a socket.
type Config struct {
	// NodeKey and ExternalKey are the keys of resets. Without a key, no resets are sent.
	NodeKey, ExternalKey *quic.StatelessResetKey
	// IsExternal reports whether an address moves between nodes.
	IsExternal func(netip.Addr) bool
	// Replaced is closed when another process reads from the socket. It may be nil.
	Replaced <-chan struct{}
	// AfterRead may block to hold back the packets that were read.
	AfterRead func(packets int)
}

// NewTransports returns a transport for the addresses of the node, and one for the external addresses.
// Callers must listen on both, and close both when they need neither. That leaves the socket open.
func NewTransports(socket *net.UDPConn, cfg Config) ([]*quic.Transport, error) {
	var ids connectionIDs
	rand.Read(ids.tag[:])

	inbox, err := openInbox(socket.LocalAddr(), ids.tag)
	if err != nil {
		return nil, fmt.Errorf("open the inbox: %w", err)
	}

	external := &externalConn{
		UDPConn: socket,
		packets: make(chan ipv4.Message, queueLength),
		stopped: make(chan struct{}),
	}
	node := &nodeConn{
		UDPConn:  socket,
		batches:  ipv4.NewPacketConn(socket),
		cfg:      cfg,
		ids:      ids,
		inbox:    inbox,
		external: external,
	}

	go func() {
		select {
		case <-cfg.Replaced:
			// This ends the read in progress. quic-go repeats it after a timeout, and then gets to the inbox.
			_ = socket.SetReadDeadline(time.Now())
		case <-external.stopped:
		}
	}()

	return []*quic.Transport{
		{Conn: node, StatelessResetKey: cfg.NodeKey, ConnectionIDGenerator: ids},
		{Conn: external, StatelessResetKey: cfg.ExternalKey, ConnectionIDGenerator: ids},
	}, nil
}

// tag identifies the transports of a process.
type tag [4]byte

// connectionIDs generates IDs that start with a tag of the process. The random rest is long enough
// that nobody can collect the reset tokens of future IDs.
type connectionIDs struct{ tag tag }

func (connectionIDs) ConnectionIDLen() int { return 12 }

func (c connectionIDs) GenerateConnectionID() (quic.ConnectionID, error) {
	id := make([]byte, c.ConnectionIDLen())
	rand.Read(id)
	copy(id, c.tag[:])

	return quic.ConnectionIDFromBytes(id), nil
}

// findTag returns the tag in the packet of an established connection.
func findTag(packet []byte) (_ tag, isEstablished bool) {
	const longHeader = 0x80

	// Handshake packets have a long header, and their ID may be the client's choice. They cause no reset. In a short
	// header, the ID follows the first byte.
	if len(packet) <= len(tag{}) || packet[0]&longHeader != 0 {
		return tag{}, false
	}

	return tag(packet[1:]), true
}

// nodeConn reads from the socket, and keeps the packets to the node's own addresses.
type nodeConn struct {
	*net.UDPConn
	batches  *ipv4.PacketConn
	cfg      Config
	ids      connectionIDs
	inbox    *inbox
	external *externalConn
}

// ReadBatch is how quic-go reads. It ignores the messages that are emptied here.
func (c *nodeConn) ReadBatch(messages []ipv4.Message, flags int) (int, error) {
	n, err := c.read(messages, flags)
	if err != nil {
		return 0, err
	}

	c.cfg.AfterRead(n)

	for i := range messages[:n] {
		m := &messages[i]

		isForwarded := false
		if owner, isEstablished := findTag(m.Buffers[0][:m.N]); isEstablished && owner != c.ids.tag {
			isForwarded = c.inbox.forward(m, owner)
		}

		switch {
		case isForwarded:
			m.N = 0
		case c.cfg.IsExternal(parseDestination(m.OOB[:m.NN])):
			c.external.push(m)
			m.N = 0
		}
	}

	return n, nil
}

// read leaves the socket to the successor, which would otherwise lose half of its handshakes.
func (c *nodeConn) read(messages []ipv4.Message, flags int) (int, error) {
	select {
	case <-c.cfg.Replaced:
		return 1, c.inbox.read(&messages[0])
	default:
		return c.batches.ReadBatch(messages, flags)
	}
}

// SetReadDeadline also closes the inbox. quic-go calls it only to close its transport.
func (c *nodeConn) SetReadDeadline(t time.Time) error {
	c.inbox.Close()
	return c.UDPConn.SetReadDeadline(t)
}

// formatDestination is the inverse of parseDestination.
func formatDestination(a netip.Addr) []byte {
	switch {
	case a.IsUnspecified():
		return nil
	case a.Is4():
		return unix.PktInfo4(&unix.Inet4Pktinfo{Addr: a.As4()})
	}

	return unix.PktInfo6(&unix.Inet6Pktinfo{Addr: a.As16()})
}

// parseDestination returns the address to which a packet was sent, or the zero address. quic-go
// makes the kernel report it in the control messages.
func parseDestination(control []byte) netip.Addr {
	for len(control) >= unix.CmsgLen(0) {
		header, data, rest, err := unix.ParseOneSocketControlMessage(control)
		switch {
		case err != nil:
			return netip.Addr{}
		case header.Level == unix.IPPROTO_IP && header.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			// In struct in_pktinfo, the destination follows the interface index and the local address.
			return netip.AddrFrom4([4]byte(data[8:]))
		case header.Level == unix.IPPROTO_IPV6 && header.Type == unix.IPV6_PKTINFO && len(data) >= net.IPv6len:
			return netip.AddrFrom16([16]byte(data)).Unmap()
		}

		control = rest
	}

	return netip.Addr{}
}

// queueLength is the number of packets after which further ones wait in the socket.
const queueLength = 256

// externalConn writes to the socket, and reads the packets that nodeConn passes on.
type externalConn struct {
	*net.UDPConn
	packets  chan ipv4.Message
	stopped  chan struct{}
	stopOnce sync.Once
}

// push queues a copy of a message.
func (c *externalConn) push(m *ipv4.Message) {
	packet := ipv4.Message{
		Buffers: [][]byte{bytes.Clone(m.Buffers[0][:m.N])},
		OOB:     bytes.Clone(m.OOB[:m.NN]),
		Addr:    m.Addr,
	}

	select {
	case c.packets <- packet:
	case <-c.stopped:
	}
}

// ReadBatch returns one packet.
func (c *externalConn) ReadBatch(messages []ipv4.Message, _ int) (int, error) {
	select {
	case packet := <-c.packets:
		m := &messages[0]
		m.N = copy(m.Buffers[0], packet.Buffers[0])
		m.NN = copy(m.OOB, packet.OOB)
		m.Addr = packet.Addr

		return 1, nil
	case <-c.stopped:
		return 0, net.ErrClosed
	}
}

// SetReadDeadline ends all reads. quic-go calls it only to close its transport.
func (c *externalConn) SetReadDeadline(time.Time) error {
	c.stopOnce.Do(func() { close(c.stopped) })
	return nil
}
