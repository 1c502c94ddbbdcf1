//go:build linux && long

package machinetest

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestUpgradeBuilds upgrades servers and nodes one by one from an earlier build, whose programs
// are in CLUSTERD_PREVIOUS. One of each is downgraded in between. Meanwhile there are about
// 200 writes per second and requests to pods. The history must be linearizable, no
// acknowledged write lost, no request failed, and no container restarted. Afterwards both providers must
// have no changes for the state of the earlier one, and scale its app without replacing a pod.
//
// A team has also stored objects of most kinds, data, a backup and a snapshot with the earlier build. All of that must
// work afterwards, also after a reboot of the nodes and in the next release.
func TestUpgradeBuilds(t *testing.T) {
	old := os.Getenv("CLUSTERD_PREVIOUS")
	if old == "" {
		t.Fatal("needs the programs of an earlier build: run make test-upgrade")
	}

	current := requirePrograms(t)
	c := startClusterFrom(t, old, "builds", 3, 3)
	m := c.startFleet(t, 30097)
	c.waitForServers(t, 3)

	team := c.startTeam(t)

	before := c.pids(t, "steady")
	load := startLoadOf(1, c.nodeURLs(t, 30097)...)
	w := c.write(t)
	for _, step := range []struct{ server, bin string }{
		{"s1", current}, {"s2", current}, {"s2", old}, {"s2", current}, {"s3", current},
	} {
		w.waitForWrites(t, 200)
		c.restartServer(t, step.server, step.bin)
		w.NextRound()
	}

	for _, step := range []struct{ node, bin string }{
		{"w1", current}, {"w1", old}, {"w1", current}, {"w2", current}, {"w3", current},
	} {
		w.waitForWrites(t, 200)
		c.restartNode(t, step.node, step.bin, "--nodes", "3", "--servers", "3")
	}

	w.end(t)
	load.mustBeClean(t, "upgrades and downgrades")
	c.mustBeUnaffected(t, before)

	for i, provider := range []string{old, current} {
		c.useProvider(t, provider)
		m.mustBeEmpty(t)
		m.write(t, formatServedApp("steady", "nginx:1.0", 7+i, 30097, ""))
		m.apply(t)
		c.mustHaveKept(t, before)
	}

	team.mustBeUnaffected(t)
	team.rebootAndRelease(t)
	team.restoreSnapshot(t)
}

// restartServer starts one of three servers again with the programs in bin.
func (c *cluster) restartServer(t *testing.T, name, bin string) {
	t.Helper()

	c.must(t, "dev", "server", "stop", name, "--name", c.name)
	c.bin = bin
	c.must(t, "dev", "server", "start", name, "--name", c.name)
	c.waitForServers(t, 3)

	c.waitForVersion(t, "server "+name, bin, func() string {
		for _, s := range get(t, c, api.Servers) {
			if s.Meta.Name == name {
				return s.Status.Version
			}
		}

		return ""
	})
}

// restartNode starts a node again with the programs in bin. size has the flags with which the cluster was started.
func (c *cluster) restartNode(t *testing.T, name, bin string, size ...string) {
	t.Helper()

	// A graceful stop takes seconds, but a restart by the package does not wait for it.
	endProcesses(t, syscall.SIGKILL, c.supervisors(t, name)...)

	c.bin = bin
	c.must(t, append([]string{"dev", "up", "--name", c.name}, size...)...)
	c.waitForServers(t, 3)

	c.waitForVersion(t, "node "+name, bin, func() string {
		for _, n := range c.nodes(t) {
			if n.Meta.Name == name {
				return n.Status.Version
			}
		}

		return ""
	})
}

// waitForVersion waits until a server or node reports the version of a build.
func (c *cluster) waitForVersion(t testing.TB, who, bin string, version func() string) {
	t.Helper()

	c.bin = bin
	own, _, _ := strings.Cut(c.must(t, "version"), "\n") // the versions of the servers follow
	want := strings.TrimPrefix(own, "clusterd ")
	testkit.Eventually(t, who+" has version "+want, func() bool { return version() == want })
}
