//go:build linux

package machinetest

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// scaleToZero lets an app sleep as soon as the cluster notices that it is idle.
const scaleToZero = `scale = { min = 0, max = 5, requests = 20, idle = "1s" }`

// formatEchoApp returns an app with the host NAME.example.test, whose pods respond with the method and the length
// of the body. count sets the number of pods.
func formatEchoApp(name, count string) string {
	return fmt.Sprintf(`
resource "clusterd_config" %[1]q {
  name = %[1]q
  data = {
    "nginx.conf" = <<-EOT
      pid /tmp/nginx.pid;
      events {}
      http {
        access_log off;
        server {
          listen 80;
          location / { return 200 "$request_method $content_length"; }
        }
      }
    EOT
  }
}

resource "clusterd_app" %[1]q {
  name   = %[1]q
  image  = "nginx:1.0"
  cpu    = "10m"
  memory = "32Mi"
  ports  = { http = 80 }
  health = { http = "/", timeout = "10s" }
  files  = { "/etc/nginx/nginx.conf" = { config = "${clusterd_config.%[1]s.name}/nginx.conf" } }
  %[2]s
}

resource "clusterd_service" %[1]q {
  name  = %[1]q
  app   = clusterd_app.%[1]s.name
  ports = { http = { port = 80 } }
}

resource "clusterd_route" %[1]q {
  name  = %[1]q
  hosts = ["%[1]s.example.test"]
  http  = "only"
  paths = { "/" = { service = clusterd_service.%[1]s.name, timeout = %[3]q } }
}
`, name, count, testkit.Timeout.String())
}

// askEchoApp sends a request with a body, which may be empty, to an app of formatEchoApp through a node.
func askEchoApp(node, app, method, body string) error {
	req, err := http.NewRequest(method, "http://"+node, strings.NewReader(body))
	if err != nil {
		return err
	}

	req.Host = app + ".example.test"

	resp, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	want := method + " "
	if body != "" {
		want += fmt.Sprint(len(body))
	}

	if got, err := io.ReadAll(resp.Body); string(got) != want {
		return fmt.Errorf("got %s %q (%v), want %q", resp.Status, got, err, want) //nolint:errorlint // it may be nil
	}

	return nil
}

// waitForNoPods waits until an app has no pod, not even a stopping one.
func (c *cluster) waitForNoPods(t testing.TB, app string) {
	t.Helper()
	testkit.Eventually(t, "app "+app+" has no pod", func() bool { return len(c.pods(t, app)) == 0 })
}

// testSleep sends 200 requests at once to a sleeping app, half of them POST, through both nodes.
func (s *shop) testSleep(t *testing.T) {
	m := s.terraform(t, formatEchoApp("cold", scaleToZero))
	if out := m.apply(t); strings.Contains(out, "No route") {
		t.Errorf("the apply that creates the route warns:\n%s", out)
	}

	s.waitForNoPods(t, "cold")
	m.mustBeEmpty(t)

	for _, object := range []string{"app/cold", "service/cold", "route/cold"} {
		s.waitForOutput(t, "sleeping", "why", object)
	}

	var wg sync.WaitGroup

	for i := range 200 {
		node := []string{s.w1.String(), s.w2.String()}[i/2%2]
		method := []string{http.MethodGet, http.MethodPost}[i%2]
		body := strings.Repeat("x", i%2*i*100)

		wg.Go(func() {
			if err := askEchoApp(node, "cold", method, body); err != nil {
				t.Errorf("request %d, %s through %s: %v", i, method, node, err)
			}
		})
	}

	wg.Wait()
	m.must(t, "destroy", "-auto-approve", "-no-color")
}

// BenchmarkWake compares the first answer of a sleeping app with the start of the same pod, from the write of
// replicas = 1 until the API shows the pod as ready. It reports medians.
func BenchmarkWake(b *testing.B) {
	const maxRatio = 1.5

	c := startClusterWith(b, "wake", 1, 1)
	c.loadImages(b, "nginx-1.0")
	c.terraform(b, formatEchoApp("cold", scaleToZero)+formatEchoApp("plain", "replicas = 1")).apply(b)

	node := nodeAddress(c.nodes(b), "w1")
	cl := c.newClient(b, 0)
	defer cl.Close()

	var starts, answers []float64

	for b.Loop() {
		setReplicas(b, cl, "plain", 0)
		c.waitForNoPods(b, "plain")
		c.waitForNoPods(b, "cold")
		time.Sleep(time.Second) // the node removes what is left of them

		began := setReplicas(b, cl, "plain", 1)
		starts = append(starts, time.Since(began).Seconds())

		time.Sleep(time.Second)

		began = time.Now()

		if err := askEchoApp(node, "cold", http.MethodGet, ""); err != nil {
			b.Fatal(err)
		}

		answers = append(answers, time.Since(began).Seconds())
	}

	start := slices.Sorted(slices.Values(starts))[len(starts)/2]
	answer := slices.Sorted(slices.Values(answers))[len(answers)/2]

	b.ReportMetric(0, "ns/op")
	b.ReportMetric(start*1000, "ms/start")
	b.ReportMetric(answer*1000, "ms/first-answer")
	b.ReportMetric(answer/start, "answer/start")

	if answer > maxRatio*start {
		b.Errorf(
			"first answers took %.3f s and starts %.3f s, want at most %v times as long",
			answers,
			starts,
			maxRatio,
		)
	}
}

// setReplicas changes an app, and waits until that many pods are ready. It returns when the write began.
func setReplicas(b *testing.B, cl *client.Client, name string, replicas int) (began time.Time) {
	const pollInterval = 5 * time.Millisecond

	apps := client.Of(cl, api.Apps)

	app, err := apps.Get(b.Context(), api.DefaultNamespace, name)
	if err != nil {
		b.Fatal(err)
	}

	app.Spec.Replicas = &replicas
	began = time.Now()

	app, err = apps.Put(b.Context(), app)
	for err == nil && app.Status.Ready != replicas && time.Since(began) < testkit.Timeout {
		time.Sleep(pollInterval)
		app, err = apps.Get(b.Context(), api.DefaultNamespace, name)
	}

	if err != nil || app.Status.Ready != replicas {
		b.Fatalf("app %s has not got %d ready pods: %v", name, replicas, err)
	}

	return began
}
