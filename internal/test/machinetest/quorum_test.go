//go:build linux && long

package machinetest

import (
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const etcdPort = 30079

// formatEtcd returns three members of etcd. Their start, updates and placement must work with the defaults.
func formatEtcd(release int) string {
	return fmt.Sprintf(`
locals {
  domain = "etcd.default.app.cluster.local"
}

resource "clusterd_app" "etcd" {
  name     = "etcd"
  image    = "etcd:3"
  replicas = 3
  stateful = {}
  memory   = "256Mi"
  ports    = { client = 2379 }
  health   = { http = "/health" }
  mounts   = { "/data" = { volume = "etcd", size = "256Mi" } }
  env      = { RELEASE = "%d" }
  command = ["bash", "-c", <<-EOT
    exec etcd --name $HOSTNAME --data-dir /data/etcd --pre-vote \
      --initial-cluster ${join(",", [for i in range(3) : "etcd-${i}=http://etcd-${i}.${local.domain}:2380"])} \
      --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://$HOSTNAME.${local.domain}:2380 \
      --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://$HOSTNAME.${local.domain}:2379
  EOT
  ]
}

resource "clusterd_service" "etcd" {
  name  = "etcd"
  app   = clusterd_app.etcd.name
  ports = { client = { port = 2379, node_port = %d } }
}
`, release, etcdPort)
}

// quorumCluster has etcd on three of four nodes, and a client that writes to it.
type quorumCluster struct {
	poweredCluster
	writer *etcdWriter
}

// TestQuorum takes Debian's etcd through an update, drains and power cuts while a client writes. After each step,
// every running member must have every acknowledged write.
func TestQuorum(t *testing.T) {
	t.Parallel()

	c := quorumCluster{poweredCluster: startPoweredCluster(t, "quorum", 4, 1)}
	c.loadImages(t, "etcd-3")
	m := c.terraform(t, formatEtcd(1))
	c.writer = startEtcdWriter(t, c.nodeURLs(t, etcdPort))

	const startPause, failoverPause = 2 * time.Minute, 20 * time.Second

	m.apply(t)
	c.checkWrites(t, "first apply", 3, startPause)

	available := c.watchAvailability(t, "etcd")
	m.write(t, formatEtcd(2))
	m.apply(t)
	c.checkWrites(t, "update", 3, failoverPause)

	c.drainLeader(t)
	c.checkWrites(t, "drain", 3, failoverPause)
	available.mustBeAtLeast(t, 2)

	victim := c.findEtcdLeader(t)
	c.powerOff(t, victim.Spec.Node)
	c.waitForVerdict(t, victim.Spec.Node, api.VerdictDead)
	c.checkWrites(t, "power cut", 2, failoverPause)

	c.mustRefuseDrains(t, victim)
	c.checkWrites(t, "refused drains", 2, failoverPause)

	c.powerOn(t, victim.Spec.Node)
	c.checkWrites(t, "return of the node", 3, failoverPause)

	c.cycleAllPower(t)
	c.checkWrites(t, "cold start", 3, startPause)
	m.mustBeEmpty(t)
}

func (c quorumCluster) listReadyMembers(t *testing.T) []*api.Pod {
	return slices.DeleteFunc(c.pods(t, "etcd"), func(p *api.Pod) bool { return !p.Status.Ready })
}

func (c quorumCluster) findEtcdLeader(t *testing.T) (leader *api.Pod) {
	testkit.Eventually(t, "etcd has a leader", func() bool {
		for _, p := range c.listReadyMembers(t) {
			metrics := c.try("exec", "pod/"+p.Meta.Name, "--", "wget", "-qO-", "http://127.0.0.1:2379/metrics")
			if strings.Contains(metrics, "\netcd_server_is_leader 1") {
				leader = p
			}
		}

		return leader != nil
	})

	return leader
}

// drainLeader moves the leader with its volume to the spare node.
func (c quorumCluster) drainLeader(t *testing.T) {
	drained := c.findEtcdLeader(t).Spec.Node
	c.must(t, "node", "drain", drained)
	c.waitForReplacements(t, "etcd", 3, drained)

	nodes := map[string]bool{}
	for _, v := range get(t, c.cluster, api.Volumes) {
		nodes[v.Status.Node] = true
	}

	if len(nodes) != 3 || nodes[drained] {
		t.Fatalf("got volumes on %v, want three other nodes than %s", nodes, drained)
	}

	c.must(t, "node", "undrain", drained)
}

// mustRefuseDrains tries to drain a second member. Each drain must fail, name the missing member, and stop nothing.
func (c quorumCluster) mustRefuseDrains(t *testing.T, missing *api.Pod) {
	leader := c.findEtcdLeader(t)
	node := leader.Spec.Node
	before := c.findPrograms(t, node, "etcd --name")

	for _, volumes := range []string{"wait", "move"} {
		out := c.try("node", "drain", node, "--volumes", volumes, "--deadline", "10s")
		requireContains(t, out, "is missing "+missing.Spec.Member())
		requireContains(t, out, "exit status 1")
		c.must(t, "node", "undrain", node)

		if now := c.findPrograms(t, node, "etcd --name"); len(now) != 1 || !slices.Equal(now, before) {
			t.Fatalf("--volumes %s: %s has the processes %v, had %v", volumes, leader.Spec.Member(), now, before)
		}
	}
}

// checkWrites ends a step. It waits for new writes, and until this many members are ready and have all writes.
func (c quorumCluster) checkWrites(t *testing.T, step string, members int, maxPause time.Duration) {
	t.Helper()

	want := len(c.writer.listKeys()) + 20
	testkit.Eventually(t, step+": the client writes", func() bool { return len(c.writer.listKeys()) >= want })

	keys := c.writer.listKeys()

	testkit.EventuallyNoError(t, step+": the members have all acknowledged writes", func() error {
		ready := c.listReadyMembers(t)
		if len(ready) != members {
			return fmt.Errorf("%d members are ready, want %d", len(ready), members)
		}

		for _, p := range ready {
			out := c.try("exec", "pod/"+p.Meta.Name, "--", "etcdctl", "get", "--prefix", "--keys-only", "key")
			stored := slices.Sorted(strings.FieldsSeq(out))

			for _, key := range keys {
				if _, ok := slices.BinarySearch(stored, key); !ok {
					return fmt.Errorf("%s lacks %s; etcdctl printed %.300q", p.Spec.Member(), key, out)
				}
			}
		}

		return nil
	})

	t.Logf("%s: %d members have all %d writes", step, members, len(keys))
	checkDuration(t, step+": longest pause of writes", c.writer.takeLongestPause(), maxPause)
}

// etcdWriter writes each key once. It runs outside the cluster, so that its record survives power cuts.
type etcdWriter struct {
	mu           sync.Mutex
	keys         []string // acknowledged by etcd
	lastWrite    time.Time
	longestPause time.Duration
}

// startEtcdWriter writes until the test ends. After a failure it continues with the next URL.
func startEtcdWriter(t *testing.T, urls []string) *etcdWriter {
	w := &etcdWriter{lastWrite: time.Now()}

	var done sync.WaitGroup
	t.Cleanup(done.Wait)

	done.Go(func() {
		failures := 0

		for n := 0; t.Context().Err() == nil; n++ {
			key := fmt.Sprint("key", n)
			if err := putEtcdKey(t.Context(), urls[failures%len(urls)], key); err != nil {
				failures++
			} else {
				w.recordWrite(key)
			}

			time.Sleep(50 * time.Millisecond)
		}
	})

	return w
}

func putEtcdKey(ctx context.Context, url, key string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	body := strings.NewReader(fmt.Sprintf(`{"key":%q}`, base64.StdEncoding.EncodeToString([]byte(key))))

	req, err := http.NewRequestWithContext(ctx, http.MethodPost, strings.TrimSuffix(url, "/")+"/v3/kv/put", body)
	if err != nil {
		return err
	}

	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("put %s: %s", key, resp.Status)
	}

	_, err = io.Copy(io.Discard, resp.Body)

	return err
}

func (w *etcdWriter) recordWrite(key string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.keys = append(w.keys, key)
	w.longestPause = max(w.longestPause, time.Since(w.lastWrite))
	w.lastWrite = time.Now()
}

func (w *etcdWriter) listKeys() []string {
	w.mu.Lock()
	defer w.mu.Unlock()

	return slices.Clone(w.keys)
}

// takeLongestPause returns the longest time between two acknowledged writes since its previous call.
func (w *etcdWriter) takeLongestPause() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()

	pause := w.longestPause
	w.longestPause = 0

	return pause
}
