//go:build linux

package machinetest

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestLocalClusters runs two local clusters at the same time. It checks that a network
// partition is detected and ends, that a killed process can be restarted, and that removing
// one cluster leaves no trace and does not affect the other one.
func TestLocalClusters(t *testing.T) {
	requirePrograms(t)

	before := listTraces(t, "side-b")
	a := startCluster(t, "side-a")
	b := startClusterWith(t, "side-b", 1, 1)
	if slices.Equal(a.env, b.env) {
		t.Fatalf("both clusters are the same: %v", a.env)
	}

	a.must(t, "dev", "link", "2", "down", "--name", a.name)
	a.waitForVerdict(t, "w2", api.VerdictDead)
	a.waitForVerdict(t, "w1", api.VerdictReady)

	a.must(t, "dev", "link", "w2", "up", "--name", a.name)
	a.waitForVerdict(t, "w2", api.VerdictReady)

	endProcesses(t, syscall.SIGKILL, a.supervisors(t, "w3")...)
	a.waitForOutput(t, "ended", "dev", "status", "--name", a.name)
	a.must(t, "dev", "up", "--name", a.name, "--nodes", "3")

	if out := a.must(t, "dev", "status", "--name", a.name); strings.Contains(out, "ended") {
		t.Errorf("up did not start the missing process:\n%s", out)
	}

	b.must(t, "dev", "node", "stop", "1", "--name", b.name)
	b.must(t, "dev", "node", "start", "1", "--name", b.name)
	m := b.terraform(t, `data "clusterd_nodes" "all" {}`)
	b.must(t, "dev", "down", "--name", b.name)

	gone := "clusterd dev up --name " + b.name
	out, code := m.run(t, "plan", "-no-color")
	if code == 0 || !strings.Contains(strings.Join(strings.Fields(out), " "), gone) {
		t.Errorf("terraform plan after down returned %d, want an error with %q:\n%s", code, gone, out)
	}

	for _, args := range [][]string{{"get", "nodes"}, {"dev", "status", "--name", b.name}} {
		if out := b.try(args...); !strings.Contains(out, gone) {
			t.Errorf("clusterd %s after down printed %q, want %q", args, out, gone)
		}
	}

	if left := listTraces(t, "side-b"); !slices.Equal(left, before) {
		t.Errorf("traces after down:\n%s\nbefore the cluster was created:\n%s",
			strings.Join(left, "\n"), strings.Join(before, "\n"))
	}

	b.must(t, "dev", "down", "--name", b.name) // a second time has no effect

	a.waitForVerdict(t, "w1", api.VerdictReady) // the other cluster is not affected

	out = a.try("dev", "node", "stop", "9", "--name", a.name)
	if !strings.Contains(out, "numbers are 1 to 3") || !strings.Contains(out, "exit status") {
		t.Errorf("stop of an unknown node printed %q, want an error with the valid numbers", out)
	}
}

// listTraces lists everything of a cluster on this machine: processes, mounts, links, cgroups
// and files.
func listTraces(t *testing.T, name string) (out []string) {
	t.Helper()

	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, d := range dirs {
		cmdline, _ := os.ReadFile(d + "/cmdline")
		group, _ := os.ReadFile(d + "/cgroup")
		if strings.Contains(string(cmdline), "/"+name+"/") || strings.Contains(string(group), "/"+name+"/") {
			out = append(out, "process "+strings.ReplaceAll(string(cmdline), "\x00", " "))
		}
	}

	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}

	for line := range strings.Lines(string(mounts)) {
		if strings.Contains(line, "/"+name) {
			out = append(out, "mount "+line)
		}
	}

	for _, pattern := range []string{
		"/run/clusterd/dev/" + name,
		"/var/lib/clusterd/dev/" + name,
		"/sys/fs/cgroup/clusterd/" + name,
		"/sys/fs/cgroup/*/clusterd/" + name,
	} {
		found, _ := filepath.Glob(pattern)
		out = append(out, found...)
	}

	links, err := net.Interfaces()
	if err != nil {
		t.Fatal(err)
	}

	used := map[string]bool{} // by existing clusters
	plans, _ := filepath.Glob("/var/lib/clusterd/dev/*/cluster.json")
	for _, p := range plans {
		b, _ := os.ReadFile(p)
		_, rest, _ := strings.Cut(string(b), "10.89.")
		n, _, _ := strings.Cut(rest, ".")
		used["clusterd"+n] = true
	}

	for _, l := range links {
		if strings.HasPrefix(l.Name, "clusterd") && !used[l.Name] {
			out = append(out, "link "+l.Name)
		}
	}

	return out
}
