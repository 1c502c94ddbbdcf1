//go:build linux

package machinetest

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestWorkloads tests successful and failed changes of workloads in parallel in one
// cluster. Each subtest has its own apps. The drain affects all of them, so it runs last.
func TestWorkloads(t *testing.T) {
	t.Parallel()

	c := startCluster(t, "work")
	c.loadImages(t, "nginx-1.0", "nginx-2.0")

	// Subtests with t.Parallel would wait until the other clusters have finished.
	t.Run("side by side", func(t *testing.T) {
		run := func(name string, test func(*testing.T, *cluster)) {
			t.Run(name, func(t *testing.T) { test(t, c) })
		}

		var lanes sync.WaitGroup
		defer lanes.Wait()

		lanes.Go(func() { run("updates", testUpdates) })
		lanes.Go(func() {
			run("causes", testCauses)
			run("hostile", testHostile)
			run("host mounts", testHostMounts)
		})
		lanes.Go(func() {
			run("canary", testCanary)
			run("lifecycle", testLifecycle)
			run("slow pod", testSlowPod)
		})
	})
	t.Run("bad image in the middle", func(t *testing.T) { testBadInTheMiddle(t, c) })
	t.Run("drain", func(t *testing.T) { testDrain(t, c) })
}

// formatServedApp returns a small app, and a service on a port of every node. more contains
// additional attributes of the app.
func formatServedApp(name, image string, replicas, port int, more string) string {
	return fmt.Sprintf(`
resource "clusterd_app" %[1]q {
  name     = %[1]q
  image    = %[2]q
  replicas = %[3]d
  cpu      = "10m"
  memory   = "32Mi"
  ports    = { http = 80 }
  health   = { http = "/", interval = "500ms", timeout = "10s" }
  %[5]s
}

resource "clusterd_service" %[1]q {
  name  = %[1]q
  app   = clusterd_app.%[1]s.name
  ports = { http = { port = 80, node_port = %[4]d } }
}
`, name, image, replicas, port, more)
}

// joinLines removes the line breaks that Terraform inserts.
func joinLines(s string) string {
	return strings.Join(strings.Fields(strings.ReplaceAll(s, "│", "")), " ")
}

// nodeURLs returns the URLs of a port on every node.
func (c *cluster) nodeURLs(t testing.TB, port int) (urls []string) {
	t.Helper()

	for _, n := range c.nodes(t) {
		urls = append(urls, fmt.Sprintf("http://%s:%d/", n.Status.Address, port))
	}

	return urls
}

// nodeURLsWithout is nodeURLs for all nodes but one.
func (c *cluster) nodeURLsWithout(t testing.TB, port int, node string) []string {
	t.Helper()

	address := nodeAddress(c.nodes(t), node)

	return slices.DeleteFunc(c.nodeURLs(t, port), func(url string) bool {
		return strings.Contains(url, "//"+address+":")
	})
}

// countVersions requests the page at a port of every node a few times, and counts the pages of
// nginx:1.0 and nginx:2.0.
func (c *cluster) countVersions(t testing.TB, port int) (one, two int) {
	t.Helper()

	for _, url := range c.nodeURLs(t, port) {
		for range 20 {
			switch page := fetch(t, url); {
			case strings.Contains(page, "<h1>nginx 1.0</h1>"):
				one++
			case strings.Contains(page, "<h1>nginx 2.0</h1>"):
				two++
			default:
				t.Fatalf("%s returned an unexpected page:\n%s", url, page)
			}
		}
	}

	return one, two
}

// availability watches the pods of an app, and records the smallest number of available pods:
// ready and not stopping.
type availability struct {
	mu      sync.Mutex
	serving map[string]bool
	seen    map[string]bool // all pods that ever existed
	least   int
	changes int
	stop    func()
}

// watchAvailability starts with the existing pods.
func (c *cluster) watchAvailability(t *testing.T, app string) *availability {
	t.Helper()

	f := &availability{serving: map[string]bool{}, seen: map[string]bool{}}
	for _, p := range c.pods(t, app) {
		f.record(p, false)
	}

	f.least = len(f.serving)
	f.changes = 0
	ctx, cancel := context.WithCancel(t.Context())
	cmd := c.command(ctx, "get", "pods", "-w", "-o", "json")

	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	done := make(chan struct{})
	go func() {
		defer close(done)

		for d := json.NewDecoder(bufio.NewReader(out)); ; {
			var ev struct {
				Type   api.EventType
				Object api.Pod
			}
			if d.Decode(&ev) != nil {
				return
			}

			if ev.Object.Spec.App == app {
				f.record(&ev.Object, ev.Type == api.EventDelete)
			}
		}
	}()
	f.stop = func() {
		cancel()
		<-done
		_ = cmd.Wait() // the process was killed
	}

	testkit.Eventually(t, "the watch has listed the pods of "+app, func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()

		return f.changes > 0
	})

	return f
}

func (f *availability) record(p *api.Pod, gone bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.seen[p.Meta.Name] = true
	if p.Status.Ready && !p.Meta.IsDeleting() && !gone {
		f.serving[p.Meta.Name] = true
	} else {
		delete(f.serving, p.Meta.Name)
	}

	f.changes++
	f.least = min(f.least, len(f.serving))
}

// mustBeAtLeast stops the watch, and requires that this many pods were always available.
func (f *availability) mustBeAtLeast(t *testing.T, least int) {
	t.Helper()

	f.stop()
	t.Logf("at least %d pods were available, in %d changes of %d pods", f.least, f.changes, len(f.seen))

	if f.least < least || f.changes == 0 {
		t.Errorf("only %d pods were available at some time, want %d (%d changes)", f.least, least, f.changes)
	}
}
