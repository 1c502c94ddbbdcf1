//go:build linux && long

package machinetest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// replicatedRedis has two members, of which redis-0 starts as the primary. Its client subscribes through the service
// and directly. Redis keeps such connections when its role changes, so only the cluster can end them.
const replicatedRedis = `
resource "clusterd_app" "redis" {
  name      = "redis"
  image     = "redis:7"
  replicas  = 2
  stateful  = {}
  placement = { one_per = "node" }
  ports     = { redis = 6379 }
  mounts    = { "/data" = { scratch = "16Mi" } }
  command = ["bash", "-c", <<-EOT
    [ $CLUSTERD_ORDINAL = 0 ] || set -- --replicaof redis-0.redis.default.app.cluster.local 6379
    exec redis-server --protected-mode no "$@"
  EOT
  ]
  health = {
    tcp     = true
    primary = { exec = ["bash", "-c", "[[ $(redis-cli role) == master* ]]"], timeout = "5s" }
  }
}

resource "clusterd_service" "redis" {
  for_each = toset(["primary", "standby"])
  name     = each.key
  app      = clusterd_app.redis.name
  pods     = each.key
  ports    = { redis = { port = 6379 } }
}

resource "clusterd_app" "client" {
  name   = "client"
  image  = "redis:7"
  mounts = { "/data" = { scratch = "16Mi" } }
  command = ["bash", "-c", <<-EOT
    for host in primary redis-0.redis.default.app.cluster.local; do
      (redis-cli -h $host subscribe news; echo "ended $host") &
    done
    sleep infinity
  EOT
  ]
  depends_on = [clusterd_service.redis]
}
`

// TestPrimary moves the role between two members of Redis.
func TestPrimary(t *testing.T) {
	t.Parallel()

	c := startClusterWith(t, "primary", 2, 1)
	c.loadImages(t, "redis-7")

	m := c.terraform(t, replicatedRedis)

	out := m.apply(t)
	if strings.Contains(out, "endpoints in time") {
		t.Errorf("got\n%s\nwant no wait for pods that a service does not select", out)
	}

	redis := func(host string, command ...string) string {
		args := append([]string{"exec", "app/client", "--", "redis-cli", "-h", host}, command...)
		out, _ := c.command(t.Context(), args...).CombinedOutput() // the output has the error

		return string(out)
	}
	member := func(ordinal int) string { return fmt.Sprintf("redis-%d.redis.default.app.cluster.local", ordinal) }
	waitForOutput := func(text string, args ...string) {
		t.Helper()
		testkit.Eventually(t, fmt.Sprintf("clusterd %s prints %q", args[0], text), func() bool {
			out, _ := c.command(t.Context(), args...).CombinedOutput() // some report a problem by their exit code
			return strings.Contains(string(out), text)
		})
	}

	testkit.Eventually(t, "both subscriptions reach the primary", func() bool {
		return strings.TrimSpace(redis("primary", "publish", "news", "x")) == "2"
	})
	waitForOutput("the primary is redis-0", "why", "app/redis")
	waitForOutput("running, primary", "get", "pods")

	redis(member(0), "replicaof", member(1), "6379")
	waitForOutput("ended primary", "logs", "app/client")
	waitForOutput("has no primary", "status")

	if got := redis("primary", "ping"); !strings.Contains(got, "refused") {
		t.Errorf("got %q without a primary, want a refused connection", got)
	}

	redis(member(1), "replicaof", "no", "one")
	testkit.Eventually(t, "the services have swapped their pods", func() bool {
		return strings.HasPrefix(redis("primary", "role"), "master") &&
			strings.HasPrefix(redis("standby", "role"), "slave")
	})
	waitForOutput("redis-1 on node", "events")

	if logs := c.must(t, "logs", "app/client"); strings.Contains(logs, "ended redis-0") {
		t.Errorf("got\n%s\nwant the direct connection to stay", logs)
	}

	m.mustBeEmpty(t)
}
