//go:build linux && long

package machinetest

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

// TestGoodReleases rolls out 50 releases that are as good as their predecessors. 1 % of all requests fail, the first
// ones of each pod are slow, and during every fifth release the database goes down at a random time.
func TestGoodReleases(t *testing.T) {
	const releases = 50

	format := func(n int) shopRelease {
		replicas := []int{1, 3, 12}[min(n/22, 2)]
		return shopRelease{replicas: replicas, port: 8000, env: fmt.Sprintf(`FLAKY = "1", RELEASE = "%d"`, n)}
	}

	c := startClusterWith(t, "good", 2, 1)
	m := c.startShop(t, format(0))
	stop := c.startVisitors(t)

	for n := 1; n <= releases; n++ {
		outage := make(chan string, 1)
		if n%5 == 0 {
			time.AfterFunc(rand.N(7*time.Second), func() { outage <- c.try("scale", "app/db", "0") })
		}

		began := time.Now()

		m.write(t, format(n).String())

		if out, code := m.run(t, "apply", "-auto-approve", "-input=false", "-no-color"); code != 0 {
			t.Errorf("release %d has failed:\n%s", n, out)
		}

		t.Logf("release %d with %d replicas took %.1f s", n, format(n).replicas, time.Since(began).Seconds())

		if n%5 == 0 {
			t.Logf("the database was stopped: %s", <-outage)
			c.must(t, "scale", "app/db", "1")
		}
	}

	sent, failed := stop()
	t.Logf("%d of %d requests failed", failed, sent)

	if failed < 2*sent/100 {
		t.Error("want more failures than 2 %, or the outages have missed the rollouts")
	}
}
