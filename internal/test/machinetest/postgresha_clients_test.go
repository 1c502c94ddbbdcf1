//go:build linux && long

package machinetest

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// initialImageRef is the value of the module's variable image until a test changes it.
const initialImageRef = "postgres-ha:17"

// committingClients is the number of clients of a haCluster. The last one uses node-postgres, the others libpq.
// Each member has a further one in its own pod, with a larger number, which writes whenever that member lets it.
const committingClients = 4

// haCluster has postgres-ha, and clients that write to it. They run on the last node, which has no member.
type haCluster struct {
	poweredCluster
	database haDatabase
	module   *module
	commits  *commitLog
	settings haSettings
	random   *rand.Rand     // for the details of faults
	s3       *s3test.Server // nil without backups
	s3KeyID  string         // of the key in the secret backup
}

// haSettings are the variables of the module that a test changes.
type haSettings struct {
	memoryMiB  int
	image      string
	attributes string // further lines of the module
}

// startHACluster returns when all clients write. attributes are further lines of the module.
func startHACluster(t testing.TB, machines poweredCluster, attributes string) *haCluster {
	c := &haCluster{
		poweredCluster: machines,
		database:       haDatabase{machines.cluster, "db"},
		commits:        startCommitLog(t, findOwnAddress(t, machines.serverAddress(t, "s1"))),
		settings:       haSettings{memoryMiB: 512, image: initialImageRef, attributes: attributes},
	}
	clientNode := fmt.Sprint("w", len(c.disks))

	c.loadImages(t, "node-postgres-8")
	c.must(t, "node", "label", clientNode, "role=client")
	c.must(t, "node", "cordon", clientNode)
	c.module = c.database.create(t, c.formatDatabase())
	c.database.mustSQL(t, "CREATE TABLE commits (client int, id bigint); GRANT ALL ON commits TO app")

	c.must(t, "node", "uncordon", clientNode)
	c.apply(t)
	c.must(t, "node", "cordon", clientNode)
	c.commits.waitForAllClients(t)

	return c
}

func (c *haCluster) formatDatabase() string {
	hcl := c.database.format(fmt.Sprintf(`
memory = "%dMi"
sidecars = {
  client = {
    image    = "postgres-ha:17"
    command  = ["python3", "-c", file(%q), %q, "%d", "member"]
    cpu      = "10m"
    memory   = "64Mi"
    security = { user = "postgres" }
    env      = { PGHOST = "/run/postgresql", PGDATABASE = "app" }
    mounts   = { "/run/postgresql" = { scratch = "1Mi", in_memory = true } }
  }
}
%s`, c.settings.memoryMiB, testkit.Path("internal/test/machinetest/testdata/commits.py"),
		c.commits.address.IP, c.commits.address.Port, c.settings.attributes))

	return strings.Replace(hcl, initialImageRef, c.settings.image, 1)
}

// apply applies the settings. The clients are stateful, so that they return to their cordoned node after a cold start.
func (c *haCluster) apply(t testing.TB) {
	scripts := testkit.Path("internal/test/machinetest/testdata")

	c.module.write(t, c.formatDatabase()+fmt.Sprintf(`
resource "clusterd_app" "client" {
  for_each = {
    client      = { image = "postgres-ha:17", command = ["python3", "-c", file("%[1]s/commits.py")] }
    node-client = { image = "node-postgres:8", command = ["node", "-e", file("%[1]s/commits.js")] }
  }
  name      = each.key
  image     = each.value.image
  stateful  = {}
  memory    = "128Mi"
  command   = concat(each.value.command, [%[2]q, "%[3]d", "%[4]d"])
  env       = { PGHOST = module.db.host, PGUSER = module.db.user, PGDATABASE = module.db.database }
  secrets   = { PGPASSWORD = module.db.password }
  placement = { require = { role = "client" } }
  update    = { healthy_for = "0s" }
  stop      = { grace_period = "1s" }
}
`, scripts, c.commits.address.IP, c.commits.address.Port, committingClients-1))
	c.module.apply(t)
}

// findLostCommits returns the acknowledged commits that the primary lacks.
func (c *haCluster) findLostCommits(t testing.TB) []commit {
	return c.database.findMissing(t, c.commits.list())
}

// findMissing returns those of the commits that the database lacks. It changes the slice.
func (db haDatabase) findMissing(t testing.TB, acknowledged []commit) []commit {
	stored := map[string]bool{}
	for row := range strings.FieldsSeq(db.mustSQL(t, "SELECT client, id FROM commits")) {
		stored[row] = true
	}

	return slices.DeleteFunc(acknowledged, func(c commit) bool { return stored[fmt.Sprintf("%d|%d", c.client, c.id)] })
}

// commit is a transaction that the database has acknowledged.
type commit struct {
	client int
	id     int64
	at     time.Time // of the acknowledgement
}

// commitLog receives the reports of testdata/commits.py. It is outside the cluster, so that no fault changes it.
type commitLog struct {
	address *net.TCPAddr

	mu      sync.Mutex
	commits []commit
}

func startCommitLog(t testing.TB, ip string) *commitLog {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP(ip)})
	if err != nil {
		t.Fatal(err)
	}

	l := &commitLog{address: listener.Addr().(*net.TCPAddr)}
	ctx := t.Context()
	context.AfterFunc(ctx, func() { listener.Close() })

	var done sync.WaitGroup
	t.Cleanup(done.Wait)

	done.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}

			context.AfterFunc(ctx, func() { conn.Close() })
			done.Go(func() { l.receive(t, conn) })
		}
	})

	return l
}

func (l *commitLog) receive(t testing.TB, conn net.Conn) {
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		var (
			c     commit
			nanos int64
		)

		if _, err := fmt.Sscan(lines.Text(), &c.client, &c.id, &nanos); err != nil {
			t.Errorf("got the report %q: %v", lines.Text(), err)
			return
		}

		c.at = time.Unix(0, nanos)

		l.mu.Lock()
		l.commits = append(l.commits, c)
		l.mu.Unlock()
	}
}

func (l *commitLog) list() []commit {
	l.mu.Lock()
	defer l.mu.Unlock()

	return slices.Clone(l.commits)
}

// countSince returns how many transactions the slowest client has both started and committed after a time.
func (l *commitLog) countSince(since time.Time) int {
	counts := make([]int, committingClients)

	for _, c := range l.list() {
		if c.client < committingClients && c.id > since.UnixNano() {
			counts[c.client]++
		}
	}

	return slices.Min(counts)
}

// waitForAllClients waits until each client has committed some more transactions.
func (l *commitLog) waitForAllClients(t testing.TB) {
	t.Helper()

	since := time.Now()
	testkit.Eventually(t, "all clients write", func() bool { return l.countSince(since) >= 5 })
}

// findPause returns the longest time without a commit of one client that ended after since, and when the last client
// resumed after its own longest pause.
func (l *commitLog) findPause(since time.Time) (longest time.Duration, resumedAt time.Time) {
	var previous, ends [committingClients]time.Time

	pauses := make([]time.Duration, committingClients)

	for _, c := range l.list() {
		if c.client >= committingClients {
			continue
		}

		if pause := c.at.Sub(previous[c.client]); c.at.After(since) && pause > pauses[c.client] {
			pauses[c.client] = pause
			ends[c.client] = c.at
		}

		previous[c.client] = c.at
	}

	return slices.Max(pauses), slices.MaxFunc(ends[:], time.Time.Compare)
}
