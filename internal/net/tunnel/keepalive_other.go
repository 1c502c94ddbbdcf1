//go:build !linux

package tunnel

import (
	"net"
	"time"
)

// detectPeerFailure does nothing: servers and nodes run on Linux.
func detectPeerFailure(net.Conn) {}

func hasUnansweredProbe(net.Conn) bool { return false }

func checkSilence(net.Conn) (isSilent bool, recheck time.Duration) { return false, 0 }
