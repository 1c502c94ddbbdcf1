package admin

import "testing"

func TestShouldFree(t *testing.T) {
	before := heapUse{live: 400, held: 900, allocated: 5000}
	for _, c := range []struct {
		name string
		is   heapUse
		want bool
	}{
		{"quiet after a burst", heapUse{live: 400, held: 900, allocated: 5010}, true},
		{"still busy", heapUse{live: 400, held: 900, allocated: 5100}, false},
		{"little to return", heapUse{live: 400, held: 600, allocated: 5010}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := c.is.shouldFree(before); got != c.want {
				t.Errorf("shouldFree = %v, want %v", got, c.want)
			}
		})
	}
}
