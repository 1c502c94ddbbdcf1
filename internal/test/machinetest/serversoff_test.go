//go:build linux && long

package machinetest

import (
	"fmt"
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

// TestServersOff stops all servers for the duration CLUSTERD_OFF. Pods must reach each
// other by name without a failed request, a killed process must be restarted, and killing
// an agent must have no effect on pods. When the servers are back, no container may be
// restarted.
func TestServersOff(t *testing.T) {
	off, err := time.ParseDuration(os.Getenv("CLUSTERD_OFF"))
	if err != nil {
		off = 5 * time.Minute
	}

	c := startClusterWith(t, "off", 3, 3)
	c.startFleet(t, 30096)
	c.terraform(t, prober).apply(t)
	c.waitForServers(t, 3)
	before := c.pids(t, "steady")
	asking := c.pids(t, "prober")
	victim := c.pods(t, "steady")[0]
	began := time.Now()

	for _, server := range []string{"1", "2", "3"} {
		c.must(t, "dev", "server", "stop", server, "--name", c.name)
	}

	for _, node := range []string{"w1", "w2", "w3"} {
		c.killAgent(t, node)
	}

	time.Sleep(off - time.Since(began))

	for name, was := range before { // check the processes, since there is no API
		if err := syscall.Kill(was[0], 0); err != nil {
			t.Errorf("the process of %s has exited: %v", name, err)
		}
	}

	// Kill this process last: its page is unavailable until it has started again.
	main := victim.Status.Containers[api.MainContainer]
	lost := time.Now()

	if err := syscall.Kill(main.PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}

	testkit.Eventually(t, "the killed process is restarted", func() bool {
		return slices.ContainsFunc(processes(t, "nginx: master"), func(pid int) bool {
			b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
			return pid != main.PID && strings.Contains(string(b), victim.Meta.UID)
		})
	})
	t.Logf("a killed process was restarted after %s without a server", time.Since(lost).Round(time.Millisecond))
	c.must(t, "dev", "up", "--name", c.name, "--nodes", "3", "--servers", "3")
	c.waitForServers(t, 3)
	time.Sleep(3 * time.Second) // time for unwanted restarts

	logs := c.must(t, "logs", "app/prober", "--since", fmt.Sprint(time.Since(began).Round(time.Second)))

	requests := 0
	for line := range strings.Lines(logs) {
		_, result, _ := strings.Cut(line, "asked ")
		stamp, answer, _ := strings.Cut(strings.TrimSpace(result), " ")

		at, err := strconv.ParseFloat(stamp, 64)
		when := time.UnixMicro(int64(at * 1e6))
		if err != nil || when.Before(began) || when.After(lost.Add(-3*time.Second)) {
			continue
		}

		requests++

		if !strings.Contains(answer, "200 OK") {
			t.Errorf("the prober reported, %.3f s after the servers were stopped: %s",
				at-float64(began.UnixMicro())/1e6, line)
		}
	}

	if requests < int(off.Seconds()) {
		t.Errorf("the prober sent only %d requests in %s", requests, off)
	}

	t.Logf("%d requests by name in %s without a server", requests, off)

	for name, now := range c.pids(t, "steady") {
		if name != victim.Meta.Name && now != before[name] {
			t.Errorf("%s has process and restarts %v, had %v", name, now, before[name])
		}

		if name == victim.Meta.Name && now[1] != before[name][1]+1 {
			t.Errorf("%s was restarted %d times, want one more than %d", name, now[1], before[name][1])
		}
	}

	if now := c.pids(t, "prober"); fmt.Sprint(now) != fmt.Sprint(asking) {
		t.Errorf("the prober has process and restarts %v, had %v", now, asking)
	}
}

// prober sends requests to the fleet by name, using DNS and the virtual IP, and logs the
// time and result of each.
const prober = `
resource "clusterd_app" "prober" {
  name    = "prober"
  image   = "nginx:1.0"
  memory  = "32Mi"
  command = ["bash", "-c", <<-EOT
    while :; do
      line=none since=$EPOCHREALTIME
      if exec 3<>/dev/tcp/steady.default.svc.cluster.local/80; then
        printf 'GET / HTTP/1.0\r\nHost: steady\r\n\r\n' >&3
        read -r -t 2 line <&3
        exec 3>&-
      fi
      echo "asked $since $line"
      sleep 0.2
    done
  EOT
  ]
}
`
