//go:build linux

package edge

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// logSignal reports writes to the access log.
type logSignal chan bool

func (s logSignal) Write(p []byte) (int, error) {
	select {
	case s <- true:
	default:
	}

	return len(p), nil
}

// TestStalledUploadsAreShed uses up the memory with uploads that the pod does not read.
func TestStalledUploadsAreShed(t *testing.T) {
	t.Parallel()

	const uploads, uploadSize = 4, 1 << 40
	for major := 1; major <= 3; major++ {
		t.Run(fmt.Sprint("http", major), func(t *testing.T) {
			var stalled atomic.Int64
			logged := make(logSignal, uploads)
			f := startProxy(t, newProxy(Config{
				AccessLog:    logged,
				MaxMemory:    uploads * uploadSize,
				SocketMemory: func() int64 { return stalled.Load() * uploadSize },
			}))
			f.useProtocol(major)
			f.setPaths("")
			f.startService("web", func(http.ResponseWriter, *http.Request) {
				stalled.Add(1)
				<-t.Context().Done()
			})

			f.client.Timeout = 0
			for range uploads {
				go func() { flatten(f.client.Post("https://shop.test/", "", strings.NewReader(large))) }()
			}

			testkit.Receive(t, "a request ends", logged)
			stalled.Store(0)
		})
	}
}

func TestManyAddressesCannotTakeAllConnections(t *testing.T) {
	p := newProxy(Config{MaxSockets: 200}) // 120 connections
	p.slots = newRequestSlots(1000)

	f := startProxy(t, p)
	f.setPaths("")
	f.startService("web", stream("text/plain")) // no connection is idle

	isServed := func(client int) bool {
		c := dialFrom(client, f.listeners.HTTP.Addr().String())
		t.Cleanup(func() { c.Close() })
		_, _ = io.WriteString(c, rawGet+"\r\n")

		_, err := http.ReadResponse(bufio.NewReader(c), nil)

		return err == nil
	}
	client := 2
	for opened := 0; opened < 120; {
		if isServed(client) {
			opened++
		} else {
			client++
		}
	}

	testkit.Eventually(t, "a new client is served", func() bool { return isServed(1) })
	f.waitForRefusal()
}

func TestAnAddressGetsFewQUICConnections(t *testing.T) {
	f := startProxy(t, newProxy(Config{MaxSockets: 250})) // 150 connections
	f.setPaths("")
	f.startService("web", echo)

	for i, wantsAnswer := range []bool{true, true, true, false} {
		f.useProtocol(3)

		got := flatten(f.client.Get("https://shop.test/"))
		if hasAnswer := got.Get("Status") == "200"; hasAnswer != wantsAnswer {
			t.Errorf("connection %d: got %v, want an answer: %t", i+1, got, wantsAnswer)
		}
	}

	f.useProtocol(2)

	if got := flatten(f.client.Get("https://shop.test/")); got.Get("Status") != "200" {
		t.Errorf("got %v, want an answer by TCP", got)
	}
}

func TestAddressWithManyConnectionsGetsNoQUIC(t *testing.T) {
	f := start(t)
	f.setPaths("")
	f.startService("web", echo)

	f.expect("GET / -> 200") // the proxy has its queue now

	for range quicClientLimit {
		f.proxy.queue.join(t.Context(), netip.MustParseAddr("127.0.0.1"))
	}

	for major, wantsAnswer := range map[int]bool{2: true, 3: false} {
		f.useProtocol(major)

		if got := flatten(f.client.Get("https://shop.test/")); (got.Get("Status") == "200") != wantsAnswer {
			t.Errorf("HTTP/%d: got %v, want an answer: %t", major, got, wantsAnswer)
		}
	}
}

func TestAnnouncedTrailersAreBounded(t *testing.T) {
	f := startProxy(t, newProxy(Config{}))
	f.setPaths("")
	f.startService("web", echo)

	for _, protocol := range []int{1, 2, 3} {
		f.useProtocol(protocol)

		for _, n := range []int{maxTrailers, maxTrailers + 1} {
			req, _ := http.NewRequest(http.MethodPost, "https://shop.test/", io.MultiReader(strings.NewReader("body")))

			req.Trailer = http.Header{}
			for i := range n {
				req.Trailer.Set(fmt.Sprint("T", i), "")
			}

			got := flatten(f.client.Do(req))
			if wantsAnswer := n <= maxTrailers; (got.Get("Status") == "200") != wantsAnswer {
				t.Errorf("HTTP/%d with %d trailers: got %v, want an answer: %t", protocol, n, got, wantsAnswer)
			}
		}
	}
}
