//go:build linux

package process

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// Descriptors that the edge inherits. An agent takes the first three from edges of other versions,
// so their numbers must not change.
const (
	fdHTTP = iota + 3
	fdHTTPS
	fdQUIC
	fdControl
	fdAccessLog
)

const (
	backlog       = 1 << 16 // the kernel lowers it to net.core.somaxconn
	udpBufferSize = 8 << 20 // QUIC loses packets with the default size
)

// sockets are the descriptors for HTTP, HTTPS and QUIC. They are not os.Files, because the agent's
// poller would then wake up for each connection and packet.
type sockets []int

// portError reports that a port of the edge cannot be bound.
type portError struct {
	port string
	err  error
}

func (e portError) Error() string {
	return fmt.Sprintf("cannot listen on %s: %v; stop the program that uses it (ss -lntup shows it), "+
		"or select other nodes with edge.nodes of the network", e.port, e.err)
}

// bindSockets binds all ports of the edge, or none. It listens last, so that failing attempts do not
// accept connections for a moment.
func bindSockets() (s sockets, err error) {
	ports := []struct {
		name         string
		kind, number int
	}{
		{"TCP port 80", unix.SOCK_STREAM, 80},
		{"TCP port 443", unix.SOCK_STREAM, 443},
		{"UDP port 443", unix.SOCK_DGRAM, 443},
	}
	for _, p := range ports {
		fd, err := bindPort(p.kind, p.number)
		if err != nil {
			s.close()
			return nil, portError{port: p.name, err: err}
		}

		s = append(s, fd)
	}

	for _, fd := range s[:2] { // the TCP sockets
		if err := unix.Listen(fd, backlog); err != nil {
			s.close()
			return nil, portError{port: "TCP ports 80 and 443", err: err}
		}
	}

	return s, nil
}

// bindPort returns a socket for a port on all addresses: IPv4, and IPv6 if the kernel has it.
func bindPort(kind, port int) (int, error) {
	const flags = unix.SOCK_NONBLOCK | unix.SOCK_CLOEXEC
	var address unix.Sockaddr = &unix.SockaddrInet6{Port: port}
	fd, err := unix.Socket(unix.AF_INET6, kind|flags, 0)
	if errors.Is(err, unix.EAFNOSUPPORT) {
		address = &unix.SockaddrInet4{Port: port}
		fd, err = unix.Socket(unix.AF_INET, kind|flags, 0)
	}

	if err != nil {
		return 0, err
	}

	// The socket also works without these options.
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 0)

	// SO_REUSEADDR lets TCP bind despite connections in TIME_WAIT. For UDP, it would let another program share the
	// port.
	if kind == unix.SOCK_STREAM {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	} else {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, udpBufferSize)
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, udpBufferSize)
	}

	if err := unix.Bind(fd, address); err != nil {
		unix.Close(fd)
		return 0, err
	}

	return fd, nil
}

// copySockets returns the sockets of a running edge. That works even if the edge hangs.
func copySockets(p *instance) (s sockets, err error) {
	for _, theirs := range []int{fdHTTP, fdHTTPS, fdQUIC} {
		fd, err := p.CopyFile(theirs)
		if err != nil {
			s.close()
			return nil, err
		}

		s = append(s, fd)
	}

	return s, nil
}

func (s *sockets) close() {
	for _, fd := range *s {
		unix.Close(fd)
	}

	*s = nil
}
