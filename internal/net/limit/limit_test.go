package limit

import (
	"net/netip"
	"testing"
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
