package membership

import (
	"testing"

	"pgregory.net/rapid"
)

// TestPlanLevel checks that the level never decreases, and is the highest one that all servers
// support.
func TestPlanLevel(t *testing.T) {
	if got := planLevel(1, nil); got != 1 {
		t.Errorf("level without registered servers is %d, want 1", got)
	}

	if got := planLevel(1, []int{2, 0, 3}); got != 1 {
		t.Errorf("level with a server that reports none is %d, want 1", got)
	}

	rapid.Check(t, func(t *rapid.T) {
		current := rapid.IntRange(1, 4).Draw(t, "current")

		supported := rapid.SliceOfN(rapid.IntRange(current, 5), 1, 5).Draw(t, "supported")
		got := planLevel(current, supported)
		isHighest := false
		for _, l := range supported {
			if got > l {
				t.Fatalf("planned level %d, but a server supports only %d", got, l)
			}

			isHighest = isHighest || got == l
		}

		if !isHighest || got < current {
			t.Fatalf("planned level %d, want the lowest of %v, and at least %d", got, supported, current)
		}
	})
}
