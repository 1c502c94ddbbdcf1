package console

import (
	"net"
	"net/netip"
	"os"
	"strconv"
	"syscall"
	"testing"
)

// TestFindUser checks that the user of a connection is found, also if its socket is one for IPv6.
func TestFindUser(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	at := l.Addr().(*net.TCPAddr)
	for name, to := range map[string]struct {
		family  int
		address syscall.Sockaddr
	}{
		"IPv4": {syscall.AF_INET, &syscall.SockaddrInet4{Port: at.Port, Addr: netip.MustParseAddr("127.0.0.1").As4()}},
		"IPv6": {
			syscall.AF_INET6,
			&syscall.SockaddrInet6{Port: at.Port, Addr: netip.MustParseAddr("::ffff:127.0.0.1").As16()},
		},
	} {
		t.Run(name, func(t *testing.T) {
			fd, err := syscall.Socket(to.family, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
			if err != nil {
				t.Skipf("the kernel does not support %s: %v", name, err)
			}
			defer syscall.Close(fd)

			if err := syscall.Connect(fd, to.address); err != nil {
				t.Fatal(err)
			}

			conn, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()

			if uid := findUser(conn.RemoteAddr().String(), at.String()); uid != strconv.Itoa(os.Getuid()) {
				t.Errorf("the connection from %s belongs to user %q, want %d", conn.RemoteAddr(), uid, os.Getuid())
			}
		})
	}
}
