//go:build linux

package machinetest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// poweredCluster has machines whose disks lose their page cache in a power cut.
type poweredCluster struct {
	*cluster
	disks       map[string]string // image files, by node
	serverDisks map[string]string // image files, by server
	db          benchDatabase
}

const databaseClient = `
resource "clusterd_service" "db" {
  name  = "db"
  app   = clusterd_app.db.name
  ports = { sql = { port = 5432 } }
}

resource "clusterd_app" "client" {
  name      = "client"
  image     = "postgres:15"
  command   = ["sleep", "infinity"]
  cpu       = "10m"
  env       = { PGPASSWORD = "bench", PGUSER = "postgres" }
  placement = { anti_affinity = { (clusterd_app.db.name) = "node" } }
  update    = { healthy_for = "0s" }
  stop      = { grace_period = "1s" }
}
`

// TestNodePowerLoss cuts the power of nodes right after they have confirmed an image, a transaction, a move and a
// restore. Nothing may be lost, and clients must not wait for a dead node.
func TestNodePowerLoss(t *testing.T) {
	t.Parallel()
	testkit.Require(t, testkit.Program("restic"))

	c := poweredCluster{cluster: startClusterWith(t, "cut", 2, 1)}
	c.disks = map[string]string{"w1": c.addDisk(t, "w1"), "w2": c.addDisk(t, "w2")}
	c.db = benchDatabase{c.cluster, "db"}

	c.loadImages(t, "postgres-15")
	c.powerOff(t, "w1")
	c.powerOn(t, "w1")

	s3 := s3test.StartAt(t, findOwnAddress(t, c.serverAddress(t, "s1")))
	(&backupTest{cluster: c.cluster, dir: t.TempDir()}).setPassword(t, "right")

	formatOn := func(node string) string {
		const attributes = `node = %q
  backup = { to = %q, secret = { name = "backup" }, schedule = "@yearly", max_freeze = "1m" }`

		hcl := formatBenchDatabase("db", "192Mi", fmt.Sprintf(attributes, node, s3.Location("prod")))

		return strings.Replace(hcl, "  mounts =", "  ports = { sql = 5432 }\n  mounts =", 1)
	}

	m := c.terraform(t, formatOn("w1")+databaseClient)
	m.apply(t)

	// The first backup starts by itself. Otherwise chance would decide which of the faults below interrupts it.
	testkit.Eventually(t, "the first backup has ended", func() bool {
		return !get(t, c.cluster, api.Volumes)[0].Status.Backup.Run.EndedAt.IsZero()
	})

	t.Log("power cut after a transaction, with waiting clients")
	c.must(t, c.db.formatExec("psql", "-c", "CREATE TABLE kept AS SELECT 1 AS n")...)
	c.checkWaitingClients(t)
	c.waitForResult(t, "SELECT n FROM kept", "2")
	c.mustHaveIntactFiles(t, "w1")

	t.Log("power cut after a move, and damage of the image")
	m.write(t, formatOn("w2"))
	m.apply(t)
	testkit.Eventually(t, "the volume is on w2", func() bool {
		return get(t, c.cluster, api.Volumes)[0].Status.Node == "w2"
	})
	c.powerOff(t, "w2")
	c.truncateProgram(t, "w2")
	c.powerOn(t, "w2")
	c.waitForResult(t, "SELECT n FROM kept", "2")

	t.Log("power cut after a restore")
	c.must(t, "volume", "backup", "db")
	c.must(t, c.db.formatExec("psql", "-c", "UPDATE kept SET n = 3")...)
	c.must(t, "volume", "restore", "db")
	c.powerOff(t, "w2")
	c.powerOn(t, "w2")
	c.waitForResult(t, "SELECT n FROM kept", "2")
}

// mountPoint is beside the data directory of a node, because `clusterd dev` unmounts that.
func (c poweredCluster) mountPoint(node string) string { return c.disk(node) + "-disk" }

// addDisk restarts a node with its data on a separate file system, and returns the image of that.
func (c poweredCluster) addDisk(t testing.TB, node string) (image string) {
	c.must(t, "dev", "node", "stop", node, "--name", c.name)

	image = filepath.Join(t.TempDir(), node)
	point := c.mountPoint(node)

	for _, args := range [][]string{
		{"mkfs.ext4", "-q", "-d", c.disk(node), image, "8G"},
		{"mv", c.disk(node), point},
		{"ln", "-s", point, c.disk(node)},
		{"mount", "-o", "loop,commit=600", image, point},
	} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", args, err, out)
		}
	}

	t.Cleanup(func() { _ = syscall.Unmount(point, syscall.MNT_DETACH) })
	c.powerOn(t, node)

	return image
}

// powerOff disconnects a node first, so that nobody sees how its programs fail without their disk.
func (c poweredCluster) powerOff(t testing.TB, node string) {
	c.must(t, "dev", "link", node, "down", "--name", c.name)
	cutPower(t, c.disks[node], c.mountPoint(node))
	c.must(t, "dev", "node", "stop", node, "--name", c.name)
	remountDisk(t, c.disks[node], c.mountPoint(node))
}

func (c poweredCluster) powerOn(t testing.TB, node string) {
	c.must(t, "dev", "node", "start", node, "--name", c.name)
}

func (c poweredCluster) waitForResult(t *testing.T, query, want string) {
	t.Helper()

	testkit.EventuallyNoError(t, query+" returns "+want, func() error {
		if got := strings.TrimSpace(c.try(c.db.formatExec("psql", "-Atc", query)...)); got != want {
			return fmt.Errorf("got %q", got)
		}

		return nil
	})
}

// checkWaitingClients runs psql with its defaults on w2, through the service and directly. Only the power cut
// of w1 may end it.
func (c poweredCluster) checkWaitingClients(t *testing.T) {
	const countClients = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"

	type exit struct {
		output string
		at     time.Time
	}

	hosts := []string{"db", c.pods(t, "db")[0].Status.IP}
	exits := make(chan exit, len(hosts))

	for _, host := range hosts {
		testkit.Eventually(t, "the client reaches "+host, func() bool {
			return strings.Contains(c.try("exec", "app/client", "--", "pg_isready", "-h", host), "accepting")
		})

		go func() {
			psql := c.command(t.Context(), "exec", "app/client", "--", "psql", "-h", host, "-c", "SELECT pg_sleep(900)")
			output, _ := psql.CombinedOutput() // it has the error
			exits <- exit{output: string(output), at: time.Now()}
		}()
	}

	c.waitForResult(t, countClients, "2")

	c.pause(t, "w1", 2*time.Second)
	c.waitForResult(t, countClients, "2")
	c.killAgent(t, "w1")
	time.Sleep(6 * time.Second) // time for an unwanted verdict
	c.waitForResult(t, countClients, "2")

	if len(exits) > 0 {
		t.Fatalf("a client of a live node has ended: %s", (<-exits).output)
	}

	c.must(t, c.db.formatExec("psql", "-c", "UPDATE kept SET n = 2")...)

	cutAt := time.Now()
	c.powerOff(t, "w1")
	testkit.Eventually(t, "the clients have ended", func() bool { return len(exits) == len(hosts) })

	for range hosts {
		e := <-exits
		requireContains(t, e.output, "connection to server was lost")
		checkDuration(t, "from the power cut to the client's error", e.at.Sub(cutAt), 10*time.Second)
	}

	c.powerOn(t, "w1")
}

// pause silences the daemons and the kernel of a node, as a live migration does.
func (c poweredCluster) pause(t *testing.T, node string, duration time.Duration) {
	t.Run("pause", func(t *testing.T) {
		for _, pid := range append(c.findParts(t, node, "agent"), c.supervisors(t, node)...) {
			signal(t, pid, syscall.SIGSTOP)
			t.Cleanup(func() { signal(t, pid, syscall.SIGCONT) })
		}

		hooks := []nftables.ChainHook{*nftables.ChainHookPrerouting, *nftables.ChainHookPostrouting}
		dropPackets(t, c.machine(t, node), hooks, nil)
		time.Sleep(duration)
	})
}

// mustHaveIntactFiles fails if a node had to repair or replace a file, which would hide a missing sync.
func (c poweredCluster) mustHaveIntactFiles(t *testing.T, node string) {
	log, err := os.ReadFile(filepath.Join(c.disk("logs"), node+".log"))
	if err != nil {
		t.Fatal(err)
	}

	for line := range strings.Lines(string(log)) {
		if strings.Contains(line, "damaged") && !strings.Contains(line, "input/output error") {
			t.Errorf("got a report of damage: %s", line)
		}
	}
}

// truncateProgram empties PostgreSQL in the image of a node, like a disk that ignores syncs.
func (c poweredCluster) truncateProgram(t *testing.T, node string) {
	found, _ := filepath.Glob(c.disk(node) + "/containerd/root/*/snapshots/*/fs/usr/lib/postgresql/15/bin/postgres")
	if len(found) != 1 {
		t.Fatalf("got the programs %q, want one", found)
	}

	if err := os.Truncate(found[0], 0); err != nil {
		t.Fatal(err)
	}
}
