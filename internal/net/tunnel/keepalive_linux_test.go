package tunnel

import (
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// dialDeaf returns a connection that receives no packets.
func dialDeaf(t *testing.T) net.Conn {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { listener.Close() })

	keepAlive := net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 120}
	dialer := net.Dialer{KeepAliveConfig: keepAlive}

	socket, err := dialer.DialContext(t.Context(), "tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { socket.Close() })

	controlTCP(socket, func(_ *net.TCPConn, fd int) {
		dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
		err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})

	if err != nil {
		t.Skipf("needs a packet filter on a socket: %v", err)
	}

	return socket
}

func TestUnansweredProbe(t *testing.T) {
	t.Parallel()

	conn := &bufferedConn{Conn: tls.Server(&limit.Conn{Conn: dialDeaf(t)}, nil)} // as the API has it

	var changes atomic.Int32

	go watchSilence(conn, func() { changes.Add(1) }, t.Context().Done())

	testkit.Eventually(t, "a probe is unanswered", func() bool { return hasUnansweredProbe(conn) })
	testkit.Eventually(t, "the silence is reported", func() bool { return changes.Load() == 1 })

	if isSilent, _ := checkSilence(conn); !isSilent {
		t.Error("got a peer that answers, want a silent one")
	}

	controlTCP(conn, func(_ *net.TCPConn, fd int) {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0); err != nil {
			t.Fatal(err)
		}
	})

	testkit.Eventually(t, "a probe is answered", func() bool { return !hasUnansweredProbe(conn) })
	testkit.Eventually(t, "the answer is reported", func() bool { return changes.Load() == 2 })
}

func TestOneLostProbeEndsNoConnection(t *testing.T) {
	t.Parallel()

	conn := dialDeaf(t)
	detectPeerFailure(conn)

	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ETIMEDOUT) {
		t.Fatalf("got %v, want %v", err, unix.ETIMEDOUT)
	}

	controlTCP(conn, func(_ *net.TCPConn, fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil || info.Probes < 2 {
			t.Errorf("the connection has ended after %d probes (%v), want at least 2", info.Probes, err)
		}
	})
}
