//go:build linux

package process

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
)

func TestMain(m *testing.M) {
	switch os.Args[0] {
	case "test-edge":
		if err := Main(os.Args[1]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	case "test-load":
		generateLoad(os.Args[1], os.Args[2])
	default:
		testkit.Isolate()
		testkit.Main(m)
	}
}

// node is a node with a real edge. The test plays the servers.
type node struct {
	*Manager
	t         testing.TB
	cfg       Config
	timeout   func() time.Duration
	stopAgent func()
	work      func(pod string)            // is called before each response
	paths     map[string]http.HandlerFunc // that the pod answers in another way
	route     *api.Route
	clients   []string     // access.from of the app
	chain     string       // that the servers return
	key       atomic.Value // that the servers return; "": they fail
}

func newNode(t testing.TB) *node {
	testkit.Require(t, testkit.Root)

	run, err := os.MkdirTemp("", "edge") //nolint:usetesting // t.TempDir is too long for sockets
	check(t, err)
	n := &node{
		t:       t,
		timeout: func() time.Duration { return testkit.Timeout },
		work:    func(string) {},
		route: &api.Route{
			Meta:      api.Meta{Namespace: "shop", Name: "web", UID: "r", Revision: 1},
			Effective: api.RouteSpec{Hosts: []string{"localhost"}, Service: "web", HTTP: api.HTTPAllow},
		},
	}
	n.cfg = Config{
		Node:     "w1",
		DataDir:  t.TempDir(),
		LogDir:   t.TempDir(),
		RunDir:   run,
		Command:  []string{"test-edge"},
		Settings: Settings{Cgroup: "/clusterd-" + filepath.Base(run), Memory: 1 << 30, IsOnLoopback: true},
		Log:      hclog.New(&hclog.LoggerOptions{Output: t.Output()}),
		Client: client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			key := n.key.Load().(string)
			if key == "" {
				w.WriteHeader(http.StatusForbidden)
			}

			_ = json.NewEncoder(w).Encode(api.KeyPair{Chain: n.chain, Key: key})
		})),
	}
	t.Cleanup(func() {
		n.stopAgent()
		check(t, Remove(n.cfg))

		dirs, _ := filepath.Glob("/sys/fs/cgroup/*" + n.cfg.Settings.Cgroup)
		for _, dir := range append(dirs, "/sys/fs/cgroup"+n.cfg.Settings.Cgroup, run) {
			testkit.EventuallyNoError(t, "no process uses "+dir, func() error { return os.RemoveAll(dir) })
		}
	})

	return n
}

const certifiedHost = "example.com"

// addCertificate lets the route serve certifiedHost with HTTPS.
func (n *node) addCertificate() {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(n.t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	check(n.t, err)

	template := &x509.Certificate{DNSNames: []string{certifiedHost}, NotAfter: time.Now().Add(time.Hour)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	check(n.t, err)

	n.route.Effective.Hosts = append(n.route.Effective.Hosts, certifiedHost)
	n.route.Status.Certificate = &api.Certificate{Fingerprint: "1"}
	n.chain = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}))
	n.key.Store(string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
}

// startAgent starts an agent whose service has one pod. With revision 0, no server answers, and the
// objects are those from disk.
func (n *node) startAgent(pod string, revision int64) {
	m := New(n.cfg)
	n.Manager = m
	m.group.timeout = n.timeout
	n.feed(pod, revision)
	ctx, cancel := context.WithCancel(n.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { _ = m.Run(ctx) })
	n.stopAgent = func() {
		cancel()
		wg.Wait()
	}
}

// feed gives the agent all objects, with a new pod that responds with its name.
func (n *node) feed(pod string, revision int64) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if handler := n.paths[r.URL.Path]; handler != nil {
			handler(w, r)
			return
		}

		_, _ = io.Copy(io.Discard, r.Body)
		n.work(pod)
		fmt.Fprint(w, pod)
	}))
	n.t.Cleanup(server.Close)
	meta := api.Meta{Namespace: "shop", Name: "web", Revision: revision}
	service := api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 80}}}.WithDefaults()
	address := api.Endpoint{
		Pod:   pod,
		UID:   pod,
		IP:    "127.0.0.1",
		Ports: map[string]int{"http": server.Listener.Addr().(*net.TCPAddr).Port},
	}
	slice := api.EndpointsSpec{
		Service:   "web",
		Target:    api.EndpointsTarget{App: "web", From: n.clients},
		Addresses: []api.Endpoint{address},
	}
	network := &api.Network{Effective: api.NetworkSpec{Edge: &api.Edge{HTTP3: new(true)}}}

	n.SetRoutes(mirror.Snapshot[*api.Route]{Objects: []*api.Route{n.route}, Revision: revision})
	n.SetNetwork(mirror.Snapshot[*api.Network]{Objects: []*api.Network{network}, Revision: revision})
	n.Reset([]*api.Service{{Meta: meta, Spec: service, Effective: service}},
		[]*api.Endpoints{{Meta: meta, Spec: slice}},
		revision)

	if revision > 0 {
		n.SetNodes([]*api.Node{{Meta: api.Meta{Name: "w1"}}})
	}
}

// waitForProblem waits until the route has the reason, and a message with the text.
func (n *node) waitForProblem(reason api.Reason, text string) {
	n.t.Helper()
	now, cancel := context.WithCancel(n.t.Context())
	cancel()
	testkit.Eventually(n.t, fmt.Sprintf("the route has the problem %q %q", reason, text), func() bool {
		p := n.WaitForRoute(now, "shop", "web", n.route.Meta.Revision)
		return p.Reason == reason && strings.Contains(p.Message, text)
	})
}

// waitForEdge returns the ID of the process that accepts connections, once that is not previous.
func (n *node) waitForEdge(previous int) (pid int) {
	n.t.Helper()
	testkit.Eventually(n.t, "a new edge runs", func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()

		if p := n.result.instance; p != nil {
			pid = p.PID
		}

		return pid != 0 && pid != previous
	})

	return pid
}

// wantFailure checks that the status of the node has a failure with the text, or none for "".
func (n *node) wantFailure(text string) {
	n.t.Helper()
	var s api.NodeStatus
	n.FillStatus(&s)

	if !strings.Contains(s.EdgeFailure, text) || (text == "" && s.EdgeFailure != "") {
		n.t.Errorf("got the failure %q, want %q", s.EdgeFailure, text)
	}
}

// readMetric returns the value of a gauge or counter, or -1 if it is missing.
func (n *node) readMetric(name string) float64 {
	families, err := n.Gather()
	check(n.t, err)

	for _, f := range families {
		if f.GetName() == name {
			return f.Metric[0].GetGauge().GetValue() + f.Metric[0].GetCounter().GetValue()
		}
	}

	return -1
}

// post sends a request on a new connection, and returns the body of the response, or the error.
func post() string { return postBody("order") }

func postBody(text string) string {
	c := http.Client{Timeout: testkit.Timeout, Transport: &http.Transport{DisableKeepAlives: true}}

	resp, err := c.Post("http://localhost/", "text/plain", strings.NewReader(text))
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)

	return string(body)
}

func wantAnswer(t *testing.T, pod string) {
	t.Helper()

	if got := post(); got != pod {
		t.Errorf("got %q, want an answer of pod %s", got, pod)
	}
}

func check(t testing.TB, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

func readFile(path string) string {
	b, _ := os.ReadFile(path)
	return string(b)
}
