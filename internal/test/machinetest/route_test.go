//go:build linux

package machinetest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/dev"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const (
	shopHost = "shop.example.test"
	// shopConfig has four pods that respond with their version and the address of the client.
	shopConfig = `
resource "clusterd_config" "shop" {
  name = "shop"
  data = {
    "nginx.conf" = <<-EOT
      pid /tmp/nginx.pid;
      events {}
      http {
        access_log off;
        server {
          listen 80;
          location / { return 200 "version %d for $http_x_forwarded_for"; }
        }
      }
    EOT
  }
}

resource "clusterd_app" "shop" {
  name     = "shop"
  image    = "nginx:1.0"
  replicas = 4
  cpu      = "10m"
  memory   = "32Mi"
  ports    = { http = 80 }
  health   = { http = "/", interval = "500ms", timeout = "10s" }
  update   = { healthy_for = "1s", max_parallel = 4, surge = 4, min_available = 4 }
  files    = { "/etc/nginx/nginx.conf" = { config = "${clusterd_config.shop.name}/nginx.conf" } }
}

resource "clusterd_service" "shop" {
  name  = "shop"
  app   = clusterd_app.shop.name
  ports = { http = { port = 80 } }
}

resource "clusterd_route" "shop" {
  name    = "shop"
  hosts   = ["` + shopHost + `"]
  service = clusterd_service.shop.name
}
`
)

// shop is a cluster of two nodes with an app behind a route.
type shop struct {
	*cluster
	module  *module
	version int
	w1, w2  netip.Addr
	roots   *x509.CertPool
}

// TestRoutes sends requests through a route while pods, edges, agents, servers and nodes come
// and go. make soak repeats the steps, and also checks how long requests take.
func TestRoutes(t *testing.T) {
	rollouts := 1
	restarts := 2
	powerCuts := 1
	if testkit.IsLong {
		rollouts = 20
		restarts = 8
		powerCuts = 5
	} else {
		t.Parallel()
	}

	nextBuild := t.TempDir() // is removed after the cluster
	s := startShop(t)
	_ = t.Run("HTTPS", s.testHTTPS) &&
		t.Run("ACME", s.testACME) &&
		t.Run("sleep", s.testSleep) &&
		(!testkit.IsLong || t.Run("wildcard", s.testWildcard)) &&
		t.Run("rollouts", func(t *testing.T) { s.testRollouts(t, rollouts) }) &&
		t.Run("restarts", func(t *testing.T) { s.testRestarts(t, restarts) }) &&
		t.Run("upgrade", func(t *testing.T) { s.testUpgrade(t, nextBuild) }) &&
		t.Run("power cuts", func(t *testing.T) { s.testPowerCuts(t, powerCuts) }) &&
		t.Run("without servers", s.testWithoutServers) &&
		t.Run("destroy", s.testDestroy)
}

func startShop(t *testing.T) *shop {
	s := &shop{cluster: startClusterWith(t, "edge", 2, 1), roots: x509.NewCertPool()}
	s.loadImages(t, "nginx-1.0")

	nodes := s.nodes(t)
	s.w1 = netip.MustParseAddr(nodeAddress(nodes, "w1"))
	s.w2 = netip.MustParseAddr(nodeAddress(nodes, "w2"))
	if pids := s.findEdges(t, "w1"); len(pids) > 0 {
		t.Errorf("the edges %v run without a route", pids)
	}

	s.module = s.terraform(t, fmt.Sprintf(shopConfig, s.version))
	s.module.apply(t)
	s.roots.AppendCertsFromPEM([]byte(s.must(t, "route", "ca")))

	return s
}

// testHTTPS checks that each node answers as soon as the apply has ended.
func (s *shop) testHTTPS(t *testing.T) {
	for _, node := range []netip.Addr{s.w1, s.w2, dev.IPv6Of(s.w1)} {
		conn, err := net.Dial("udp", netip.AddrPortFrom(node, 443).String()) // only picks the own address
		if err != nil {
			t.Fatal(err)
		}

		conn.Close()

		want := "version 0 for " + conn.LocalAddr().(*net.UDPAddr).IP.String()
		if got, err := askShop(s.newTransport(node), http.MethodGet); got != want {
			t.Errorf("through %s: got %q (%v), want %q", node, got, err, want)
		}
	}

	testkit.Eventually(t, "the access logs have the requests", func() bool {
		log := s.must(t, "logs", "route/shop")
		return strings.Count(log, "[w1] {") == 2 && strings.Count(log, "[w2] {") == 1
	})

	resp, err := s.connect(t, 0).Do(t.Context(), client.Request{Method: http.MethodGet, Path: "/v1/nodes/w1/metrics"})
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	const series = `clusterd_edge_requests_total{code="200",namespace="default",route="shop",service="shop"} 2`
	if metrics, err := io.ReadAll(resp.Body); !strings.Contains(string(metrics), series) {
		t.Errorf("the metrics of w1 do not have %s (%v)", series, err)
	}

	s.module.mustBeEmpty(t)
}

func (s *shop) testRollouts(t *testing.T, count int) {
	l := s.startLoad(t, s.w1, s.w2)
	for range count {
		s.rollOut(t)
	}

	l.mustBeClean(t, fmt.Sprint(count, " rollouts"))
}

// rollOut replaces all pods, and waits until the previous ones have ended.
func (s *shop) rollOut(t *testing.T) {
	s.version++
	s.module.write(t, fmt.Sprintf(shopConfig, s.version))
	s.module.apply(t)
	testkit.Eventually(t, "the previous pods have ended", func() bool { return len(s.pods(t, "shop")) == 4 })

	got, err := askShop(s.newTransport(s.w1), http.MethodGet)
	if !strings.HasPrefix(got, fmt.Sprintf("version %d ", s.version)) {
		t.Errorf("got %q (%v), want version %d", got, err, s.version)
	}
}

func (s *shop) testRestarts(t *testing.T, count int) {
	l := s.startLoad(t, s.w1)
	for range count {
		s.replaceEdge(t, func(pid int) { signal(t, pid, syscall.SIGTERM) })
		l.waitForRequests(t, 150)
	}

	l.mustBeClean(t, fmt.Sprint(count, " restarts of the edge"))
	s.replaceEdge(t, func(pid int) {
		signal(t, pid, syscall.SIGKILL)

		if _, err := askShop(s.newTransport(s.w1), http.MethodPost); err != nil {
			t.Errorf("request after kill -9: %v", err)
		}
	})
}

// testUpgrade restarts nodeagent from another file, as the package does.
func (s *shop) testUpgrade(t *testing.T, dir string) {
	cp := exec.Command(
		"cp",
		"clusterd",
		"nodeagent",
		"clusterd-shim",
		"clusterd-init",
		"clusterd-keeper",
		"clusterd-runc",
		dir,
	)
	cp.Dir = s.bin
	if out, err := cp.CombinedOutput(); err != nil {
		t.Fatalf("copy the programs: %v: %s", err, out)
	}

	next := &cluster{bin: dir}
	l := s.startLoad(t, s.w1)
	s.replaceEdge(t, func(int) {
		endProcesses(t, syscall.SIGTERM, s.supervisors(t, "w1")...)
		next.must(t, "dev", "node", "start", "w1", "--name", s.name)
	})
	l.mustBeClean(t, "upgrade of nodeagent")
}

// replaceEdge calls end with the edge of w1, and waits until only its successor runs.
func (s *shop) replaceEdge(t *testing.T, end func(pid int)) {
	previous := s.findEdges(t, "w1")[0]
	end(previous)
	testkit.Eventually(t, "the edge is replaced", func() bool {
		pids := s.findEdges(t, "w1")
		return len(pids) == 1 && pids[0] != previous
	})

	if _, err := askShop(s.newTransport(s.w1), http.MethodGet); err != nil {
		t.Errorf("request to the new edge: %v", err)
	}
}

// testPowerCuts cuts the power of w2 while w1 sends requests to its pods. POST requests that were
// on their way fail, because the edge must not repeat them.
func (s *shop) testPowerCuts(t *testing.T, count int) {
	countPods := func(node string) int {
		return len(slices.DeleteFunc(s.pods(t, "shop"), func(p *api.Pod) bool {
			return p.Spec.Node != node || !p.Status.Ready
		}))
	}

	var slowest []time.Duration
	for i := range count {
		if i > 0 {
			s.must(t, "dev", "node", "start", "w2", "--name", s.name)
		}

		testkit.Eventually(t, "each node has half of the pods", func() bool {
			if countPods("w2") != 2 {
				s.rollOut(t)
			}

			return countPods("w2") == 2
		})
		l := s.startLoad(t, s.w1)
		s.must(t, "dev", "node", "stop", "w2", "--name", s.name)
		testkit.Eventually(t, "the pods of w2 are replaced", func() bool { return countPods("w1") == 4 })

		failed := map[string]int{}
		for _, f := range l.finish() {
			failed[f.method]++
			if f.method == http.MethodGet {
				t.Errorf("GET after %s: %s", f.at.Sub(l.began), f.err)
			}
		}

		t.Logf("power cut: %d requests, %d GET and %d POST failed, the slowest took %s",
			l.sent.Load(), failed["GET"], failed["POST"], l.slowest)
		slowest = append(slowest, l.slowest)
	}

	slices.Sort(slowest)
	median := slowest[count/2]
	t.Logf("slowest request, median of %d power cuts: %s", count, median)

	if testkit.IsLong && median > 4*time.Second {
		t.Errorf("the slowest request took a median of %s, want at most 4s", median)
	}
}

// testWithoutServers restarts the agent, and then the whole node, while no server runs.
func (s *shop) testWithoutServers(t *testing.T) {
	pods := s.pods(t, "shop")
	l := s.startLoad(t, s.w1)
	s.must(t, "dev", "server", "stop", "1", "--name", s.name)
	testkit.Eventually(t, "the node has saved one of its pods", func() bool {
		saved, _ := os.ReadFile(s.fileOfNode("services.json"))
		return slices.ContainsFunc(pods, func(p *api.Pod) bool { return strings.Contains(string(saved), p.Meta.UID) })
	})
	s.killAgent(t, "w1")
	l.waitForRequests(t, 300)
	l.mustBeClean(t, "restart of the agent without servers")

	s.must(t, "dev", "node", "stop", "w1", "--name", s.name)
	s.must(t, "dev", "node", "start", "w1", "--name", s.name)
	// Pods wait for a server before they start. A response of any kind shows that the edge has its certificate.
	testkit.Eventually(t, "the route answers after a reboot", func() bool {
		body, err := askShop(s.newTransport(s.w1), http.MethodGet)
		return err == nil || (!testkit.IsLong && body != "")
	})
	s.must(t, "dev", "server", "start", "1", "--name", s.name)
}

func (s *shop) testDestroy(t *testing.T) {
	keys := s.fileOfNode("edge/keys.json")
	if _, err := os.Stat(keys); err != nil {
		t.Fatal(err)
	}

	s.must(t, "delete", "route", "shop")
	testkit.Eventually(t, "the edge has ended, and its keys are deleted", func() bool {
		_, err := os.Stat(keys)
		return os.IsNotExist(err) && len(s.findEdges(t, "w1")) == 0
	})
}

// fileOfNode returns the path of a file in the data directory of w1.
func (s *shop) fileOfNode(name string) string { return filepath.Join(s.disk("w1"), name) }

func (s *shop) findEdges(t *testing.T, node string) []int {
	return processes(t, "nodeagent edge ", "/"+s.name+"/"+node+"/edge")
}

// newTransport returns a transport that connects to a node, whatever the host of a request is.
func (s *shop) newTransport(node netip.Addr) *http.Transport {
	return &http.Transport{
		TLSClientConfig:   &tls.Config{RootCAs: s.roots},
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "tcp", netip.AddrPortFrom(node, 443).String())
		},
	}
}

// askShop sends a request and returns the body of the response. A POST request has a body, too.
func askShop(transport *http.Transport, method string) (string, error) {
	var order io.Reader
	if method == http.MethodPost {
		order = strings.NewReader(strings.Repeat("order ", 200))
	}

	req, err := http.NewRequest(method, "https://"+shopHost, order)
	if err != nil {
		return "", err
	}

	resp, err := (&http.Client{Transport: transport, Timeout: 30 * time.Second}).Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("status %s: %s", resp.Status, body)
	}

	return string(body), err
}

// startLoad sends 200 requests per second to the nodes, for at most ten minutes. Half of them are
// POST. A fifth opens a new connection, and the others reuse one with HTTP/1.1 or HTTP/2.
func (s *shop) startLoad(t *testing.T, nodes ...netip.Addr) *load {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	l := &load{stop: cancel, began: time.Now()}

	var transports []*http.Transport
	for i := range 5 * len(nodes) {
		transport := s.newTransport(nodes[i/5])
		transport.DisableKeepAlives = i%5 == 0
		transport.ForceAttemptHTTP2 = i%5 > 2
		t.Cleanup(transport.CloseIdleConnections)
		transports = append(transports, transport)
	}

	// Beside other tests, the rate drops when responses are slow. More and more TLS handshakes would
	// otherwise use up the CPU.
	open := make(chan struct{}, 10)
	if testkit.IsLong {
		open = make(chan struct{}, 500)
	}

	l.done.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			time.Sleep(time.Until(l.began.Add(time.Duration(n) * time.Second / 200)))
			method := []string{http.MethodGet, http.MethodPost}[n%2]
			i := n / 2 % len(transports)
			open <- struct{}{}
			l.done.Go(func() {
				defer func() { <-open }()
				start := time.Now()
				_, err := askShop(transports[i], method)
				l.record(start, method, fmt.Sprint("of client ", i), err)
			})
		}
	})
	l.waitForRequests(t, 50)

	return l
}

func (l *load) waitForRequests(t *testing.T, count int64) {
	count += l.sent.Load()
	testkit.Eventually(t, "more requests have ended", func() bool { return l.sent.Load() >= count })
}
