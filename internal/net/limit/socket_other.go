//go:build !linux

package limit

import "net"

// BoundSendQueue does nothing. Only local clusters listen on other systems than Linux.
func BoundSendQueue(net.Conn) {}

func countUnread(net.Conn) int { return 0 }

func hasLeft(net.Conn) bool { return false }
