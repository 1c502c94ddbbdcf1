//go:build linux

package machinetest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/historytest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestLeaders kills, disconnects and stops the leader of three servers, and fills its disk,
// with about 200 writes per second. Each time the others must continue within seconds. At
// the end the history must be linearizable, no acknowledged write lost, watches complete,
// and pods unaffected.
func TestLeaders(t *testing.T) {
	c := startClusterWith(t, "leaders", 3, 3)
	for _, server := range []string{"s1", "s2", "s3"} {
		c.ownDisk(t, server, 2000)
	}

	c.startFleet(t, 30092)
	c.waitForServers(t, 3)
	before := c.pids(t, "steady")
	load := startLoadOf(1, c.nodeURLs(t, 30092)...)
	w := c.write(t)

	// fault affects the leader, and repairs it after the others have continued.
	fault := func(t *testing.T, do func(leader string), repair func(leader string)) time.Duration {
		t.Helper()
		w.waitForWrites(t, 200)
		leader := c.leader(t)
		at := time.Now()
		do(leader)
		w.waitForWrites(t, 200)
		outage := w.LongestOutage(at)

		// Writes continue before the new leader has stored the roles of the servers.
		testkit.Eventually(t, "another server is the leader", func() bool { return c.leader(t) != leader })

		repair(leader)
		c.waitForServers(t, 3)
		w.NextRound()

		return outage
	}

	start := func(leader string) { c.must(t, "dev", "server", "start", leader, "--name", c.name) }

	t.Run("killed", func(t *testing.T) {
		var took []time.Duration
		for range chooseRounds(1, 5) {
			took = append(took, fault(t, func(leader string) { c.signal(t, leader, syscall.SIGKILL) }, start))
		}

		slices.Sort(took)
		t.Logf("kill -9 of the leader: no write for %s", took)
		checkDuration(t, "the median outage", took[len(took)/2], 3*time.Second)
	})
	t.Run("cut off", func(t *testing.T) {
		took := fault(t, func(leader string) {
			c.must(t, "dev", "link", leader, "down", "--name", c.name)
		}, func(leader string) {
			c.mustRejectWrites(t, leader)
			c.must(t, "dev", "link", leader, "up", "--name", c.name)
		})
		t.Logf("leader disconnected: no write for %s", took)

		if out := c.must(t, "get", "roles"); strings.Contains(out, "deposed") {
			t.Errorf("the old leader accepted a write:\n%s", out)
		}
	})
	t.Run("stopped", func(t *testing.T) {
		took := fault(t, func(leader string) { c.signal(t, leader, syscall.SIGSTOP) }, func(leader string) {
			c.signal(t, leader, syscall.SIGCONT)
		})
		t.Logf("leader stopped: no write for %s", took)
	})
	t.Run("disk full", func(t *testing.T) {
		took := fault(t, func(leader string) {
			c.fillDisk(t, leader)
			testkit.Eventually(t, "another server is the leader", func() bool { return c.leader(t) != leader })
		}, func(leader string) {
			c.freeDisk(t, leader)
			start(leader)
		})
		t.Logf("leader's disk full: no write for %s", took)
	})

	w.end(t)
	load.mustBeClean(t, "leader failures")
	c.mustBeUnaffected(t, before)
}

// startFleet runs six pods with a service.
func (c *cluster) startFleet(t *testing.T, port int) *module {
	t.Helper()

	c.loadImages(t, "nginx-1.0")
	m := c.terraform(t, formatServedApp("steady", "nginx:1.0", 6, port, ""))
	m.apply(t)

	return m
}

// waitForServers waits until this many servers can vote and all nodes are ready.
func (c *cluster) waitForServers(t testing.TB, servers int) {
	t.Helper()

	testkit.Eventually(t, "all servers can vote, and all nodes are ready", func() bool {
		votes := 0
		for word := range strings.FieldsSeq(c.try("get", "servers")) {
			if word == string(api.ServerVoter) || word == string(api.ServerLeader) {
				votes++
			}
		}

		return votes == servers && !strings.Contains(c.try("get", "nodes"), string(api.VerdictDead))
	})
}

// leader waits until there is a leader, and returns its name.
func (c *cluster) leader(t testing.TB) string {
	t.Helper()

	var leaders []string
	testkit.Eventually(t, "there is one leader", func() bool {
		leaders = nil
		for line := range strings.Lines(c.try("get", "servers")) {
			if strings.Contains(line, string(api.ServerLeader)) {
				leaders = append(leaders, strings.Fields(line)[0])
			}
		}

		return len(leaders) == 1
	})

	return leaders[0]
}

// signal sends a signal to a server's process.
func (c *cluster) signal(t testing.TB, server string, sig syscall.Signal) {
	t.Helper()

	pids := processes(t, "clusterd server ", "/"+c.name+"/"+server+" ")
	if len(pids) != 1 {
		t.Fatalf("%s has the processes %v, want one", server, pids)
	}

	if err := syscall.Kill(pids[0], sig); err != nil {
		t.Fatal(err)
	}
}

// mustRejectWrites sends a write to a disconnected server from its own machine. The server must
// reject it.
func (c *cluster) mustRejectWrites(t *testing.T, server string) {
	t.Helper()

	own := ""
	for _, s := range get(t, c, api.Servers) {
		if s.Meta.Name == server {
			own = "https://" + s.Spec.Address
		}
	}

	env := c.clientEnv()

	// curl sends one request. The CLI would repeat it, and wait for the timeout of the server each time.
	for n := range chooseRounds(1, 3) {
		name := fmt.Sprintf("deposed-%d", n)
		role := fmt.Sprintf(`{"kind":"Role","meta":{"name":%q},"spec":{"rules":{"nodes":%s}}}`,
			name, `{"verbs":["read"],"kinds":["nodes"]}`)

		out, err := exec.CommandContext(t.Context(), "nsenter", "--net=/run/clusterd/dev/"+c.name+"/netns/"+server,
			"curl", "-sS", "--max-time", "60", "--cacert", env["CLUSTERD_CACERT"], "-w", "status %{http_code}",
			"-X", "PUT", "-H", "Authorization: Bearer "+env["CLUSTERD_TOKEN"], "-H", "Content-Type: application/json",
			"-d", role, own+"/v1/roles/"+name).CombinedOutput()

		isRejected := strings.Contains(string(out), "status 5") || strings.Contains(string(out), "status 429")
		if err != nil || !isRejected {
			t.Errorf("write to the disconnected %s: got %s, error %v, want status 5xx or 429", server, out, err)
		} else {
			t.Logf("%s responded: %s", server, out)
		}
	}
}

// connect returns a client of all servers that starts with the nth.
func (c *cluster) connect(t testing.TB, n int) *client.Client {
	t.Helper()

	cl := c.newClient(t, n)
	t.Cleanup(cl.Close)

	return cl
}

// writers sends about 200 writes per second to all servers.
type writers struct {
	*historytest.History
	client *client.Client
	stop   context.CancelFunc
	all    sync.WaitGroup
	from   time.Time
}

func (c *cluster) write(t *testing.T) *writers {
	t.Helper()

	const clients = 40
	ctx, cancel := context.WithCancel(t.Context())
	w := &writers{
		History: &historytest.History{Every: 125 * time.Millisecond},
		client:  c.connect(t, 0),
		stop:    cancel,
		from:    time.Now(),
	}
	t.Cleanup(func() {
		cancel()
		w.all.Wait()
	})

	for i := range clients {
		cl := c.connect(t, i)
		w.all.Go(func() { w.RunClient(ctx, cl, i) })
	}

	watcher := c.connect(t, 1)
	w.all.Go(func() { w.Watch(ctx, t, watcher) })

	return w
}

// waitForWrites waits for this many additional acknowledged writes.
func (w *writers) waitForWrites(t testing.TB, writes int) {
	t.Helper()

	from := w.Writes()
	testkit.Eventually(t, fmt.Sprintf("%d more writes are acknowledged", writes), func() bool {
		return w.Writes() > from+writes
	})
}

// end stops the writers and checks the history.
func (w *writers) end(t testing.TB) {
	t.Helper()

	w.stop()
	w.all.Wait()
	t.Logf("%.0f writes per second", float64(w.Writes())/time.Since(w.from).Seconds())
	w.Check(t)
	w.CheckKept(t, w.client)
}

// ownDisk restarts a server with its data on a separate file system of size MB, and returns
// the file that contains this file system.
func (c *cluster) ownDisk(t testing.TB, server string, size int) (image string) {
	t.Helper()
	c.must(t, "dev", "server", "stop", server, "--name", c.name)

	image = filepath.Join(t.TempDir(), server)
	at := c.disk(server)
	for _, args := range [][]string{
		{"truncate", "-s", fmt.Sprintf("%dM", size), image},
		{"mkfs.ext4", "-q", "-m", "0", "-d", at, image},
		{"mount", "-o", "loop", image, at},
	} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", args, err, out)
		}
	}

	t.Cleanup(func() { _ = syscall.Unmount(at, syscall.MNT_DETACH) }) // if dev down has not unmounted it
	c.must(t, "dev", "server", "start", server, "--name", c.name)

	return image
}

// disk returns the data directory of a server.
func (c *cluster) disk(server string) string {
	return filepath.Join("/var/lib/clusterd/dev", c.name, server)
}

// fillDisk uses up all free space on the disk of a server. The server must have its own disk.
func (c *cluster) fillDisk(t testing.TB, server string) {
	t.Helper()

	f, err := os.Create(filepath.Join(c.disk(server), "filler"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	var own, above syscall.Stat_t
	err = errors.Join(syscall.Stat(c.disk(server), &own), syscall.Stat(filepath.Dir(c.disk(server)), &above))
	if err != nil || own.Dev == above.Dev {
		t.Fatalf("%s has no separate disk: %v", server, err)
	}

	at := int64(0)
	for size := int64(1) << 30; size >= 1<<10; {
		switch err := syscall.Fallocate(int(f.Fd()), 0, at, size); {
		case err == nil:
			at += size
		case errors.Is(err, syscall.ENOSPC):
			size /= 2
		case !errors.Is(err, syscall.EINTR):
			t.Fatal(err)
		}
	}

	t.Logf("%s: filled %d MB", server, at>>20)
}

// freeDisk deletes the file that fillDisk created.
func (c *cluster) freeDisk(t testing.TB, server string) {
	t.Helper()

	if err := os.Remove(filepath.Join(c.disk(server), "filler")); err != nil {
		t.Fatal(err)
	}

	// A power cut would bring the file back.
	if err := exec.Command("sync", c.disk(server)).Run(); err != nil {
		t.Fatal(err)
	}
}

// serverAddress returns the address of a server, based on the number in its name.
func (c *cluster) serverAddress(t testing.TB, server string) string {
	t.Helper()

	for line := range strings.Lines(c.must(t, "dev", "status", "--name", c.name)) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == server {
			return f[1]
		}
	}

	t.Fatalf("there is no server %s", server)

	return ""
}
