//go:build linux && !race

package process

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/quicvarint"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/floodtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// attack opens a connection, and returns the function that fills the memory of the edge through it.
type attack func(*testing.T) (send func(), err error)

// TestOneClientCannotExhaustTheMemory sends headers that take many times their size, on all connections at once.
// It runs without the race detector, whose own memory would count towards the edge's limit.
func TestOneClientCannotExhaustTheMemory(t *testing.T) {
	const connections = 200 // that one address may open with this memory

	request := floodtest.NewEndlessHeader("GET / HTTP/1.1", 64<<10)
	attacks := map[string]attack{
		"http1":          attackTCP("", request),
		"http1 with TLS": attackTCP("http/1.1", request),
		"http2":          attackTCP("", floodtest.NewCookieStreams(60_000)),
		"http2 with TLS": attackTCP("h2", floodtest.NewCookieStreams(60_000)),
		"trailers":       attackTCP("h2", floodtest.NewTrailerStreams(1000)),
		"http3":          attackQUIC,
		"responses":      attackTCP("", []byte("GET /endless HTTP/1.1\r\nHost: localhost\r\n\r\n")),
	}

	for name, connect := range attacks {
		t.Run(name, func(t *testing.T) {
			var senders sync.WaitGroup
			t.Cleanup(senders.Wait)

			n := startSmallEdge(t)

			var sends []func()
			for range connections {
				if send, err := connect(t); err == nil { // HTTP/3 is refused after a few
					sends = append(sends, send)
				}
			}

			if len(sends) == 0 {
				t.Fatal("the attacker got no connection")
			}

			for _, send := range sends {
				senders.Go(send)
			}

			// On a busy machine, the headers may time out before they have filled the memory.
			timeout := time.Now().Add(10 * time.Second)
			testkit.Eventually(t, "the edge sheds load, or the attack is over", func() bool {
				return n.readMetric("clusterd_edge_connections_shed_total") > 0 || time.Now().After(timeout)
			})
			testkit.Eventually(t, "another client is served", func() bool { return post() == "a" })

			if starts := n.group.starts.Load(); starts != 1 {
				t.Errorf("the edge was started %d times, want once", starts)
			}
		})
	}
}

// startSmallEdge starts an edge with 128 MiB and a certificate. Its pod never ends the response to /endless.
func startSmallEdge(t *testing.T) *node {
	n := newNode(t)
	n.cfg.Settings.Memory = 128 << 20
	n.addCertificate()

	response := floodtest.NewEndlessHeader("HTTP/1.1 200 OK", 64<<10)
	n.paths = map[string]http.HandlerFunc{"/endless": func(w http.ResponseWriter, _ *http.Request) {
		if c, _, err := http.NewResponseController(w).Hijack(); err == nil {
			defer c.Close()

			_, _ = c.Write(response)
			_, _ = io.Copy(io.Discard, c)
		}
	}}

	n.startAgent("a", 1)
	n.waitForProblem("", "")

	return n
}

var attackerIP = net.IPv4(127, 0, 0, 2)

func newAttackerTLS(protocol string) *tls.Config {
	return &tls.Config{
		ServerName:                  certifiedHost,
		NextProtos:                  []string{protocol},
		InsecureSkipVerify:          true,
		DynamicRecordSizingDisabled: true,
	}
}

// attackTCP sends data, and reads nothing. It uses TLS if it has a protocol to negotiate.
func attackTCP(protocol string, data []byte) attack {
	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: attackerIP}}
	dial := func() (net.Conn, error) {
		if protocol == "" {
			return dialer.Dial("tcp", "127.0.0.1:80")
		}

		return tls.DialWithDialer(dialer, "tcp", "127.0.0.1:443", newAttackerTLS(protocol))
	}

	return func(t *testing.T) (func(), error) {
		c, err := dial()
		if err != nil {
			return nil, err
		}

		t.Cleanup(func() { c.Close() })

		return func() { _, _ = c.Write(data) }, nil
	}
}

// attackQUIC opens all streams of a connection at once, and then sends most of a large header on each.
func attackQUIC(t *testing.T) (send func(), err error) {
	const headersFrame, size = 1, 64 << 10

	socket, err := net.ListenUDP("udp", &net.UDPAddr{IP: attackerIP})
	check(t, err)
	t.Cleanup(func() { socket.Close() })

	edge := &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 443}

	c, err := quic.Dial(t.Context(), socket, edge, newAttackerTLS("h3"), nil)
	if err != nil {
		return nil, err
	}

	t.Cleanup(func() { _ = c.CloseWithError(0, "") })

	return func() {
		var streams []*quic.Stream
		for range 100 {
			if stream, err := c.OpenStream(); err == nil {
				_, _ = stream.Write(quicvarint.Append([]byte{headersFrame}, size))
				streams = append(streams, stream)
			}
		}

		header := make([]byte, size-1)
		for _, stream := range streams {
			_, _ = stream.Write(header)
		}
	}, nil
}
