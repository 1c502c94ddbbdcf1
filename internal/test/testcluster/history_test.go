package testcluster

import (
	"testing"
)

// TestCounterSurvivesKills (properties P1 and P2) increments one object with
// compare-and-swap from many clients, while the server is killed repeatedly. No
// acknowledged increment may be lost or counted twice, and no client may read an older
// value than before.
func TestCounterSurvivesKills(t *testing.T) {
	markSlow(t)

	c := Start(t, Config{Separate: true})
	counter := startCounter(t, c, 2)

	for range 3 {
		counter.awaitIncrements("clients continue to increment")
		c.Server.Kill()
		c.Server.Start()
	}

	counter.check()
}
