//go:build linux

package quicsocket

import (
	"bytes"
	"errors"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"golang.org/x/net/ipv4"
)

// newNodeConn returns the connection of one process, with its own descriptor of a socket.
func newNodeConn(t *testing.T, socket *net.UDPConn, replaced <-chan struct{}) *nodeConn {
	file, err := socket.File()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	own, err := net.FilePacketConn(file)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { own.Close() })

	transports, err := NewTransports(own.(*net.UDPConn), Config{
		AfterRead:  func(int) {},
		IsExternal: func(netip.Addr) bool { return false },
		Replaced:   replaced,
	})
	if err != nil {
		t.Fatal(err)
	}

	for _, transport := range transports {
		t.Cleanup(func() { _ = transport.Conn.SetReadDeadline(time.Now()) }) // like quic-go
	}

	return transports[0].Conn.(*nodeConn)
}

func readOne(t *testing.T, c *nodeConn) (m ipv4.Message, packet []byte) {
	messages := []ipv4.Message{{Buffers: [][]byte{make([]byte, 100)}, OOB: make([]byte, 128)}}
	if _, err := c.ReadBatch(messages, 0); err != nil {
		t.Fatal(err)
	}

	return messages[0], messages[0].Buffers[0][:messages[0].N]
}

func TestPacketsReachTheProcessOfTheirConnection(t *testing.T) {
	socket, err := net.ListenUDP("udp4", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()

	if err := ipv4.NewPacketConn(socket).SetControlMessage(ipv4.FlagDst, true); err != nil {
		t.Fatal(err)
	}

	address := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), socket.LocalAddr().(*net.UDPAddr).AddrPort().Port())

	client, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(address))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	replaced := make(chan struct{})
	close(replaced)

	previous, next := newNodeConn(t, socket, replaced), newNodeConn(t, socket, nil)
	ofPrevious := append([]byte{0x40}, previous.ids.tag[:]...)

	isKept := func(packet []byte) bool {
		if _, err := client.Write(packet); err != nil {
			t.Fatal(err)
		}

		_, got := readOne(t, next)

		return bytes.Equal(got, packet)
	}

	for name, packet := range map[string][]byte{
		"own connection": append([]byte{0x40}, next.ids.tag[:]...),
		"new connection": append([]byte{0xc0}, ofPrevious[1:]...),
		"truncated":      ofPrevious[:3],
	} {
		if !isKept(packet) {
			t.Errorf("%s: the packet is gone", name)
		}
	}

	if _, err := next.inbox.WriteTo([]byte("short"), previous.inbox.LocalAddr()); err != nil {
		t.Fatal(err)
	}

	// These are more than an inbox holds.
	for range 2000 {
		if isKept(ofPrevious) {
			t.Fatal("the next process would reset a connection of the previous one")
		}
	}

	m, got := readOne(t, previous)
	from, to := m.Addr.String(), parseDestination(m.OOB[:m.NN])

	if !bytes.Equal(got, ofPrevious) || from != client.LocalAddr().String() || to != address.Addr() {
		t.Errorf("got %x from %s to %s, want %x from %s to %s", got, from, to, ofPrevious, client.LocalAddr(), address)
	}

	previous.inbox.uid++
	_ = previous.inbox.SetReadDeadline(time.Now().Add(100 * time.Millisecond))

	if err := previous.inbox.read(&m); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got %v for the packets of another user, want a timeout", err)
	}

	// Closing the inbox also frees its packets.
	if err := previous.SetReadDeadline(time.Now()); err != nil || !isKept(ofPrevious) {
		t.Errorf("a connection of a process that has ended gets no reset (%v)", err)
	}
}
