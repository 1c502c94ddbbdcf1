//go:build linux

package edge

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestBusyAddressWaitsAlone holds back the next round of one address, as a busy CPU would.
func TestBusyAddressWaitsAlone(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.setPaths("")
		f.startService("web", echo)
		f.expect("GET / -> 200") // the connection stays open

		waiting, nextRound := make(chan bool, 1), make(chan bool)
		endRound := sync.OnceFunc(func() { close(nextRound) })

		defer endRound()

		busy := f.proxy.queue.join(t.Context(), netip.MustParseAddr("127.0.0.1"))
		busy.mu.Lock()
		busy.unitsLeft = 0
		busy.awaitRound = func() {
			select {
			case waiting <- true:
			default:
			}

			<-nextRound
		}
		busy.mu.Unlock()

		status := make(chan string, 1)
		go func() { status <- flatten(f.client.Get("https://shop.test/")).Get("Status") }()

		testkit.Receive(t, "the busy address waits", waiting)

		other := dialFrom(2, f.listeners.HTTP.Addr().String())
		defer other.Close()

		must(io.WriteString(other, rawGet+"\r\n"))

		if _, err := http.ReadResponse(bufio.NewReader(other), nil); err != nil {
			t.Errorf("another address got %v, want a response", err)
		}

		if len(status) > 0 {
			t.Error("the busy address got a response before its next round")
		}

		endRound()

		if got := testkit.Receive(t, "the busy address is served", status); got != "200" {
			t.Errorf("got the status %q, want 200", got)
		}
	})
}

func TestAddressGetsOneRoundOfWorkAtATime(t *testing.T) {
	const rounds = 100

	queue := must(newFairQueue())
	defer queue.events.Close()

	ctx, closeConnections := context.WithCancel(t.Context())
	defer closeConnections()

	q := queue.join(ctx, netip.MustParseAddr("2001:db8::1"))
	if queue.join(ctx, netip.MustParseAddr("2001:db8::2")) != q {
		t.Error("two addresses of a /64 got two queues, want one")
	}

	var awaited atomic.Int64
	q.unitsLeft = 0
	q.awaitRound = func() {
		awaited.Add(1)
		queue.awaitRound()
	}

	var connections sync.WaitGroup
	for range rounds {
		connections.Go(func() {
			for range roundUnits * runtime.GOMAXPROCS(0) {
				q.take(1)
			}
		})
	}

	connections.Wait()

	if got := awaited.Load(); got != rounds {
		t.Errorf("got %d rounds, want %d", got, rounds)
	}

	closeConnections()
	testkit.Eventually(t, "the address is forgotten", func() bool {
		queue.mu.Lock()
		defer queue.mu.Unlock()

		return len(queue.clients) == 0
	})
}
