package tunnel

import (
	"crypto/tls"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// detectPeerFailure configures TCP keepalive, so that the kernel closes the connection if
// the other machine does not respond: after two seconds, or up to three and a half if data
// is sent in the meantime, which restarts the timeout. Keepalive works however busy the
// machines are. It does not detect a process that hangs, unless that leaves much data
// unread for this long.
func detectPeerFailure(conn net.Conn) {
	if b, ok := conn.(*bufferedConn); ok {
		conn = b.Conn
	}

	if t, ok := conn.(*tls.Conn); ok {
		conn = t.NetConn()
	}

	c, ok := conn.(*net.TCPConn)
	if !ok {
		return // a pipe within this process
	}

	const lost = 1500 * time.Millisecond // the second probe is later than this

	_ = c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 2})
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(lost.Milliseconds()))
		})
	}
}
