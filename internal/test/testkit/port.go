package testkit

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"testing"
)

// Ports come from a range below those that kernels choose for outgoing connections, and below node ports.
// A listener on the port + portCount is the reservation: it holds across processes, and ends with its process.
const (
	firstPort = 12000
	portCount = 8000
)

// FreeAddress returns an address on loopback, such as "127.0.0.1:12345", that is free for TCP and UDP.
// No other test gets it until this one ends, so a server can stop and listen on it again.
func FreeAddress(t testing.TB) string {
	t.Helper()

	address, release, err := ReserveAddress()
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(release)

	return address.String()
}

// ReserveAddress is FreeAddress for programs that are not tests. The address is reserved until release is called.
func ReserveAddress() (address netip.AddrPort, release func(), err error) {
	loopback := netip.AddrFrom4([4]byte{127, 0, 0, 1})

	for range 1000 {
		port := uint16(firstPort + rand.N(portCount))
		address = netip.AddrPortFrom(loopback, port)

		var reservation net.Listener

		reservation, err = net.Listen("tcp", netip.AddrPortFrom(loopback, port+portCount).String())
		if err != nil {
			continue
		}

		release = func() { _ = reservation.Close() }
		if err = checkUnused(address); err == nil {
			return address, release, nil
		}

		release()
	}

	return netip.AddrPort{}, nil, fmt.Errorf("find a free port: %w", err)
}

// checkUnused returns an error if another program listens on an address.
// It does not listen on the TCP port itself: a child process that starts at that moment would keep the port busy.
func checkUnused(address netip.AddrPort) error {
	if conn, err := net.Dial("tcp", address.String()); err == nil {
		return errors.Join(fmt.Errorf("%s is in use", address), conn.Close())
	}

	socket, err := net.ListenPacket("udp", address.String())
	if err != nil {
		return err
	}

	return socket.Close()
}
