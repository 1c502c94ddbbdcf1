//go:build linux && long

package machinetest

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// formatRedis returns the module redis-ha, and a client on each node. Redis syncs each write, so that a cold start
// must keep all of them.
func formatRedis(passwordVersion int, policy string) string {
	return fmt.Sprintf(`
module "redis" {
  source           = %q
  name             = "redis"
  storage          = "64Mi"
  password_version = %d
  parameters       = { appendfsync = "always", maxmemory-policy = %q }
}

resource "clusterd_app" "client" {
  name     = "client"
  image    = "redis:7"
  per_node = true
  command  = ["sleep", "infinity"]
  secrets  = { REDISCLI_AUTH = module.redis.password }
  mounts   = { "/data" = { scratch = "16Mi" } }
  update   = { healthy_for = "0s" }
  stop     = { grace_period = "1s" }
}
`, testkit.Path("examples/modules/redis-ha"), passwordVersion, policy)
}

// redisCluster has the module redis-ha on three nodes.
type redisCluster struct {
	poweredCluster
	keys int // written so far
}

// TestRedisHA takes examples/modules/redis-ha through lost disks, power cuts and updates. After each step, all members
// must have all keys. It also shows health.primary with real containers.
func TestRedisHA(t *testing.T) {
	t.Parallel()

	c := &redisCluster{poweredCluster: startPoweredCluster(t, "redis", 3, 1)}
	c.loadImages(t, "redis-7")
	m := c.terraform(t, formatRedis(0, "noeviction"))

	if out := m.apply(t); strings.Contains(out, "endpoints in time") {
		t.Errorf("got\n%s\nwant no wait for pods that a service does not select", out)
	}

	c.checkMembers(t, "first apply", 3)
	c.waitForOutput(t, "The primary is redis-0", "why", "app/redis")
	c.waitForOutput(t, "running, primary", "get", "pods")
	requireContains(
		t,
		c.runClient(t, "redis-cli -p 26379 -h "+formatRedisHost(c.findPrimary(t, "redis"))+" ping"),
		"refused",
	)

	// This is the first fault, because an empty Sentinel also names ordinal 0.
	c.must(t, "exec", "pod/"+c.findPrimary(t, "redis").Meta.Name, "--", "bash", "-c", "rm -rf /data/*; sync /data")
	c.cycleAllPower(t)
	c.checkMembers(t, "cold start without the disk of the primary", 3)

	c.try("exec", "pod/"+c.findPrimary(t, "redis").Meta.Name, "--", "bash", "-c",
		"rm -rf /data/*; redis-cli --user member shutdown now") // the command ends with its container
	c.checkMembers(t, "restart of the primary without its data", 3)

	c.demotePrimary(t)
	c.checkMembers(t, "demotion", 3)

	victim := c.findPrimary(t, "redis")
	c.powerOff(t, victim.Spec.Node)
	testkit.Eventually(t, "another member is the primary", func() bool {
		return c.findPrimary(t, "redis").Spec.Node != victim.Spec.Node
	})
	c.waitForVerdict(t, victim.Spec.Node, api.VerdictDead)
	c.checkMembers(t, "power cut", 2)

	c.mustKeepPrimary(t, "return of the previous primary", func() { c.powerOn(t, victim.Spec.Node) })
	c.mustKeepPrimary(t, "cold start", func() { c.cycleAllPower(t) })

	c.updateWhileWriting(t, m)
	c.checkMembers(t, "update", 3)

	m.write(t, formatRedis(1, "volatile-lru"))
	m.apply(t)
	c.checkMembers(t, "new password", 3)
	m.mustBeEmpty(t)
}

func formatRedisHost(p *api.Pod) string {
	return p.Spec.Member() + ".redis.default.app.cluster.local"
}

// runClient runs a script in the client beside the primary, whose node is on.
func (c *redisCluster) runClient(t *testing.T, script string) string {
	return c.runClientOn(t, c.findPrimary(t, "redis").Spec.Node, script)
}

func (c *redisCluster) runClientOn(t *testing.T, node, script string) string {
	for _, p := range c.pods(t, "client") {
		if p.Spec.Node == node {
			return strings.TrimSpace(c.try("exec", "pod/"+p.Meta.Name, "--", "bash", "-c", script))
		}
	}

	return "no client runs on " + node
}

// askMember runs a command of redis-cli in a member.
func (c *redisCluster) askMember(p *api.Pod, command string) string {
	return strings.TrimSpace(c.try("exec", "pod/"+p.Meta.Name, "--", "bash", "-c", "redis-cli --user member "+command))
}

// checkMembers ends a step. It writes a key through the service, and waits until this many members are ready, have
// all keys, and know exactly two other Sentinels and replicas.
func (c *redisCluster) checkMembers(t *testing.T, step string, members int) {
	t.Helper()

	c.keys++
	write := fmt.Sprintf("timeout 5 redis-cli -h redis hset steps %q done", step)

	testkit.EventuallyNoError(t, step+": the members have all keys", func() error {
		if got := c.runClient(t, write); got != "0" && got != "1" {
			return fmt.Errorf("the write returned %q", got)
		}

		ready := slices.DeleteFunc(c.pods(t, "redis"), func(p *api.Pod) bool {
			return !p.Status.Ready || p.Status.Reason == api.ReasonUnreachable
		})
		if len(ready) != members {
			return fmt.Errorf("%d members are ready, want %d", len(ready), members)
		}

		for _, p := range ready {
			if got := c.askMember(p, "hlen steps"); got != strconv.Itoa(c.keys) {
				return fmt.Errorf("%s has %s keys, want %d", p.Spec.Member(), got, c.keys)
			}

			if got := c.askMember(p, "-p 26379 info sentinel"); !strings.HasSuffix(got, "slaves=2,sentinels=3") {
				return fmt.Errorf("the Sentinel of %s has other members:\n%s", p.Spec.Member(), got)
			}
		}

		got := c.runClient(t, "timeout 5 redis-cli -h redis-read info replication")
		if !strings.Contains(got, "role:slave") {
			return fmt.Errorf("got %q from redis-read, want a replica", got)
		}

		return nil
	})

	t.Logf("%s: the primary is %s", step, c.findPrimary(t, "redis").Spec.Member())
}

// demotePrimary takes the role away without the Sentinels, which are paused during the checks. Redis keeps its
// subscribers when its role changes, so only the cluster can end their connections.
func (c *redisCluster) demotePrimary(t *testing.T) {
	primary := c.findPrimary(t, "redis")
	run := func(script string) string { return c.runClientOn(t, primary.Spec.Node, script) }

	var subscribers sync.WaitGroup
	for _, host := range []string{"redis", formatRedisHost(primary)} {
		script := fmt.Sprintf("redis-cli -h %[1]s subscribe news; echo %[1]s >>ended", host)
		subscribers.Go(func() { run(script) })
	}

	countSubscribers := func() string { return c.askMember(primary, "publish news x") }

	testkit.Eventually(t, "both subscribers listen", func() bool { return countSubscribers() == "2" })
	c.askMember(primary, "replicaof 127.0.0.1 1")

	demotedAt := time.Now()
	sentinels := findInCgroup(t, "/"+c.name+"/", "[sentinel]")

	signalAll(sentinels, syscall.SIGSTOP)
	defer signalAll(sentinels, syscall.SIGCONT)

	testkit.Eventually(t, "only the service ends its connection", func() bool { return run("cat ended") == "redis" })
	requireContains(t, run("redis-cli -h redis ping"), "refused")

	if countSubscribers() == "0" {
		t.Error("got no subscriber, want the direct connection to stay")
	}

	testkit.Eventually(t, "status reports the app", func() bool {
		return strings.Contains(c.try("status"), "has no primary")
	})

	signalAll(sentinels, syscall.SIGCONT)
	testkit.Eventually(t, "an event reports the next primary", func() bool {
		return c.countNewPrimaries(t, demotedAt) > 0
	})
	subscribers.Wait() // Sentinel ends the other connection
}

// countNewPrimaries returns how many members have become the primary since a time. The epoch of Sentinel does not tell
// that: it also counts elections that nobody has won.
func (c *redisCluster) countNewPrimaries(t *testing.T, since time.Time) (count int) {
	for _, ring := range get(t, c.cluster, api.EventRings) {
		for _, e := range ring.Spec.Entries {
			if e.Reason == api.ReasonPrimaryChanged && e.Last.After(since) {
				count++
			}
		}
	}

	return count
}

// mustKeepPrimary runs a step, after which the same member must be the primary.
func (c *redisCluster) mustKeepPrimary(t *testing.T, step string, run func()) {
	want := c.findPrimary(t, "redis").Spec.Member()

	run()
	c.checkMembers(t, step, 3)

	if got := c.findPrimary(t, "redis").Spec.Member(); got != want {
		t.Errorf("%s: got the primary %s, want %s", step, got, want)
	}
}

// updateWhileWriting changes a parameter while a client increments a counter. A lost write repeats a number.
func (c *redisCluster) updateWhileWriting(t *testing.T, m *module) {
	primary := c.findPrimary(t, "redis")
	node := primary.Spec.Node
	output := make(chan string, 1)

	go func() {
		output <- c.runClientOn(t, node,
			"until [ -e stop ]; do redis-cli -h redis -r 500 -i 0.01 incr counter 2>&1 || sleep 0.1; done")
	}()

	start := time.Now()

	m.write(t, formatRedis(0, "volatile-lru"))
	m.apply(t)

	if got := c.countNewPrimaries(t, start); got != 1 {
		t.Errorf("got %d failovers, want 1", got)
	}

	if events := c.must(t, "events"); strings.Contains(events, "stopping main anyway") {
		t.Errorf("got\n%s\nwant a handover before the stop", events)
	}

	requireContains(t, c.askMember(c.findPrimary(t, "redis"), "config get maxmemory-policy"), "volatile-lru")
	c.runClientOn(t, node, "touch stop")

	last := 0

	for line := range strings.Lines(<-output) {
		n, err := strconv.Atoi(strings.TrimSpace(line))
		if err != nil {
			continue // a refused write
		}

		if n <= last {
			t.Errorf("got the counter %d after %d, want no lost write", n, last)
		}

		last = n
	}

	if got := c.runClient(t, "redis-cli -h redis get counter"); last == 0 || got != strconv.Itoa(last) {
		t.Errorf("got the counter %s, want %d, and more than 0", got, last)
	}
}
