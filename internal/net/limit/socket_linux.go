package limit

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// BoundSendQueue keeps the kernel from queuing megabytes for a TCP peer that does not read. Unlike
// a small send buffer, it does not slow down distant peers.
func BoundSendQueue(c net.Conn) {
	const maxUnsent = 128 << 10

	control(c, func(fd int) { _ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent) })
}

// countUnread returns the bytes that the kernel holds for a connection's reader.
func countUnread(c net.Conn) (n int) {
	control(c, func(fd int) { n, _ = unix.IoctlGetInt(fd, unix.SIOCINQ) })
	return n
}

// HasUndelivered reports whether the peer of a TCP connection has yet to acknowledge something that was written.
func HasUndelivered(c net.Conn) bool {
	n := 0
	control(c, func(fd int) { n, _ = unix.IoctlGetInt(fd, unix.SIOCOUTQ) })

	return n > 0
}

// hasLeft reports whether the peer has closed a connection, although its input has not been read.
func hasLeft(c net.Conn) bool {
	events := 0
	control(c, func(fd int) { events, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0) })

	return events > 0
}

// control calls use with the socket of a connection, unless it is closed or has none.
func control(c net.Conn, use func(fd int)) {
	if socket, ok := c.(syscall.Conn); ok {
		raw, _ := socket.SyscallConn() // fails only for a nil connection
		_ = raw.Control(func(fd uintptr) { use(int(fd)) })
	}
}
