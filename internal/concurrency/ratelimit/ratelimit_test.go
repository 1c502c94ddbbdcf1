package ratelimit

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

func TestBucketsRefill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Limiter[netip.Addr]
		for i, step := range []struct{ pause, wait int }{
			{0, 0}, {0, 0}, {0, 30}, {10, 20}, {20, 0}, {0, 30}, {999, 0}, {0, 0}, {0, 30},
		} {
			time.Sleep(time.Duration(step.pause) * time.Second)

			got := b.TakeOrDelay(netip.IPv6Loopback(), Rate{Burst: 2, Interval: 30 * time.Second}, 1)
			if got.Seconds() != float64(step.wait) {
				t.Errorf("request %d must wait %s, want %ds", i, got, step.wait)
			}
		}
	})
}

func TestBucketsAreBounded(t *testing.T) {
	var b Limiter[netip.Addr]
	rate := Rate{Burst: 1, Interval: time.Hour}
	other := netip.MustParseAddr("10.0.0.0")
	b.Take(netip.IPv6Loopback(), rate, 1)

	for i := range 3 * generationSize {
		other = other.Next()
		b.Take(other, rate, 1)

		if i%10_000 == 0 && b.Take(netip.IPv6Loopback(), rate, 1) {
			t.Fatalf("%d other clients have reset the bucket of an active one", i)
		}
	}

	if n := len(b.current) + len(b.previous); n > 2*generationSize {
		t.Errorf("got %d buckets, want at most %d", n, 2*generationSize)
	}
}
