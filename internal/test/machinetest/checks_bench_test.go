//go:build linux && long

package machinetest

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// BenchmarkOverheadChecks compares the CPU of two idle nodes with 20 pods each: one with exec checks, and one with
// HTTP checks. Each round measures both nodes at the same time. The checks have their default settings.
func BenchmarkOverheadChecks(b *testing.B) {
	const (
		pods   = 20
		rounds = 5
		warmUp = 35 * time.Second // exec checks slow down after 30 s
		window = 15 * time.Second // their interval from then on
	)

	const app = `
resource "clusterd_app" %[1]q {
  name      = %[1]q
  image     = "nginx:1.0"
  replicas  = %[2]d
  cpu       = "10m"
  memory    = "64Mi"
  ports     = { http = 80 }
  health    = { %[3]s }
  placement = { require = { checks = %[1]q } }
}
`

	c := startClusterWith(b, "checks", 2, 1)
	c.loadImages(b, "nginx-1.0")
	c.must(b, "node", "label", "w1", "checks=http")
	c.must(b, "node", "label", "w2", "checks=exec")

	// The command leaves a byte for each of its runs.
	m := c.terraform(b, fmt.Sprintf(app, "http", pods, `http = "/"`)+
		fmt.Sprintf(app, "exec", pods, `exec = ["sh", "-c", "echo >>/tmp/checks"]`))
	m.apply(b)
	m.mustBeEmpty(b)
	time.Sleep(warmUp)

	httpNode := c.listNodeProcesses(b, "w1")
	execNode := c.listNodeProcesses(b, "w2")
	runsBefore := c.countCheckRuns(b)

	var floor, cost []float64

	for range rounds {
		httpBefore := sumCPU(httpNode)
		execBefore := sumCPU(execNode)

		time.Sleep(window)

		floor = append(floor, 100*(sumCPU(httpNode)-httpBefore).Seconds()/window.Seconds())
		cost = append(cost, 100*(sumCPU(execNode)-execBefore).Seconds()/window.Seconds())
	}

	runs := c.countCheckRuns(b) - runsBefore
	if want := pods * int(rounds*window/(20*time.Second)); runs < want {
		b.Errorf("got %d exec checks, want at least %d", runs, want)
	}

	for _, name := range []string{"http", "exec"} {
		if ready := c.pids(b, name); len(ready) != pods {
			b.Errorf("app %s has %d ready pods, want %d", name, len(ready), pods)
		}
	}

	b.ReportMetric(float64(runs)/(rounds*window).Seconds(), "exec-checks/s")
	testkit.ReportRatio(b, "%core", 5, floor, cost)
}

// countCheckRuns returns how often the checks of the app exec have run.
func (c *cluster) countCheckRuns(b *testing.B) (runs int) {
	for _, process := range c.pids(b, "exec") {
		file, err := os.Stat(fmt.Sprintf("/proc/%d/root/tmp/checks", process[0]))
		if err != nil {
			b.Fatal(err)
		}

		runs += int(file.Size())
	}

	return runs
}

// listNodeProcesses returns the processes in the network namespace of a node, and their descendants: its daemons,
// shims and containers.
func (c *cluster) listNodeProcesses(b *testing.B, node string) (pids []int) {
	readNetwork := func(pid int) string {
		link, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", pid)) // fails if the process has ended
		return link
	}

	network := readNetwork(c.supervisors(b, node)[0])

	return slices.DeleteFunc(processes(b), func(pid int) bool {
		for ; pid > 1; pid = findParent(pid) {
			if readNetwork(pid) == network {
				return false
			}
		}

		return true
	})
}

// sumCPU returns the CPU time of processes and of their children that have ended, such as runc and commands.
func sumCPU(pids []int) (sum time.Duration) {
	const (
		tick         = 10 * time.Millisecond
		processClock = 2 // CPUCLOCK_SCHED, see clock_getcpuclockid(3)
	)

	for _, pid := range pids {
		var own unix.Timespec

		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil || unix.ClockGettime(int32(^pid<<3|processClock), &own) != nil {
			continue // it has ended, and counts for its parent
		}

		sum += time.Duration(own.Nano())

		fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
		for _, field := range fields[13:15] { // cutime and cstime
			ticks, _ := strconv.Atoi(field)
			sum += time.Duration(ticks) * tick
		}
	}

	return sum
}
