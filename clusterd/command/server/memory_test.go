package server

import "testing"

func TestShouldFree(t *testing.T) {
	const mib = 1 << 20

	before := heapUse{allocated: 5000 * mib}
	for _, c := range []struct {
		name string
		is   heapUse
		want bool
	}{
		{"quiet after a burst", heapUse{live: 400 * mib, held: 900 * mib, allocated: 5010 * mib}, true},
		{"still busy", heapUse{live: 400 * mib, held: 900 * mib, allocated: 5100 * mib}, false},
		{"little to return", heapUse{live: 400 * mib, held: 600 * mib, allocated: 5010 * mib}, false},
		{"small server that only gossips", heapUse{live: 8 * mib, held: 40 * mib, allocated: 5004 * mib}, true},
		{"new server", heapUse{live: 8 * mib, held: 17 * mib, allocated: 5004 * mib}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := c.is.shouldFree(before); got != c.want {
				t.Errorf("shouldFree = %v, want %v", got, c.want)
			}
		})
	}
}
