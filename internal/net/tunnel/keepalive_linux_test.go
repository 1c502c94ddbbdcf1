package tunnel

import (
	"crypto/tls"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestUnansweredProbe(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	keepAlive := net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 120}
	dialer := net.Dialer{KeepAliveConfig: keepAlive}

	socket, err := dialer.DialContext(t.Context(), "tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()

	conn := &bufferedConn{Conn: tls.Server(&limit.Conn{Conn: socket}, nil)} // as the API has it

	controlTCP(conn, func(_ *net.TCPConn, fd int) {
		dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
		err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})

	if err != nil {
		t.Skipf("needs a packet filter on a socket: %v", err)
	}

	testkit.Eventually(t, "a probe is unanswered", func() bool { return hasUnansweredProbe(conn) })
	testkit.Eventually(t, "the peer is silent", func() bool { return isPeerSilent(conn) })

	controlTCP(conn, func(_ *net.TCPConn, fd int) {
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0)
	})

	if err != nil {
		t.Fatal(err)
	}

	testkit.Eventually(t, "a probe is answered", func() bool { return !hasUnansweredProbe(conn) })
	testkit.Eventually(t, "the peer is not silent", func() bool { return !isPeerSilent(conn) })
}
