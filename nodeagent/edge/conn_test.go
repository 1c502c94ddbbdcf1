//go:build linux

package edge

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"testing"
	"time"
)

func TestPlainHTTPOnThePortOfHTTPS(t *testing.T) {
	c := dialFrom(1, start(t).listeners.HTTPS.Addr().String())
	defer c.Close()

	_, _ = io.WriteString(c, rawGet+"\r\n")

	if got := flatten(http.ReadResponse(bufio.NewReader(c), nil)); got.Get("Status") != "400" {
		t.Errorf("got %v, want status 400", got)
	}
}

// TestSilentClientTimesOutOnce stands for the connections that browsers open in advance.
func TestSilentClientTimesOutOnce(t *testing.T) {
	for name, config := range map[string]*tls.Config{"http": nil, "https": {}} {
		t.Run(name, func(t *testing.T) {
			p := newProxy(Config{})
			p.headerTimeout = time.Millisecond

			client, socket := net.Pipe()
			defer client.Close()

			isReleased := false
			c := clientListener{proxy: p, tls: config}.newConn(socket, netip.Addr{}, func() { isReleased = true })
			p.withTCPConnection(t.Context(), c)
			_ = c.SetReadDeadline(time.Now())

			if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) || !isReleased {
				t.Errorf("got the error %v and a free slot: %t, want a timeout that frees it", err, isReleased)
			}
		})
	}
}
