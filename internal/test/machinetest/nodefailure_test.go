//go:build linux

package machinetest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestNodeFailures cuts the power of nodes repeatedly. It measures the median and maximum
// time until the node is reported as dead, and until its pods are replaced.
func TestNodeFailures(t *testing.T) {
	t.Parallel()

	c := startCluster(t, "deaths")
	c.startFleet(t, 30095)

	nodes := client.Of(c.connect(t, 0), api.Nodes)
	pods := client.Of(c.connect(t, 0), api.Pods)
	var reported, replaced []time.Duration
	for range chooseRounds(2, 10) {
		c.waitForPods(t, 6)
		victim := c.pods(t, "steady")[0].Spec.Node
		died := time.Now()
		c.must(t, "dev", "node", "stop", victim, "--name", c.name)
		testkit.Eventually(t, victim+" is dead", func() bool {
			o, err := nodes.Get(t.Context(), "", victim)
			return err == nil && o.Status.Health.Verdict == api.VerdictDead
		})
		reported = append(reported, time.Since(died).Round(time.Millisecond))
		testkit.Eventually(t, "six pods are ready on other nodes", func() bool {
			all, _, err := pods.List(t.Context(), "default", nil)
			ready := 0
			for _, p := range all {
				if p.Spec.App == "steady" && p.Status.Ready && p.Spec.Node != victim && !p.Status.Phase.HasEnded() {
					ready++
				}
			}

			return err == nil && ready == 6
		})
		replaced = append(replaced, time.Since(died).Round(time.Millisecond))
		c.must(t, "dev", "node", "start", victim, "--name", c.name)
	}

	for what, took := range map[string][]time.Duration{"dead": reported, "pods replaced": replaced} {
		slices.Sort(took)
		t.Logf("%s after: median %s, worst %s", what, took[len(took)/2], slices.Max(took))
	}

	checkDuration(t, "the slowest verdict", slices.Max(reported), 5*time.Second)
	checkDuration(t, "the slowest replacement", slices.Max(replaced), 10*time.Second)
}

// waitForPods waits until this many pods are ready and no pod is stopping.
func (c *cluster) waitForPods(t testing.TB, replicas int) {
	t.Helper()

	testkit.Eventually(t, fmt.Sprintf("%d pods are ready", replicas), func() bool {
		pods := c.pods(t, "steady")
		return len(pods) == replicas && !slices.ContainsFunc(pods, func(p *api.Pod) bool { return !p.Status.Ready })
	})
}
