package limit

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

func TestSharesLeaveSlotsForOthers(t *testing.T) {
	s := NewShares[int](64)
	for key, want := range []int{32, 16, 8, 4, 2, 1, 1, 0} {
		got := 0
		for s.Acquire(key, 50) {
			got++
		}

		if got != want {
			t.Errorf("key %d got %d slots, want %d", key, got, want)
		}
	}

	s.Release(6)

	if !s.Acquire(7, 50) || len(s.used) != 7 {
		t.Errorf("slots after a release: got %v, want one for key 7 and none for key 6", s.used)
	}
}

func TestBucketsRefill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBuckets()
		for i, step := range []struct{ pause, wait int }{
			{0, 0}, {0, 0}, {0, 30}, {10, 20}, {20, 0}, {0, 30}, {999, 0}, {0, 0}, {0, 30},
		} {
			time.Sleep(time.Duration(step.pause) * time.Second)

			got := b.Take(Rate{Count: 2, Period: time.Minute}, netip.IPv6Loopback())
			if got.Seconds() != float64(step.wait) {
				t.Errorf("request %d must wait %s, want %ds", i, got, step.wait)
			}
		}
	})
}

func TestBucketsAreBounded(t *testing.T) {
	b := NewBuckets()
	rate := Rate{Count: 1, Period: time.Hour}
	other := netip.MustParseAddr("10.0.0.0")
	b.Take(rate, netip.IPv6Loopback())

	for i := range 3 * generationSize {
		other = other.Next()
		b.Take(rate, other)

		if i%10_000 == 0 && b.Take(rate, netip.IPv6Loopback()) == 0 {
			t.Fatalf("%d other clients have reset the bucket of an active one", i)
		}
	}

	if n := len(b.current) + len(b.previous); n > 2*generationSize {
		t.Errorf("got %d buckets, want at most %d", n, 2*generationSize)
	}
}

func TestShedTakesFromTheBusiestClient(t *testing.T) {
	var all Connections
	aborted := ""
	add := func(name, peer string, requests int64) {
		c := &Connection{Peer: netip.MustParseAddr(peer), Abort: func() { aborted += name }}
		c.Requests.Store(requests)
		all.Add(c)
	}
	add("a", "10.99.0.1", 5)
	add("b", "fd00::1", 3)
	add("c", "fd00::2", 4)

	for _, want := range []string{"c", "ca", "ca"} {
		all.Shed(func(_ netip.Addr, load int64) bool { return load <= 4 })

		if aborted != want {
			t.Errorf("aborted %q, want %q", aborted, want)
		}
	}
}
