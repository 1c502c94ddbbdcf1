//go:build linux

package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Sockets are the bound sockets of a resolver. The supervisor keeps them open while the
// agent restarts. The next agent then answers the queries that were queued meanwhile,
// before programs give up.
type Sockets struct {
	udp, tcp *os.File
}

// Bind creates the sockets in the network namespace of the calling thread. The address
// may be configured later.
func Bind(at netip.AddrPort) (*Sockets, error) {
	freeBind := net.ListenConfig{Control: allowFreeBind}

	udp, err := freeBind.ListenPacket(context.Background(), "udp4", at.String())
	if err != nil {
		return nil, listenError(err)
	}
	defer udp.Close()

	// For port 0, TCP uses the free port that was selected for UDP.
	if at.Port() == 0 {
		at = netip.AddrPortFrom(at.Addr(), udp.LocalAddr().(*net.UDPAddr).AddrPort().Port())
	}

	tcp, err := freeBind.Listen(context.Background(), "tcp4", at.String())
	if err != nil {
		return nil, listenError(err)
	}
	defer tcp.Close()

	s := &Sockets{}
	if s.udp, err = udp.(*net.UDPConn).File(); err == nil {
		s.tcp, err = tcp.(*net.TCPListener).File()
	}

	if err != nil {
		return nil, errors.Join(err, s.Close())
	}

	return s, nil
}

// allowFreeBind lets a socket bind to an address that the machine does not have yet.
func allowFreeBind(_, _ string, socket syscall.RawConn) error {
	var optionErr error

	err := socket.Control(func(fd uintptr) {
		optionErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_FREEBIND, 1)
	})

	return errors.Join(err, optionErr)
}

// Inherited returns the sockets that a parent process has passed on. first is the first
// file descriptor. They are in the order of Files.
func Inherited(first uintptr) *Sockets {
	return &Sockets{udp: os.NewFile(first, "resolver-udp"), tcp: os.NewFile(first+1, "resolver-tcp")}
}

// Files returns the sockets for a child process.
func (s *Sockets) Files() []*os.File { return []*os.File{s.udp, s.tcp} }

// Close closes the sockets. Servers that use them have their own descriptors.
func (s *Sockets) Close() error {
	var errs []error
	for _, f := range s.Files() {
		if f != nil {
			errs = append(errs, f.Close())
		}
	}

	return errors.Join(errs...)
}

// open returns connections with their own descriptors.
func (s *Sockets) open() (net.PacketConn, net.Listener, error) {
	udp, err := net.FilePacketConn(s.udp)
	if err != nil {
		return nil, nil, err
	}

	tcp, err := net.FileListener(s.tcp)
	if err != nil {
		return nil, nil, errors.Join(err, udp.Close())
	}

	return udp, tcp, nil
}
