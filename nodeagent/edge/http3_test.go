//go:build linux

package edge

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// startQUICEdge starts the edge of a node, whose external address is 127.0.0.2. It returns the port.
func startQUICEdge(t *testing.T, node string) int {
	var state State

	state.ResetKeys = api.ResetKeys{Node: node, External: "shared"}
	state.Network.Edge = &api.Edge{ExternalSpec: api.ExternalSpec{ExternalIP: "127.0.0.2"}, HTTP3: new(true)}
	putRoute(&state, "shop", `"paths": {"/": {"respond": {}}}`)

	p := newProxy(Config{})
	p.Update(state)

	socket := must(net.ListenPacket("udp", ":0"))
	serve(t, p, Listeners{QUIC: socket})

	return socket.LocalAddr().(*net.UDPAddr).Port
}

// movingSocket is the socket of a client whose packets reach another machine after a failover.
type movingSocket struct {
	net.PacketConn
	port atomic.Int64
}

func (s *movingSocket) WriteTo(p []byte, to net.Addr) (int, error) {
	return s.PacketConn.WriteTo(p, &net.UDPAddr{IP: to.(*net.UDPAddr).IP, Port: int(s.port.Load())})
}

// ReadFrom drops the packets of the previous machine.
func (s *movingSocket) ReadFrom(p []byte) (int, net.Addr, error) {
	for {
		n, from, err := s.PacketConn.ReadFrom(p)
		if err != nil || from.(*net.UDPAddr).Port == int(s.port.Load()) {
			return n, from, err
		}
	}
}

func TestLostHTTP3ConnectionsAreReset(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct{ address, successor string }{
		"the external address moves": {address: "127.0.0.2", successor: "b"},
		"the edge restarts":          {address: "127.0.0.1", successor: "a"},
	} {
		t.Run(name, func(t *testing.T) {
			socket := &movingSocket{PacketConn: must(net.ListenPacket("udp", "127.0.0.1:0"))}
			defer socket.Close()

			socket.port.Store(int64(startQUICEdge(t, "a")))

			ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
			defer cancel()

			transport := &quic.Transport{Conn: socket}
			defer transport.Close()

			conn := must(transport.Dial(ctx, &net.UDPAddr{IP: net.ParseIP(test.address), Port: 443},
				&tls.Config{ServerName: "shop.test", InsecureSkipVerify: true, NextProtos: []string{http3.NextProtoH3}},
				&quic.Config{HandshakeIdleTimeout: testkit.Timeout}))
			client := new(http3.Transport).NewClientConn(conn)
			req := must(http.NewRequestWithContext(ctx, http.MethodGet, "https://shop.test/", nil))

			if got := flatten(client.RoundTrip(req)); got.Get("Status") != "200" {
				t.Fatalf("got %v, want the status 200", got)
			}

			socket.port.Store(int64(startQUICEdge(t, test.successor)))
			flatten(client.RoundTrip(req))
			testkit.Receive(t, "the connection ends", conn.Context().Done())

			if err := context.Cause(conn.Context()); !errors.As(err, new(*quic.StatelessResetError)) {
				t.Errorf("the connection ended with %v, want a stateless reset", err)
			}
		})
	}
}

// askForToken waits until an edge resets an unknown connection, and returns the token.
func askForToken(t *testing.T, address string, port int) string {
	c := must(net.DialUDP("udp", nil, &net.UDPAddr{IP: net.ParseIP(address), Port: port}))
	defer c.Close()

	packet := make([]byte, 100)
	packet[0] = 0x40 // a short header
	reset := make([]byte, 100)

	testkit.EventuallyNoError(t, "the edge sends a reset", func() error {
		_, _ = c.Write(packet)
		_ = c.SetReadDeadline(time.Now().Add(100 * time.Millisecond))

		n, err := c.Read(reset)
		if err == nil {
			reset = reset[n-16 : n]
		}

		return err
	})

	return string(reset)
}

func TestResetTokensOfANodeAreNotToldElsewhere(t *testing.T) {
	t.Parallel()

	a := startQUICEdge(t, "a")
	b := startQUICEdge(t, "b")

	own := askForToken(t, "127.0.0.1", a)
	others := []string{askForToken(t, "127.0.0.1", b), askForToken(t, "127.0.0.2", a), askForToken(t, "127.0.0.2", b)}

	if slices.Contains(others, own) {
		t.Error("the token for the address of a node is also told at another address")
	}
}

func TestHTTP3ContinuesWhenItsKeysArrive(t *testing.T) {
	f := start(t)
	f.setPaths(`"/": {"respond": {}}`)
	f.useProtocol(3)
	f.expect("GET / -> 200")

	f.state.ResetKeys = api.ResetKeys{Node: "a", External: "shared"}
	f.proxy.Update(f.state)
	askForToken(t, "127.0.0.1", f.listeners.QUIC.LocalAddr().(*net.UDPAddr).Port) // the restart is complete

	f.useProtocol(3)
	f.expect("GET / -> 200")
}

// duplicate returns another descriptor of a socket. Its method File would make the original block for a moment.
func duplicate(socket *net.UDPConn) net.PacketConn {
	var file *os.File

	must(0, must(socket.SyscallConn()).Control(func(fd uintptr) {
		file = os.NewFile(uintptr(must(unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0))), "socket")
	}))

	defer file.Close()

	return must(net.FilePacketConn(file))
}

// The transfer is larger than the window of the client, so it ends only if its packets still arrive.
func TestHTTP3TransferOutlastsItsEdge(t *testing.T) {
	testkit.SkipIfShort(t, "it waits until the edge would close the connection")

	t.Parallel()

	const size, tail = 2 << 20, 100 << 10

	for name, hasSuccessor := range map[string]bool{"replaced": true, "stopped": false} {
		t.Run(name, func(t *testing.T) {
			replaced := make(chan struct{})
			keys := api.ResetKeys{Node: "a", External: "shared"} // with these, a successor can reset the connection

			p := newProxy(Config{Replaced: replaced})
			p.setResetKeys(keys)

			f := startProxy(t, p)
			f.proxy.config.ShutdownTimeout = 2 * testkit.Timeout
			f.useProtocol(3)
			f.setPaths("")
			f.startService("web", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, size)) })

			download := must(f.client.Get("https://shop.test/"))

			if hasSuccessor {
				successor := newProxy(Config{})
				successor.setResetKeys(keys)
				serve(t, successor, Listeners{QUIC: duplicate(f.listeners.QUIC.(*net.UDPConn))})
				close(replaced)
			}

			stopped := make(chan bool)
			go func() {
				f.stop()
				close(stopped)
			}()

			time.Sleep(3 * quicCloseDelay)

			if _, err := io.CopyN(io.Discard, download.Body, size-tail); err != nil {
				t.Fatalf("got %v while the edge has to send the response", err)
			}

			if hasSuccessor {
				time.Sleep(3 * quicCloseDelay)

				if n, err := io.Copy(io.Discard, download.Body); n != tail || err != nil {
					t.Errorf("got %d bytes (%v) after the edge has sent all, want %d", n, err, tail)
				}
			}

			download.Body.Close()
			testkit.Receive(t, "the edge stops after its last transfer", stopped)
		})
	}
}
