package tunnel

import (
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// detectPeerFailure configures TCP keepalive, so that the kernel closes the connection if
// the other machine does not respond: after two seconds, or up to four if data
// is sent in the meantime, which restarts the timeout. Keepalive works however busy the
// machines are. It does not detect a process that hangs, unless that leaves much data
// unread for this long.
func detectPeerFailure(conn net.Conn) {
	// This timeout expires between the first probe and the second, so the connection ends when the second is due.
	const lost = 1500 * time.Millisecond

	controlTCP(conn, func(c *net.TCPConn, fd int) {
		_ = c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 2})
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(lost.Milliseconds()))
	})
}

// hasUnansweredProbe reports whether the kernel waits for the answer to a keepalive probe.
func hasUnansweredProbe(conn net.Conn) (isUnanswered bool) {
	controlTCP(conn, func(_ *net.TCPConn, fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		isUnanswered = err == nil && info.Probes > 0
	})

	return isUnanswered
}

// isPeerSilent reports whether the other machine has owed an answer for about as long as detectPeerFailure allows an
// idle connection. Keepalive makes a healthy one answer every second.
func isPeerSilent(conn net.Conn) (isSilent bool) {
	const maxSilence = 1900 // milliseconds

	controlTCP(conn, func(_ *net.TCPConn, fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil {
			return
		}

		owesAnswer := info.Probes > 0 || info.Retransmits > 0
		isSilent = owesAnswer && min(info.Last_ack_recv, info.Last_data_recv) >= maxSilence
	})

	return isSilent
}

// controlTCP calls use with the socket under conn, unless conn is closed or a pipe within this process.
func controlTCP(conn net.Conn, use func(c *net.TCPConn, fd int)) {
	if b, ok := conn.(*bufferedConn); ok {
		conn = b.Conn
	}

	c, ok := limit.Unwrap[*net.TCPConn](conn)
	if !ok {
		return
	}

	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { use(c, int(fd)) })
	}
}
