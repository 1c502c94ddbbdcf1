//go:build linux

// Package quicsocket serves QUIC on the one UDP socket of an edge, with stateless resets
// (RFC 9000, 10.3). A reset tells a client at once that its connection is lost, after a crash or
// after the external address has moved. Without one, the client waits for its idle timeout.
//
// Invariants:
//   - Only packets to the external addresses are answered with the key that all nodes share. Otherwise one node
//     would tell anybody the token that resets a connection to another node (RFC 9000, 21.11).
//   - While an edge process and its successor both read from the socket, neither resets the connections of the other.
package quicsocket

import (
	"bytes"
	"crypto/rand"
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
	// IsShared reports whether another process may have connections on the socket.
	IsShared func() bool
	// AfterRead may block to hold back the packets that were read.
	AfterRead func(packets int)
}

// NewTransports returns a transport for the addresses of the node, and one for the external addresses.
// Callers must listen on both, and close both when they need neither. That leaves the socket open.
func NewTransports(socket *net.UDPConn, cfg Config) []*quic.Transport {
	var ids connectionIDs
	rand.Read(ids.tag[:])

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
		external: external,
	}

	return []*quic.Transport{
		{Conn: node, StatelessResetKey: cfg.NodeKey, ConnectionIDGenerator: ids},
		{Conn: external, StatelessResetKey: cfg.ExternalKey, ConnectionIDGenerator: ids},
	}
}

// connectionIDs generates IDs that start with a tag of the process. The random rest is long enough
// that nobody can collect the reset tokens of future IDs.
type connectionIDs struct{ tag [4]byte }

func (connectionIDs) ConnectionIDLen() int { return 12 }

func (c connectionIDs) GenerateConnectionID() (quic.ConnectionID, error) {
	id := make([]byte, c.ConnectionIDLen())
	rand.Read(id)
	copy(id, c.tag[:])

	return quic.ConnectionIDFromBytes(id), nil
}

// isForeign reports whether a packet belongs to an established connection of another process.
func (c connectionIDs) isForeign(packet []byte) bool {
	const longHeader = 0x80

	// Handshake packets have a long header, and their ID may be the client's choice. They cause no reset. In a short
	// header, the ID follows the first byte.
	return len(packet) > 0 && packet[0]&longHeader == 0 && !bytes.HasPrefix(packet[1:], c.tag[:])
}

// nodeConn reads from the socket, and keeps the packets to the node's own addresses.
type nodeConn struct {
	*net.UDPConn
	batches  *ipv4.PacketConn
	cfg      Config
	ids      connectionIDs
	external *externalConn
}

// ReadBatch is how quic-go reads. It ignores the messages that are emptied here.
func (c *nodeConn) ReadBatch(messages []ipv4.Message, flags int) (int, error) {
	n, err := c.batches.ReadBatch(messages, flags)
	if err != nil {
		return 0, err
	}

	c.cfg.AfterRead(n)

	for i := range messages[:n] {
		m := &messages[i]
		switch {
		case c.ids.isForeign(m.Buffers[0][:m.N]) && c.cfg.IsShared():
			m.N = 0
		case c.cfg.IsExternal(parseDestination(m.OOB[:m.NN])):
			c.external.push(m)
			m.N = 0
		}
	}

	return n, nil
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
