//go:build linux

package quicsocket

import (
	"net"
	"net/netip"
	"testing"

	"golang.org/x/net/ipv4"
)

func TestPacketsOfAnotherProcessAreDroppedWhileItMayRun(t *testing.T) {
	socket, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()

	isShared := false
	conn := NewTransports(socket, Config{
		AfterRead:  func(int) {},
		IsExternal: func(netip.Addr) bool { return false },
		IsShared:   func() bool { return isShared },
	})[0].Conn.(*nodeConn)

	id, _ := conn.ids.GenerateConnectionID()
	own := append([]byte{0x40}, id.Bytes()...)
	foreign := append([]byte{0x40, ^own[1]}, own[2:]...)
	handshake := append([]byte{0xc0}, foreign[1:]...)

	for name, test := range map[string]struct {
		packet           []byte
		isShared, isKept bool
	}{
		"own connection":          {packet: own, isShared: true, isKept: true},
		"new connection":          {packet: handshake, isShared: true, isKept: true},
		"of a running process":    {packet: foreign, isShared: true},
		"of a process that ended": {packet: foreign, isKept: true},
	} {
		isShared = test.isShared

		if _, err := socket.WriteTo(test.packet, socket.LocalAddr()); err != nil {
			t.Fatal(err)
		}

		messages := []ipv4.Message{{Buffers: [][]byte{make([]byte, 100)}}}
		if _, err := conn.ReadBatch(messages, 0); err != nil || (messages[0].N > 0) != test.isKept {
			t.Errorf("%s: got %d bytes (%v), want the packet kept: %t", name, messages[0].N, err, test.isKept)
		}
	}
}
