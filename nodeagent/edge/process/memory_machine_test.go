//go:build linux && !race

package process

import (
	"net"
	"strconv"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestOneClientCannotExhaustTheMemory sends headers that take many times their size, and never end.
// It runs without the race detector, whose own memory would count towards the edge's limit.
func TestOneClientCannotExhaustTheMemory(t *testing.T) {
	n := newNode(t)
	n.cfg.Settings.Memory = 128 << 20
	n.startAgent("a", 1)
	n.waitForProblem("", "")

	request := []byte("GET / HTTP/1.1\r\n")
	for i := int64(0); len(request) < 64<<10; i++ {
		request = append(strconv.AppendInt(request, i, 36), ":\n"...)
	}

	attacker := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	for range 240 {
		if c, err := attacker.Dial("tcp", "127.0.0.1:80"); err == nil {
			defer c.Close()
			_, _ = c.Write(request)
		}
	}

	testkit.Eventually(t, "the edge sheds load or crashes", func() bool {
		return n.readMetric("clusterd_edge_connections_shed_total") > 0 || n.group.starts.Load() > 1
	})
	wantAnswer(t, "a")

	if starts := n.group.starts.Load(); starts != 1 {
		t.Errorf("the edge was started %d times, want once", starts)
	}
}
