//go:build linux && long

package machinetest

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// queueWorker finishes its task after SIGTERM. Nothing retries a task, so a worker that is killed loses one. It works
// only while its task is at most the key allowed, so that the test decides how long the queue is.
const queueWorker = `"redis:7"
  mounts  = { "/data" = { scratch = "16Mi" } }
  command = ["bash", "-c", <<-EOT
    trap 'stopping=1' TERM
    redis() { redis-cli -h "$REDIS_HOST" "$@"; }
    until [ "$stopping" ]; do
      task=$(redis blmove tasks running left right 1) || sleep 1
      [[ $task =~ ^[0-9]+$ ]] || continue
      until [ "$stopping" ] || [ "$task" -le "$(redis get allowed)" ]; do sleep 1; done
      [ "$stopping" ] && sleep 2 && redis incr interrupted
      printf 'rpush done %s\nsadd distinct %s\nlrem running 1 %s\n' $task $task $task | redis >/dev/null
    done
  EOT
  ]`

// TestWorkersFollowTheirQueue applies the guide for queues, with Debian's Redis and its exporter, and shorter times.
func TestWorkersFollowTheirQueue(t *testing.T) {
	t.Parallel()

	c := startClusterWith(t, "queue", 2, 1)
	c.loadImages(t, "redis-7", "redis-exporter-1")

	var guide strings.Builder
	for _, block := range guidetest.Blocks(t, testkit.Path("docs/guides/queues.md")) {
		guide.WriteString(block.Text)
	}

	m := c.terraform(t, strings.NewReplacer(
		`"oliver006/redis_exporter:v1.45.0"`, `"redis-exporter:1"`,
		`"shop/worker:1.4"`, queueWorker,
		`"10m"`, "\"5s\"\ndown_window = \"5s\"",
	).Replace(guide.String()))

	if out := m.apply(t); len(guidetest.ListWarnings(out)) > 0 {
		t.Errorf("got\n%s\nwant no warning", out)
	}

	redis := func(args ...string) string {
		return strings.TrimSpace(c.must(t, append([]string{"exec", "app/queue", "--", "redis-cli"}, args...)...))
	}
	waitForWorkers := func(what string, n int) {
		t.Logf("%s after %s", what, measureWait(t, what, func() bool { return len(c.pods(t, "worker")) == n }))
	}

	waitForWorkers("the empty queue has no worker", 0)

	redis("set", "allowed", "0")
	redis("eval", "for i = 1, 1000 do redis.call('rpush', 'tasks', i) end", "0")

	took := measureWait(t, "a worker has a task", func() bool { return redis("llen", "running") != "0" })
	checkDuration(t, "the start of the first task", took, 30*time.Second)
	testkit.Eventually(t, "five workers have a task", func() bool { return redis("llen", "running") == "5" })

	// While Redis refuses connections, the exporter still answers, but leaves out the gauge.
	redis("config", "set", "port", "6380")
	c.waitForOutput(t, "its metrics have no redis_key_size", "why", "app/worker")
	waitForWorkers("all workers stay", 5)
	redis("-p", "6380", "config", "set", "port", "6379")

	// In steps, so that a slow machine has time for each.
	for _, n := range []string{"200", "400", "600", "850"} {
		redis("set", "allowed", n)
		testkit.Eventually(t, n+" tasks are done", func() bool { return redis("sismember", "distinct", n) == "1" })
	}

	waitForWorkers("150 tasks have two workers", 2)

	redis("set", "allowed", "1000")
	waitForWorkers("all workers have gone", 0)

	if done, distinct := redis("llen", "done"), redis("scard", "distinct"); done != "1000" || distinct != "1000" {
		t.Errorf("got %s results of %s tasks, want 1000 of 1000", done, distinct)
	}

	if redis("exists", "interrupted") != "1" {
		t.Error("got no worker that was stopped during a task, want at least one")
	}

	m.mustBeEmpty(t)
}
