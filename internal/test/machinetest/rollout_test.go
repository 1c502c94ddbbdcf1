//go:build linux

package machinetest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// testUpdates runs twenty updates of image and env under load.
func testUpdates(t *testing.T, c *cluster) {
	const port = 30081
	fast := `update = { healthy_for = "1s", max_parallel = 3, surge = 3, min_available = 3 }
  env = { UPDATE = "%d" }`
	m := c.terraform(t, formatServedApp("often", "nginx:1.0", 3, port, fmt.Sprintf(fast, 0)))
	m.apply(t)
	l := startLoadOf(8, c.nodeURLs(t, port)...)
	f := c.watchAvailability(t, "often")
	image := "nginx:1.0"
	start := time.Now()

	for update := 1; update <= 20; update++ {
		if update%2 == 0 { // every other time
			image = map[string]string{"nginx:1.0": "nginx:2.0", "nginx:2.0": "nginx:1.0"}[image]
		}

		m.write(t, formatServedApp("often", image, 3, port, fmt.Sprintf(fast, update)))
		m.apply(t)
	}

	took := time.Since(start)
	time.Sleep(time.Second) // time for requests on old connections
	l.mustBeClean(t, "20 rolling updates")

	// Count the requests, and not their rate, which depends on the machine.
	if sent := l.sent.Load(); sent < 20*100 {
		t.Errorf("sent %d requests during 20 updates, want at least 100 for each", sent)
	}

	f.mustBeAtLeast(t, 3)
	t.Logf("20 updates of 3 pods took %s", took.Round(time.Second))

	if n := len(f.seen); n < 20*3 {
		t.Errorf("got %d pods in 20 updates, want at least 3 for each", n)
	}

	m.mustBeEmpty(t)
	m.must(t, "destroy", "-auto-approve", "-no-color")
}

// testCanary runs one canary pod beside the old pods until it is promoted, and again until
// it is aborted.
func testCanary(t *testing.T, c *cluster) {
	const port = 30082
	more := `update = { healthy_for = "1s", canary = 1 }`
	m := c.terraform(t, formatServedApp("canary", "nginx:1.0", 3, port, more))
	m.apply(t)
	l := startLoad(c.nodeURLs(t, port)...)
	f := c.watchAvailability(t, "canary")

	try := func(image string) {
		t.Helper()
		m.write(t, formatServedApp("canary", image, 3, port, more))

		out := m.apply(t)
		if !strings.Contains(out, "the canary is waiting for promotion") ||
			!strings.Contains(joinLines(out), "clusterd rollout promote app/canary") {
			t.Errorf("apply does not report that the canary waits, or how to continue:\n%s", out)
		}

		if one, two := c.countVersions(t, port); one == 0 || two == 0 {
			t.Errorf("got %d pages of 1.0 and %d of 2.0 while the canary waits, want both", one, two)
		}
	}

	only := func(image string) {
		t.Helper()

		testkit.Eventually(t, "there are only three ready pods of "+image, func() bool {
			pods := c.pods(t, "canary")
			isOther := func(p *api.Pod) bool { return declaredImage(p) != image || !p.Status.Ready }

			return len(pods) == 3 && !slices.ContainsFunc(pods, isOther)
		})

		one, two := c.countVersions(t, port)
		if (image == "nginx:1.0") != (two == 0) || (image == "nginx:2.0") != (one == 0) {
			t.Errorf("got %d pages of 1.0 and %d of 2.0, want only %s", one, two, image)
		}
	}

	try("nginx:2.0")
	c.must(t, "rollout", "promote", "app/canary")
	only("nginx:2.0")
	m.mustBeEmpty(t)

	try("nginx:1.0")
	c.must(t, "rollout", "abort", "app/canary")
	only("nginx:2.0")

	aborted := []string{"~ image ", "~ image_digests ", `~ "main" `, "~ revision "}

	lines := m.planChanges(t)
	if !slices.EqualFunc(lines, aborted, strings.HasPrefix) {
		t.Errorf("after the abort the plan has the changes %q, want only image, digest and revision", lines)
	}

	m.write(t, formatServedApp("canary", "nginx:2.0", 3, port, more))
	m.apply(t)
	m.mustBeEmpty(t)
	l.mustBeClean(t, "canary")
	f.mustBeAtLeast(t, 2)
	m.must(t, "destroy", "-auto-approve", "-no-color")
}

// declaredImage returns the image of a pod as declared, without its digest.
func declaredImage(p *api.Pod) string {
	image, _, _ := strings.Cut(p.Spec.Image, "@")
	return image
}

// testBadInTheMiddle deletes an image from its registry while ten replicas are updated to
// it. The previous version must be restored, with enough ready pods at any time.
func testBadInTheMiddle(t *testing.T, c *cluster) {
	const port, least = 30083, 8
	r := c.registry(t, "nginx-2.0")
	more := fmt.Sprintf(`pull   = "%%s"
  update = { healthy_for = "1s", max_parallel = 2, min_available = %d }`, least)
	good := formatServedApp("ten", "nginx:1.0", 10, port, fmt.Sprintf(more, "if_absent"))
	m := c.terraform(t, good)
	m.apply(t)

	bad := formatServedApp("ten", r.image, 10, port, fmt.Sprintf(more, "always"))
	m.write(t, bad)
	before := m.planChanges(t)

	l := startLoad(c.nodeURLs(t, port)...)
	f := c.watchAvailability(t, "ten")

	// Each request checks the progress, so the rollout cannot pass the middle unnoticed.
	var updated atomic.Int64
	deleteInTheMiddle := func() {
		if r.gone.Load() {
			return
		}

		ready := slices.DeleteFunc(c.pods(t, "ten"), func(p *api.Pod) bool {
			return declaredImage(p) != r.image || !p.Status.Ready
		})
		if len(ready) >= 3 {
			updated.Store(int64(len(ready)))
			r.gone.Store(true)
		}
	}
	r.beforeRequest.Store(&deleteInTheMiddle)

	start := time.Now()
	out, code := m.run(t, "apply", "-auto-approve", "-input=false", "-no-color")
	t.Logf("%d of 10 pods were updated when the image was deleted; apply returned after %s",
		updated.Load(), time.Since(start).Round(time.Second))

	if code == 0 {
		t.Errorf("apply succeeded:\n%s", out)
	}

	for _, want := range []string{"ten-", r.image, "no such image", "rolled back"} {
		if !strings.Contains(joinLines(out), want) {
			t.Errorf("apply does not contain %q:\n%s", want, out)
		}
	}

	testkit.Eventually(t, "ten pods of the previous version are ready, and there are no others", func() bool {
		pods := c.pods(t, "ten")

		return len(pods) == 10 && !slices.ContainsFunc(pods, func(p *api.Pod) bool {
			return declaredImage(p) != "nginx:1.0" || !p.Status.Ready
		})
	})
	time.Sleep(time.Second) // time for requests on old connections
	l.mustBeClean(t, "bad image in the middle of ten replicas")
	f.mustBeAtLeast(t, least)

	if after := m.planChanges(t); !slices.Equal(after, before) {
		t.Errorf("the next plan has the changes %q, want the same as before: %q", after, before)
	}

	m.write(t, good) // the state already contains this, so the plan is empty
	m.mustBeEmpty(t)
	m.must(t, "destroy", "-auto-approve", "-no-color")
}

// testSlowPod deletes a pod while its program does not get to the requests that have arrived. All must be answered.
func testSlowPod(t *testing.T, c *cluster) {
	const port = 30085
	m := c.terraform(t, formatServedApp("slow", "nginx:1.0", 1, port, ""))
	m.apply(t)
	address := strings.Trim(strings.TrimPrefix(c.nodeURLs(t, port)[0], "http:"), "/")
	pod := c.pods(t, "slow")[0]

	workers := slices.DeleteFunc(processes(t, "nginx: worker"), func(pid int) bool {
		cgroups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
		return !bytes.Contains(cgroups, []byte(pod.Meta.UID))
	})
	if len(workers) != 1 {
		t.Fatalf("got the nginx workers %v, want one", workers)
	}

	signal(t, workers[0], syscall.SIGSTOP)

	var conns []net.Conn
	for range 5 {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()

		fmt.Fprint(conn, "GET / HTTP/1.0\r\n\r\n")
		conns = append(conns, conn)
	}

	cl := c.newClient(t, 0)
	defer cl.Close()

	if err := client.Of(cl, api.Pods).Delete(t.Context(), pod.Meta.Namespace, pod.Meta.Name, pod.Meta.UID); err != nil {
		t.Fatal(err)
	}

	time.Sleep(2 * time.Second) // time for an unwanted stop signal
	signal(t, workers[0], syscall.SIGCONT)

	for i, conn := range conns {
		if page, err := io.ReadAll(conn); !bytes.Contains(page, []byte("200 OK")) {
			t.Errorf("request %d: got %q, error %v, want status 200", i, page, err)
		}
	}

	m.must(t, "destroy", "-auto-approve", "-no-color")
}

// testDrain checks that the only pod of an app is replaced before it leaves its node.
func testDrain(t *testing.T, c *cluster) {
	const port = 30084
	m := c.terraform(t, formatServedApp("single", "nginx:1.0", 1, port, `update = { healthy_for = "1s" }`))
	m.apply(t)
	was := c.pods(t, "single")[0]
	l := startLoad(c.nodeURLs(t, port)...)
	f := c.watchAvailability(t, "single")

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()

	var out bytes.Buffer
	cmd := c.command(ctx, "node", "drain", was.Spec.Node)
	cmd.Stdout = &out
	cmd.Stderr = &out
	start := time.Now()

	if err := cmd.Run(); err != nil {
		t.Fatalf("drain: %v\n%s", err, &out)
	}

	t.Logf("drained in %s with the output\n%s", time.Since(start).Round(100*time.Millisecond), &out)

	for _, want := range []string{was.Meta.Name, was.Spec.Node + " is drained"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the output of drain does not contain %q:\n%s", want, &out)
		}
	}

	time.Sleep(time.Second) // time for requests on old connections
	l.mustBeClean(t, "drain of the only replica's node")
	f.mustBeAtLeast(t, 1)

	pods := c.pods(t, "single")
	if len(pods) != 1 || pods[0].Spec.Node == was.Spec.Node || !pods[0].Status.Ready {
		t.Errorf("after the drain: want one ready pod on another node, got\n%s", c.try("get", "pods", "-o", "wide"))
	}

	m.mustBeEmpty(t)

	c.must(t, "node", "undrain", was.Spec.Node)
	m.write(t, formatServedApp("single", "nginx:1.0", 3, port, `update = { healthy_for = "1s" }
  placement = { one_per = "node" }`))
	m.apply(t)

	if !slices.ContainsFunc(c.pods(t, "single"), func(p *api.Pod) bool { return p.Spec.Node == was.Spec.Node }) {
		t.Errorf("the node gets no pods after it was enabled again:\n%s", c.try("get", "pods", "-o", "wide"))
	}

	m.must(t, "destroy", "-auto-approve", "-no-color")
}
