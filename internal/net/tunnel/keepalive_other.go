//go:build !linux

package tunnel

import "net"

// detectPeerFailure does nothing: servers and nodes run on Linux.
func detectPeerFailure(net.Conn) {}

func hasUnansweredProbe(net.Conn) bool { return false }

func isPeerSilent(net.Conn) bool { return false }
