//go:build linux && long

package machinetest

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

// TestNodeAlone checks nodes while no server is running: flushed routes and firewall rules
// are restored, even if the agent was down when they were flushed, and a node starts its
// pods from local data after a power failure. All nodes must then reach all pods. When the
// server is back, no container may be restarted.
func TestNodeAlone(t *testing.T) {
	c := startCluster(t, "alone")
	c.startFleet(t, 30097)
	c.waitForPods(t, 6)

	before := c.pids(t, "steady")
	urls := c.nodeURLs(t, 30097)
	rebooted := map[string]string{} // pods of w1: UID to name
	for _, p := range c.pods(t, "steady") {
		if p.Spec.Node == "w1" {
			rebooted[p.Meta.UID] = p.Meta.Name
		}
	}

	if len(rebooted) == 0 {
		t.Fatal("there is no pod on w1")
	}

	reached := func(when string) {
		t.Helper()

		for _, url := range urls {
			pages := map[string]bool{}
			for range 200 {
				pages[fetch(t, url)] = true
			}

			if len(pages) != len(before) {
				t.Errorf("%s: %s returned the pages of %d pods, want %d", when, url, len(pages), len(before))
			}
		}
	}

	reached("at first")
	time.Sleep(6 * time.Second) // the agent stores services every five seconds
	c.must(t, "dev", "server", "stop", "1", "--name", c.name)

	w1 := c.machine(t, "w1")
	flushes := []struct {
		what string
		do   func() error
	}{
		{"routes", func() error { return flushRoutes(t, w1) }},
		{"all rules", func() error { return changeNFTables(t, w1, func(n *nftables.Conn) { n.FlushRuleset() }) }},
		{"the table", func() error {
			return changeNFTables(t, w1, func(n *nftables.Conn) {
				n.DelTable(&nftables.Table{Name: "clusterd", Family: nftables.TableFamilyIPv4})
			})
		}},
	}
	for _, f := range flushes {
		was := listNetworkState(t, w1)
		if err := f.do(); err != nil {
			t.Fatalf("flush %s: %v", f.what, err)
		}

		took := awaitNetworkState(t, w1, f.what+" are as before", was)
		t.Logf("%s were restored %s after the flush", f.what, took.Round(time.Millisecond))
		reached(f.what + " flushed")
	}

	was := listNetworkState(t, w1)
	c.killAgent(t, "w1")

	for _, f := range flushes[:2] {
		if err := f.do(); err != nil {
			t.Fatalf("flush %s: %v", f.what, err)
		}
	}

	took := awaitNetworkState(t, w1, "routes and rules that were flushed without the agent are restored", was)
	t.Logf("routes and rules were restored %s after the agent was killed and both were flushed",
		took.Round(time.Millisecond))
	reached("agent killed, all flushed")

	cut := time.Now()
	c.must(t, "dev", "node", "stop", "w1", "--name", c.name)
	c.must(t, "dev", "node", "start", "w1", "--name", c.name)
	testkit.Eventually(t, "the pods of w1 run again", func() bool {
		run := map[string]bool{}
		for _, pid := range processes(t, "nginx: master") {
			b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
			for uid := range rebooted {
				run[uid] = run[uid] || strings.Contains(string(b), uid)
			}
		}

		return len(run) == len(rebooted) && !slices.Contains(slices.Collect(maps.Values(run)), false)
	})
	t.Logf("%d pods were running %s after a power failure of their node without a server",
		len(rebooted), time.Since(cut).Round(time.Millisecond))

	// nodes that know the old address have to learn the new one
	testkit.Eventually(t, "all nodes respond", func() bool {
		return !slices.ContainsFunc(urls, func(url string) bool {
			return exec.Command("curl", "-sf", "--max-time", "1", "-o", "/dev/null", url).Run() != nil
		})
	})
	reached("node rebooted")

	c.must(t, "dev", "server", "start", "1", "--name", c.name)
	c.waitForServers(t, 1)
	c.waitForPods(t, 6) // according to the data before the failure
	told := measureWait(t, "w1 has reported its current processes", func() bool {
		return !slices.ContainsFunc(c.pods(t, "steady"), func(p *api.Pod) bool {
			_, booted := rebooted[p.Meta.UID]
			return booted && syscall.Kill(p.Status.Containers[api.MainContainer].PID, 0) != nil
		})
	})
	t.Logf("the server knew the node's processes %s after its start", told.Round(time.Millisecond))
	time.Sleep(3 * time.Second) // time for unwanted restarts

	for _, p := range c.pods(t, "steady") {
		main := p.Status.Containers[api.MainContainer]
		was, known := before[p.Meta.Name]
		_, booted := rebooted[p.Meta.UID]
		switch {
		case !known:
			t.Errorf("pod %s is new", p.Meta.Name)
		case booted && (syscall.Kill(main.PID, 0) != nil || main.PID == was[0]):
			t.Errorf("%s has process %d, had %v", p.Meta.Name, main.PID, was)
		case !booted && was != [2]int{main.PID, main.Restarts}:
			t.Errorf("%s has process and restarts %d and %d, had %v", p.Meta.Name, main.PID, main.Restarts, was)
		}
	}

	reached("the server is back")
}

// listRoutes returns the IPv4 routes of the main table.
func listRoutes(nl *netlink.Handle) ([]netlink.Route, error) {
	return nl.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Table: unix.RT_TABLE_MAIN}, netlink.RT_FILTER_TABLE)
}

// flushRoutes removes all routes except those that the kernel adds for addresses.
func flushRoutes(t testing.TB, m *networktest.Machine) error {
	t.Helper()
	nl := m.Netlink(t)

	routes, err := listRoutes(nl)
	if err != nil {
		return err
	}

	gone := 0
	for _, r := range routes {
		if r.Protocol == unix.RTPROT_KERNEL {
			continue
		}

		if err := nl.RouteDel(&r); err != nil {
			return fmt.Errorf("%s: %w", r, err)
		}

		gone++
	}

	if gone == 0 {
		return fmt.Errorf("%s has no routes", m.Name)
	}

	return nil
}

// awaitNetworkState returns the time until listNetworkState returns want.
func awaitNetworkState(t testing.TB, m *networktest.Machine, what string, want []string) time.Duration {
	t.Helper()

	start := time.Now()
	testkit.EventuallyNoError(t, what, func() error {
		if diff := cmp.Diff(want, listNetworkState(t, m)); diff != "" {
			return fmt.Errorf("the network differs (-want +got):\n%s", diff)
		}

		return nil
	})

	return time.Since(start)
}

// listNetworkState returns the routes of a machine, and the number of entries in its nftables.
func listNetworkState(t testing.TB, m *networktest.Machine) (out []string) {
	t.Helper()

	routes, err := listRoutes(m.Netlink(t))
	if err != nil {
		t.Fatal(err)
	}

	for _, r := range routes {
		out = append(out, fmt.Sprintf("route %s", r))
	}

	n, err := nftables.New(nftables.WithNetNSFd(m.FD()))
	if err != nil {
		t.Fatal(err)
	}

	chains, err := n.ListChains()
	if err != nil {
		return append(out, err.Error()) // the table is being changed
	}

	for _, ch := range chains {
		rules, err := n.GetRules(ch.Table, ch)
		out = append(out, fmt.Sprintf("chain %s %s: %d rules %v", ch.Table.Name, ch.Name, len(rules), err))
	}

	tables, err := n.ListTables()
	if err != nil {
		return append(out, err.Error())
	}

	for _, table := range tables {
		sets, err := n.GetSets(table)
		if err != nil {
			return append(out, err.Error())
		}

		for _, s := range sets {
			if s.Dynamic { // packets add its elements, some of them at random
				continue
			}

			elements, err := n.GetSetElements(s)
			out = append(out, fmt.Sprintf("set %s %s: %d elements %v", table.Name, s.Name, len(elements), err))
		}
	}

	slices.Sort(out)

	return out
}
