//go:build linux && long

package machinetest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testbuild"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// The versions of the packages in TestUpgradeCommand. The daemons of the first report that of the build.
const (
	installedVersion = "1.0.0"
	nextVersion      = "1.1.0"
)

// TestUpgradeCommand runs clusterd upgrade and clusterd node reboot under load, with the real helper and the
// stand-ins for apt and systemd in testdata/maintenance. A broken package must stop the upgrade at its first
// machine. No acknowledged write may be lost, no request fail, and no upgrade restart a container.
func TestUpgradeCommand(t *testing.T) {
	const port = 30096

	c := startClusterWith(t, "upgrade", 3, 3)
	c.startFleet(t, port)
	c.waitForServers(t, 3)

	packages := c.startHelpers(t)
	before := c.pids(t, "steady")
	urls := c.nodeURLs(t, port)
	load := startLoadOf(1, urls...)
	w := c.write(t)

	breakProgram(t, packages, "clusterd", true)
	mustContain(
		t,
		c.tryUpgrade(t),
		"stopped at server/",
		"does not keep running",
		"panic: broken",
		"went back to 1.0.0",
		"not touched: 5",
	)
	c.mustHaveUpgraded(t, 0)
	w.waitForWrites(t, 200)
	w.NextRound()

	breakProgram(t, packages, "clusterd", false)
	breakProgram(t, packages, "nodeagent", true)
	mustContain(
		t,
		c.tryUpgrade(t),
		"stopped at node/w1",
		"does not keep running",
		"went back to 1.0.0",
		"not touched: 2",
	)
	c.mustHaveUpgraded(t, 3)
	w.waitForWrites(t, 200)
	w.NextRound()

	// Two people resume at the same time.
	breakProgram(t, packages, "nodeagent", false)

	var people sync.WaitGroup
	for range 2 {
		people.Go(func() { mustContain(t, c.tryUpgrade(t), "Upgrade complete: 6 at 1.1.0") })
	}

	people.Wait()
	c.mustHaveUpgraded(t, 6)

	w.end(t)
	load.mustBeClean(t, "upgrades")
	c.mustBeUnaffected(t, before)

	load = startLoadOf(1, urls[:2]...)
	boot := c.nodes(t)[2].Status.BootID

	t.Log(c.must(t, "node", "reboot", "w3"))
	load.mustBeClean(t, "a reboot")

	if node := c.nodes(t)[2]; node.Status.BootID == boot || node.Spec.Closed() != "" {
		t.Errorf("w3 has boot %s and is %q, want another boot, and no drain", node.Status.BootID, node.Spec.Closed())
	}
}

// tryUpgrade runs clusterd upgrade, and returns its output.
func (c *cluster) tryUpgrade(t *testing.T) string {
	out, err := c.command(t.Context(), "upgrade", nextVersion, "--yes", "--timeout", "4m").CombinedOutput()
	t.Logf("clusterd upgrade: %v\n%s", err, out)

	if isComplete := strings.Contains(string(out), "Upgrade complete"); isComplete != (err == nil) {
		t.Errorf("clusterd upgrade has ended with %v, want an error unless it is complete", err)
	}

	return string(out)
}

func mustContain(t *testing.T, got string, all ...string) {
	t.Helper()

	for _, want := range all {
		if !strings.Contains(got, want) {
			t.Errorf("the output lacks %q", want)
		}
	}
}

// mustHaveUpgraded checks that all machines are healthy, and how many have the next version.
func (c *cluster) mustHaveUpgraded(t *testing.T, want int) {
	t.Helper()

	c.waitForServers(t, 3)
	c.waitForReadyNodes(t)

	var versions []string
	for _, server := range get(t, c, api.Servers) {
		versions = append(versions, server.Status.Version)
	}

	for _, node := range c.nodes(t) {
		versions = append(versions, node.Status.Version)
	}

	upgraded := slices.DeleteFunc(slices.Clone(versions), func(version string) bool { return version != nextVersion })
	if len(upgraded) != want {
		t.Fatalf("got the versions %v, want %s on %d machines", versions, nextVersion, want)
	}
}

// breakProgram makes a daemon of the next version crash at its start, or repairs it.
func breakProgram(t *testing.T, packages, program string, isBroken bool) {
	t.Helper()

	target := filepath.Join(packages, "built", program)
	if isBroken {
		target = testkit.Path("internal/test/machinetest/testdata/maintenance/broken")
	}

	runProgram(t, "cp", "--remove-destination", target, filepath.Join(packages, nextVersion, program))
}

func runProgram(t *testing.T, program string, args ...string) {
	t.Helper()

	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %v: %v\n%s", program, args, err, out)
	}
}

// startHelpers does for each member what the path unit of its package does. It returns a directory that has the
// programs of each version in a directory.
func (c *cluster) startHelpers(t *testing.T) (packages string) {
	// The real programs would change and reboot the machine of the developer.
	for _, program := range []string{"systemctl", "apt-get"} {
		if _, err := exec.LookPath(
			testkit.Path("internal/test/machinetest/testdata/maintenance/" + program),
		); err != nil {
			t.Fatalf("cannot run the stand-in for %s: %v", program, err)
		}
	}

	packages = t.TempDir()
	runProgram(t, "cp", "-r", c.bin, filepath.Join(packages, installedVersion))
	runProgram(t, "cp", "-r", c.bin, filepath.Join(packages, nextVersion))

	if err := testbuild.Version(filepath.Join(packages, "built"), nextVersion, "clusterd", "nodeagent"); err != nil {
		t.Fatal(err)
	}

	if err := os.WriteFile(filepath.Join(packages, "clusterd.sources"), []byte("Signed-By: key\n"), 0o644); err != nil {
		t.Fatal(err)
	}

	var helpers sync.WaitGroup
	t.Cleanup(helpers.Wait)

	members := []string{"s1", "s2", "s3"}
	for _, node := range c.nodes(t) {
		members = append(members, node.Meta.Name)
	}

	for _, member := range members {
		helpers.Go(func() { c.runHelper(t.Context(), t, packages, member) })
	}

	return packages
}

// runHelper runs the helper of a member for each request, until ctx ends.
func (c *cluster) runHelper(ctx context.Context, t *testing.T, packages, member string) {
	daemon := maintenance.Node
	dir := filepath.Join("/run/clusterd/dev", c.name, member)

	if member[0] == 's' {
		daemon = maintenance.Server
		dir = c.disk(member)
	}

	for wait.Sleep(ctx, 100*time.Millisecond) == nil {
		if _, err := os.Stat(maintenance.Dir(dir).RequestPath()); err != nil {
			continue
		}

		cmd := exec.CommandContext(ctx, filepath.Join(c.bin, string(daemon)), "maintain",
			"--dir", dir,
			"--sources", filepath.Join(packages, "clusterd.sources"),
			"--cache-dir", filepath.Join(packages, member),
			"--healthy-for", "3s")
		cmd.Env = append(os.Environ(),
			"PATH="+testkit.Path("internal/test/machinetest/testdata/maintenance")+":"+os.Getenv("PATH"),
			"PACKAGES="+packages,
			"CLUSTER="+c.name,
			"MEMBER="+member,
			fmt.Sprint("LEVEL=", api.Level))

		out, err := cmd.CombinedOutput()
		t.Logf("helper of %s: %v\n%s", member, err, out)
	}
}
