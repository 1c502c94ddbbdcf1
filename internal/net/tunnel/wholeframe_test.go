package tunnel

import (
	"errors"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/yamux"
)

type writeCounter struct {
	net.Conn

	writes atomic.Int64
}

func (c *writeCounter) Write(b []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(b)
}

func TestSmallFramesTakeOneWrite(t *testing.T) {
	for name, c := range map[string]struct {
		body   string
		writes int64
	}{
		"small":         {"7\n", 1},
		"like a header": {strings.Repeat("\x00", muxHeaderSize-1) + "\x01", 1},
		"large":         {strings.Repeat("x", maxJoinedBody+1), 2},
	} {
		t.Run(name, func(t *testing.T) {
			near, far := net.Pipe()
			counter := &writeCounter{Conn: near}

			client, _ := yamux.Client(&wholeFrameConn{Conn: counter}, muxConfig(hclog.NewNullLogger()))
			defer client.Close()

			server, _ := yamux.Server(far, muxConfig(hclog.NewNullLogger()))
			defer server.Close()

			to, openErr := client.Open()
			from, acceptErr := server.Accept()

			if err := errors.Join(openErr, acceptErr); err != nil {
				t.Fatal(err)
			}

			counter.writes.Store(0)

			got := make([]byte, len(c.body))
			_, writeErr := io.WriteString(to, c.body)
			_, readErr := io.ReadFull(from, got)

			if writes := counter.writes.Load(); string(got) != c.body || writes != c.writes {
				t.Errorf("got %.20q in %d writes (%v, %v), want %.20q in %d",
					got, writes, writeErr, readErr, c.body, c.writes)
			}
		})
	}
}
