//go:build linux

package machinetest

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// formatBenchDatabase returns PostgreSQL as the app name, on the volume of the same name. attributes are further
// lines of the volume. The image postgres-15 must be loaded.
func formatBenchDatabase(name, size, attributes string) string {
	return fmt.Sprintf(`
resource "clusterd_volume" %[1]q {
  name                = %[1]q
  size                = %[2]q
  deletion_protection = false
  before_copy         = ["psql", "-h", "/tmp", "-U", "postgres", "-c", "checkpoint"]
  %[3]s
}

resource "clusterd_app" %[1]q {
  name   = %[1]q
  image  = "postgres:15"
  cpu    = "100m"
  memory = "512Mi"
  env    = { POSTGRES_PASSWORD = "bench", PGDATABASE = "postgres" }
  mounts = { "/var/lib/postgresql/data" = { volume = clusterd_volume.%[1]s.name } }
  health = { exec = ["pg_isready", "-h", "/tmp"], interval = "500ms", timeout = "10s", grace_period = "2m" }
  update = { healthy_for = "0s" }
  stop   = { signal = "SIGINT", grace_period = "60s" }
}
`, name, size, attributes)
}

// benchDatabase is an app of formatBenchDatabase.
type benchDatabase struct {
	c   *cluster
	app string
}

// formatExec returns the arguments of clusterd that run a client of PostgreSQL beside the database.
func (db benchDatabase) formatExec(program string, args ...string) []string {
	return append([]string{"exec", "app/" + db.app, "--", program, "-h", "/tmp", "-U", "postgres"}, args...)
}

// initialize creates the tables of pgbench, with about 15 MiB for each unit of scale.
func (db benchDatabase) initialize(t testing.TB, scale int) {
	t.Helper()
	db.c.must(t, db.formatExec("pgbench", "--initialize", "--init-steps=dtGp", "--scale="+strconv.Itoa(scale))...)
}

// parseTransactionRate returns the transactions per second in the output of pgbench.
func parseTransactionRate(t testing.TB, out string) (perSecond float64) {
	t.Helper()

	_, result, _ := strings.Cut(out, "tps = ")
	if _, err := fmt.Sscan(result, &perSecond); err != nil {
		t.Fatalf("pgbench printed %q", out)
	}

	return perSecond
}

// benchSumsQuery returns four sums, which are equal in a consistent database, and the number of transactions.
const benchSumsQuery = `SELECT (SELECT sum(abalance) FROM pgbench_accounts),
(SELECT sum(tbalance) FROM pgbench_tellers), (SELECT sum(bbalance) FROM pgbench_branches),
coalesce(sum(delta), 0), count(*) FROM pgbench_history`

// checkSums waits until the database answers, requires equal sums, and returns the number of its transactions.
func (db benchDatabase) checkSums(t testing.TB) (transactions int) {
	t.Helper()

	var sums [4]int

	testkit.EventuallyNoError(t, db.app+" returns its sums", func() error {
		out := db.c.try(db.formatExec("psql", "-Atc", benchSumsQuery)...)

		_, err := fmt.Sscanf(out, "%d|%d|%d|%d|%d", &sums[0], &sums[1], &sums[2], &sums[3], &transactions)
		if err != nil {
			return fmt.Errorf("got %q", out)
		}

		return nil
	})

	if sums != [4]int{sums[0], sums[0], sums[0], sums[0]} {
		t.Errorf("%s: got the sums %v after %d transactions, want equal ones", db.app, sums, transactions)
	}

	return transactions
}

// benchLoad is pgbench, which is started again whenever it ends, such as with its pod.
type benchLoad struct {
	confirmed atomic.Int64
	stopping  atomic.Bool
	done      sync.WaitGroup
}

// startLoad runs pgbench with two clients until stop or the end of the test. rate limits the transactions per second;
// 0 does not. It returns when the first ones are confirmed.
func (db benchDatabase) startLoad(t testing.TB, rate int) *benchLoad {
	t.Helper()

	args := []string{"--no-vacuum", "--client=2", "--time=2"}
	if rate > 0 {
		args = append(args, "--rate="+strconv.Itoa(rate))
	}

	l := &benchLoad{}
	l.done.Go(func() { l.run(t.Context(), db.c, db.formatExec("pgbench", args...)) })
	t.Cleanup(l.done.Wait)

	testkit.Eventually(t, "pgbench has confirmed transactions", func() bool { return l.countConfirmed() > 0 })

	return l
}

func (l *benchLoad) run(ctx context.Context, c *cluster, args []string) {
	for ctx.Err() == nil && !l.stopping.Load() {
		out, err := c.command(ctx, args...).Output()

		var processed int64

		_, result, _ := strings.Cut(string(out), "number of transactions actually processed: ")
		_, _ = fmt.Sscanf(result, "%d", &processed) // a run that was killed has no result
		l.confirmed.Add(processed)

		if err != nil {
			_ = wait.Sleep(ctx, 200*time.Millisecond) // the loop ends with ctx
		}
	}
}

// countConfirmed returns a lower bound of the transactions that the database has confirmed so far.
func (l *benchLoad) countConfirmed() int { return int(l.confirmed.Load()) }

// stop waits for the end of pgbench, and returns countConfirmed.
func (l *benchLoad) stop() int {
	l.stopping.Store(true)
	l.done.Wait()

	return l.countConfirmed()
}
