//go:build linux

package edge

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// stream returns a handler whose response begins and never ends.
func stream(contentType string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", contentType)
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	}
}

func (f *fixture) wantRefusal(want bool) {
	f.t.Helper()

	if got := f.proxy.TakeRefusal(); got != want {
		f.t.Errorf("got a refused visitor: %t, want %t", got, want)
	}
}

func (f *fixture) waitForRefusal() {
	f.t.Helper()
	testkit.Eventually(f.t, "the edge reports a refused visitor", f.proxy.TakeRefusal)
}

func TestIdleConnectionsMakeRoomForABurst(t *testing.T) {
	f := startProxy(t, newProxy(Config{MaxSockets: 100})) // 60 connections
	f.setPaths("")
	f.startService("web", echo)
	ping := f.openWebSocket()

	var visitors []net.Conn

	for client := range 200 {
		c := dialFrom(2+client, f.listeners.HTTP.Addr().String())
		t.Cleanup(func() { c.Close() })
		visitors = append(visitors, c)

		_, _ = io.WriteString(c, rawGet+"\r\n")
		f.check("a visitor", flatten(http.ReadResponse(bufio.NewReader(c), nil)), "200")
	}

	ping()
	f.wantRefusal(false)

	recent := visitors[len(visitors)-5]
	_, _ = io.WriteString(recent, rawGet+"\r\n")
	f.check("a recent visitor", flatten(http.ReadResponse(bufio.NewReader(recent), nil)), "200")
}

func TestOnlyConnectionsWithoutRequestsAreIdle(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.setPaths(`"/stream": {"service": "stream"}`)
		f.startService("web", echo)
		f.startService("stream", stream("text/plain"))
		f.expect("GET / -> 200")

		resp := must(f.client.Get("https://shop.test/stream"))
		defer resp.Body.Close()

		f.useProtocol(f.major)
		f.expect("GET / -> 200")

		// The connection of the stream is the older one, so it would be closed by then, too.
		closed := 0
		testkit.Eventually(t, "a connection is closed", func() bool {
			closed = f.proxy.clients.CloseIdle(2)
			return closed > 0
		})

		if busy := f.proxy.clients.Shed(func(netip.Addr, int64) bool { return false }); closed != 1 || len(busy) != 1 {
			t.Errorf("got %d closed connections and %d open ones, want one of each", closed, len(busy))
		}
	})
}

func TestIdleConnectionsGoFirstWhenMemoryIsShort(t *testing.T) {
	const size = 1 << 40

	used := int64(size)
	p := newProxy(Config{MaxMemory: size, SocketMemory: func() int64 { return used }})

	idle := &limit.Connection{TryClose: func() bool {
		used = 0
		return true
	}}
	idle.MarkIdle(0)
	p.clients.Add(idle)

	busy := &limit.Connection{Abort: func() {}}
	busy.Requests.Add(1)
	p.clients.Add(busy)

	if shed := p.freeMemory(); len(shed) > 0 || used > 0 || p.TakeRefusal() {
		t.Errorf("got %d aborted connections and %d bytes, want only the idle one closed", len(shed), used)
	}
}

func TestLongRequestsLeaveSlotsForShortOnes(t *testing.T) {
	const capacity, kept = 15 + 38, 8 + 38 // of one service: short or overflow, and long
	const request = "GET /long HTTP/1.1\r\nHost: shop.test\r\nX-Forwarded-For: 10.99.0.%d\r\n\r\n"

	for name, contentType := range map[string]string{"long polls": "", "event streams": "text/event-stream"} {
		t.Run(name, func(t *testing.T) {
			var open atomic.Int64

			p := newProxy(Config{})
			p.slots = newRequestSlots(10)

			f := startProxy(t, p)
			f.setEdge(trustLoopback)
			f.setPaths("")
			f.startService("web", func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/" {
					return
				}

				open.Add(1)
				defer open.Add(-1)

				if contentType != "" {
					stream(contentType)(w, r)
				}

				hang(w, r)
			})

			for i := range capacity {
				f.expect("GET / -> 200")
				testkit.Eventually(t, "the short request has ended", func() bool { return countOpen(p) == open.Load() })

				c := f.open(fmt.Sprintf(request, i))
				if contentType != "" {
					must(http.ReadResponse(bufio.NewReader(c), nil))
				} else {
					testkit.Eventually(t, "the poll arrives", func() bool { return open.Load() == int64(i+1) })
				}
			}

			p.slots.moveOlder(time.Now())
			testkit.Eventually(t, "the excess has ended", func() bool { return countOpen(p) <= kept })
			f.expect("GET / -> 200")
			f.waitForRefusal()

			if got := countOpen(p); got < 8+30 {
				t.Errorf("got %d open requests, want most of them kept", got)
			}
		})
	}
}

// countOpen returns the number of requests that have a slot of newRequestSlots(10).
func countOpen(p *Proxy) int64 {
	return int64(80 - p.slots.short.backends.CountFree() - p.slots.long.backends.CountFree())
}

func TestSlowRequestBecomesLong(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.startService("web", func(http.ResponseWriter, *http.Request) {
			long := f.proxy.slots.long.backends
			testkit.Eventually(t, "it has a long slot", func() bool { return long.CountFree() < 50 })
		})
		f.expect("GET / -> 200")
	}, func(p *Proxy) {
		p.slots = newRequestSlots(10)
		p.longAfter = time.Millisecond
	})
}

func TestStoppingEdgeSpreadsTheEndsOfLongRequests(t *testing.T) {
	for name, c := range map[string]struct {
		isUpgrade   bool
		first, last time.Duration
	}{
		"websockets": {true, 0, 4 * time.Minute},
		"transfers":  {false, 15 * time.Minute, 16 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const count = 200

				slots := newRequestSlots(1000)
				began := time.Now()
				ends := make(chan time.Duration, count)

				for range count {
					ctx, _ := slots.acquire(t.Context(), &request{table: &table{}, isUpgrade: c.isUpgrade}, &backend{})
					context.AfterFunc(ctx, func() { ends <- time.Since(began) })
				}

				slots.moveOlder(began)
				slots.endGradually(t.Context(), 16*time.Minute)

				perSecond := map[int]int{}
				for range count {
					end := <-ends
					if perSecond[int(end.Seconds())]++; end < c.first || end > c.last {
						t.Errorf("got an end after %s, want %s to %s", end, c.first, c.last)
					}
				}

				if len(perSecond) < 20 {
					t.Errorf("got ends in %d seconds, want them spread", len(perSecond))
				}
			})
		})
	}
}

func TestStoppingEdgeEndsStreamsAndWebSockets(t *testing.T) {
	f := start(t)
	f.setPaths(`"/events": {"service": "events"}`)
	f.startService("web", echo)
	f.startService("events", stream("text/event-stream"))
	f.openWebSocket()

	resp := must(f.client.Get("https://shop.test/events"))
	defer resp.Body.Close()

	f.proxy.slots.endGradually(t.Context(), 10*time.Millisecond)
	testkit.Eventually(t, "both are closed", func() bool {
		return f.proxy.connections.CountFree() == f.proxy.maxConnections
	})
}
