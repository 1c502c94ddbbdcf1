//go:build linux && long

package machinetest

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// wsgiConfig has gunicorn and uWSGI with two workers each, and with the default health check. Each is behind a
// route and behind nginx. The program sleeps for the seconds in the query, and returns the size of the body.
const wsgiConfig = `
locals {
  commands = {
    gunicorn = "gunicorn --workers 2 --bind 0.0.0.0:8080 --chdir /srv app:application"
    uwsgi    = "uwsgi-core --plugin python311 --master --processes 2 --die-on-term --disable-logging --http-socket :8080 --wsgi-file /srv/app.py"
  }

  program = <<-EOT
    import time

    def application(environ, start_response):
        body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
        time.sleep(float(environ["QUERY_STRING"] or 0))
        text = str(len(body)).encode()
        start_response("200 OK", [("Content-Length", str(len(text)))])
        return [text]
  EOT

  nginx = <<-EOT
    pid /tmp/nginx.pid;
    events { worker_connections 4096; }
    http {
      access_log off;
      client_body_temp_path /tmp/bodies;
      %{for name, service in clusterd_service.wsgi}
      server {
        listen 80;
        server_name ${name}.test;
        location / { proxy_pass http://${service.name}; }
      }
      %{endfor}
    }
  EOT
}

resource "clusterd_app" "wsgi" {
  for_each = local.commands
  name     = each.key
  image    = "wsgi:12"
  command  = split(" ", each.value)
  memory   = "256Mi"
  files    = { "/srv/app.py" = { content = local.program } }
  ports    = { http = 8080 }
  health   = { http = "/" }
  update   = { healthy_for = "1s" }
  stop     = { grace_period = "40s" }
}

resource "clusterd_service" "wsgi" {
  for_each = clusterd_app.wsgi
  name     = each.key
  app      = each.value.name
  ports    = { http = { port = 80 } }
}

resource "clusterd_route" "wsgi" {
  for_each = clusterd_service.wsgi
  name     = each.key
  hosts    = ["${each.key}.test"]
  http     = "only"
  service  = each.value.name
}

resource "clusterd_app" "nginx" {
  name   = "nginx"
  image  = "nginx:1.0"
  ports  = { http = 80 }
  health = { tcp = true }
  files  = { "/etc/nginx/nginx.conf" = { content = local.nginx } }
}

resource "clusterd_service" "nginx" {
  name  = "nginx"
  app   = clusterd_app.nginx.name
  ports = { http = { port = 80, node_port = 30080 } }
}
`

// TestSynchronousServers sends the same requests to gunicorn and uWSGI through nginx and through the edges. The
// edges must lose none. One of them is on the node of the pod, and the other is not.
func TestSynchronousServers(t *testing.T) {
	c := startClusterWith(t, "wsgi", 2, 1)
	c.loadImages(t, "nginx-1.0", "wsgi-12")
	c.terraform(t, wsgiConfig).apply(t)

	var servers sync.WaitGroup
	for _, app := range []string{"gunicorn", "uwsgi"} {
		servers.Go(func() {
			t.Run(app, func(t *testing.T) {
				t.Run("burst", func(t *testing.T) { c.compareWithNginx(t, app, sendBurst) })
				t.Run("slow uploads", func(t *testing.T) { c.compareWithNginx(t, app, sendSlowUploads) })
				t.Run("rollout with a queue", func(t *testing.T) { c.compareWithNginx(t, app, c.rollOutWithQueue) })
			})
		})
	}

	servers.Wait()
}

// compareWithNginx runs a scenario through nginx, and then through the edges.
func (c *cluster) compareWithNginx(t *testing.T, app string, scenario func(*testing.T, *wsgiClient)) {
	nodes := c.nodes(t)

	run := func(port string) *wsgiClient {
		client := &wsgiClient{app: app, lost: map[string]int{}}
		for _, node := range []string{"w1", "w2"} {
			client.proxies = append(client.proxies, nodeAddress(nodes, node)+":"+port)
		}

		testkit.EventuallyNoError(t, "the app answers", func() error { return client.try("0", nil, 0) })
		scenario(t, client)

		return client
	}

	nginx := run("30080")
	edge := run("80")

	t.Logf("nginx: %s; edge: %s", nginx, edge)

	if len(edge.lost) > 0 {
		t.Error("the edge has lost requests")
	}

	for _, pod := range c.pods(t, app) {
		if restarts := pod.Status.Restarts(); restarts > 0 {
			t.Errorf("pod %s has %d restarts, want none", pod.Meta.Name, restarts)
		}
	}
}

// sendBurst sends 15 seconds of work at once. That overflows the listen queue of uWSGI, and health checks time out.
func sendBurst(_ *testing.T, c *wsgiClient) {
	c.browseDuring(func(clients *sync.WaitGroup) {
		for range 300 {
			clients.Go(func() { c.post("0.1", strings.NewReader("order"), 5) })
		}
	})
}

// sendSlowUploads sends more uploads of 12 seconds than there are workers, with and without a length.
func sendSlowUploads(t *testing.T, c *wsgiClient) {
	const parts, partSize = 120, 5 << 10

	slowest := c.browseDuring(func(clients *sync.WaitGroup) {
		for i := range 6 {
			body, upload := io.Pipe()

			clients.Go(func() {
				defer upload.Close()

				for range parts {
					time.Sleep(100 * time.Millisecond)
					_, _ = upload.Write(make([]byte, partSize)) // the request reports errors
				}
			})
			clients.Go(func() {
				if i%3 == 0 {
					c.post("0", body, parts*partSize)
				} else {
					c.post("0", sizedBody{body, parts * partSize}, parts*partSize)
				}
			})
		}
	})

	if slowest > 6*time.Second {
		t.Errorf("a request through %s waited %s for the uploads", c.proxies[0], slowest)
	}
}

// rollOutWithQueue replaces the pod while its listen queue has 25 seconds of work.
func (c *cluster) rollOutWithQueue(t *testing.T, client *wsgiClient) {
	var (
		clients sync.WaitGroup
		isDone  atomic.Bool
	)

	defer clients.Wait()
	defer isDone.Store(true)

	for range 50 {
		clients.Go(func() {
			client.post("1", strings.NewReader("order"), 5)

			for !isDone.Load() {
				client.post("0.01", strings.NewReader("order"), 5)
				time.Sleep(500 * time.Millisecond)
			}
		})
	}

	previous := c.pods(t, client.app)[0].Meta.UID
	c.must(t, "restart", "app/"+client.app)
	testkit.Eventually(t, "the previous pod has ended", func() bool {
		pods := c.pods(t, client.app)
		return len(pods) == 1 && pods[0].Meta.UID != previous
	})
}

// wsgiClient sends requests for an app to proxies in turn, and counts the results.
type wsgiClient struct {
	app     string
	proxies []string // host and port
	next    atomic.Int64

	mu   sync.Mutex
	sent int
	lost map[string]int // by error
}

// sizedBody is an upload with a Content-Length.
type sizedBody struct {
	io.ReadCloser
	size int64
}

func (c *wsgiClient) String() string { return fmt.Sprintf("%d requests, lost: %v", c.sent, c.lost) }

// browseDuring sends two small requests per second until the clients of start have ended. It returns how long the
// slowest of them took.
func (c *wsgiClient) browseDuring(start func(clients *sync.WaitGroup)) (slowest time.Duration) {
	var (
		clients, browsers sync.WaitGroup
		isDone            atomic.Bool
	)

	start(&clients)
	browsers.Go(func() {
		clients.Wait()
		isDone.Store(true)
	})

	for !isDone.Load() {
		browsers.Go(func() {
			began := time.Now()
			c.post("0", nil, 0)

			c.mu.Lock()
			defer c.mu.Unlock()

			slowest = max(slowest, time.Since(began))
		})
		time.Sleep(500 * time.Millisecond)
	}

	browsers.Wait()

	return slowest
}

// post sends a request that takes the program some seconds, and counts its result.
func (c *wsgiClient) post(seconds string, body io.Reader, size int) {
	err := c.try(seconds, body, size)

	c.mu.Lock()
	defer c.mu.Unlock()

	c.sent++
	if err != nil {
		c.lost[err.Error()]++
	}
}

// try sends a POST on a new connection. It fails unless the program has read size bytes.
func (c *wsgiClient) try(seconds string, body io.Reader, size int) error {
	proxy := c.proxies[int(c.next.Add(1))%len(c.proxies)]

	req, err := http.NewRequest(http.MethodPost, "http://"+proxy+"/?"+seconds, body)
	if err != nil {
		return err
	}

	req.Host = c.app + ".test"
	if sized, ok := body.(sizedBody); ok {
		req.ContentLength = sized.size
	}

	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 2 * time.Minute}

	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)

	switch {
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("%s %s", resp.Status, resp.Header.Get("Clusterd-Error"))
	case err == nil && string(text) != fmt.Sprint(size):
		return fmt.Errorf("the program read %s of %d bytes", text, size)
	}

	return err
}
