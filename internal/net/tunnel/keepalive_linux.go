package tunnel

import (
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// detectPeerFailure configures TCP keepalive, so that the kernel closes the connection if
// the other machine does not respond: after three seconds, or up to six if data
// is sent in the meantime, which restarts the timeout. Keepalive works however busy the
// machines are. It does not detect a process that hangs, unless that leaves much data
// unread for this long.
func detectPeerFailure(conn net.Conn) {
	// This timeout expires between the second probe and the third, so the connection ends when the third is due. With
	// only one probe, a single lost packet would end all streams of the node, such as those of exec.
	const lost = 2500 * time.Millisecond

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

// checkSilence reports whether the other machine has let a keepalive probe or data go unanswered for about two seconds.
// Keepalive makes a healthy one answer every second. recheck is when the result may change, or 0 if it cannot.
func checkSilence(conn net.Conn) (isSilent bool, recheck time.Duration) {
	const (
		maxSilence = 1900 * time.Millisecond
		minRecheck = 100 * time.Millisecond
	)

	controlTCP(conn, func(_ *net.TCPConn, fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil {
			return
		}

		owesAnswer := info.Probes > 0 || info.Retransmits > 0
		silence := time.Duration(min(info.Last_ack_recv, info.Last_data_recv)) * time.Millisecond

		isSilent = owesAnswer && silence >= maxSilence
		recheck = max(maxSilence-silence, minRecheck)
	})

	return isSilent, recheck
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
