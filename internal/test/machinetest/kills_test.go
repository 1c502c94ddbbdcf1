//go:build linux && long

package machinetest

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestKills kills agents, supervisors, containerds and the server at random times
// (CLUSTERD_KILLS times, with the seed CLUSTERD_SEED) while pods are created and deleted.
// Other pods must keep running without failed requests, and no process, mount or cgroup of
// a deleted pod may remain.
func TestKills(t *testing.T) {
	kills, err := strconv.Atoi(os.Getenv("CLUSTERD_KILLS"))
	if err != nil {
		kills = 30
	}

	rng := newRandom(t)

	c := startCluster(t, "kills")
	c.loadImages(t, "nginx-1.0")
	m := c.terraform(t, formatServedApp("steady", "nginx:1.0", 3, 30090, "")+`
resource "clusterd_app" "churn" {
  name     = "churn"
  image    = "nginx:1.0"
  replicas = 1
  cpu      = "10m"
  memory   = "32Mi"
  wait     = false
}
`)
	m.apply(t)
	settled := func(replicas int) {
		testkit.Eventually(t, fmt.Sprintf("app churn has %d pods, and all nodes are ready", replicas), func() bool {
			if out := c.try("get", "nodes"); strings.Count(out, string(api.VerdictReady)) != 3 {
				return false
			}

			pods := c.pods(t, "churn")

			return len(pods) == replicas && !slices.ContainsFunc(pods, func(p *api.Pod) bool { return !p.Status.Ready })
		})
	}

	settled(1)

	before := c.listLeftovers(t)
	running := c.pids(t, "steady")
	load := startLoad(c.nodeURLs(t, 30090)...)

	stop := make(chan struct{})
	churned := make(chan int)
	go func() {
		for n := 0; ; n++ {
			select {
			case <-stop:
				churned <- n
				return
			default:
			}

			c.try("scale", "app/churn", strconv.Itoa(1+4*(n%2))) // the server may be down
			time.Sleep(2 * time.Second)
		}
	}()

	for n := range kills {
		what := c.kill(t, rng)
		t.Logf("%d: killed %s", n, what)
		// systemd would restart the supervisor immediately. If it stayed down for longer,
		// the node would count as dead and its pods would be replaced.
		c.must(t, "dev", "up", "--name", c.name, "--nodes", "3")
		time.Sleep(time.Duration(300+rng.IntN(2500)) * time.Millisecond)
	}

	close(stop)
	t.Logf("scaled %d times", <-churned)
	c.must(t, "scale", "app/churn", "1")
	settled(1)
	load.mustBeClean(t, fmt.Sprintf("%d kills", kills))

	if now := c.pids(t, "steady"); fmt.Sprint(now) != fmt.Sprint(running) {
		t.Errorf("processes and restarts are %v, were %v", now, running)
	}

	var after []string
	testkit.Eventually(t, "no processes, mounts or cgroups are left over", func() bool {
		after = c.listLeftovers(t)
		return len(after) <= len(before) || t.Failed()
	})

	if len(after) != len(before) {
		t.Errorf("found\n%s\nbefore the kills:\n%s", strings.Join(after, "\n"), strings.Join(before, "\n"))
	}
}

// kill kills one of the cluster's daemons with SIGKILL, and returns its name.
func (c *cluster) kill(t *testing.T, rng *rand.Rand) string {
	supervisors := processes(t, "nodeagent run ", "/"+c.name+"/")

	children := func(words ...string) (pids []int) {
		for _, pid := range processes(t, words...) {
			if slices.Contains(supervisors, findParent(pid)) {
				pids = append(pids, pid)
			}
		}

		return pids
	}

	kinds := []struct {
		name string
		pids []int
	}{
		{"an agent", children("nodeagent agent")},
		{"a containerd", children("nodeagent containerd")},
		{"a supervisor", supervisors},
		{"the server", processes(t, "clusterd server ", "/"+c.name+"/")},
	}
	kind := kinds[rng.IntN(len(kinds))]
	if len(kind.pids) == 0 {
		return "nothing: " + kind.name + " is already down"
	}

	pid := kind.pids[rng.IntN(len(kind.pids))]
	endProcesses(t, syscall.SIGKILL, pid)

	return fmt.Sprintf("%s, process %d", kind.name, pid)
}
