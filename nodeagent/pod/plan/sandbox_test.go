package plan

import (
	"testing"
	"time"
)

func TestRepeatedLossesOfASandboxBackOff(t *testing.T) {
	var loss SandboxLoss

	now := noon

	for _, seconds := range []int{0, 1, 2, 4, 8, 16, 30, 30} {
		loss.Begin(now)

		if got, want := loss.resetAt().Sub(now), time.Duration(seconds)*time.Second; got != want {
			t.Errorf("delay after %d repeats = %s, want %s", loss.Repeats, got, want)
		}

		now = loss.resetAt()
	}

	loss.Begin(now.Add(time.Hour))

	if loss.Repeats != 0 {
		t.Errorf("repeats after an hour = %d, want 0", loss.Repeats)
	}
}
