//go:build linux

package machinetest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// webPort is the node port of the service of formatWebApp.
const webPort = 30080

// formatWebApp returns the app that most tests use. more contains additional attributes.
func formatWebApp(image string, replicas int, more string) string {
	return fmt.Sprintf(`
resource "clusterd_app" "web" {
  name     = "web"
  image    = %q
  replicas = %d
  cpu      = "50m"
  memory   = "48Mi"
  ports    = { http = 80 }
  health   = { http = "/", interval = "500ms", timeout = "10s" }
  update   = { healthy_for = "1s" }
  %s
}

resource "clusterd_service" "web" {
  name  = "web"
  app   = clusterd_app.web.name
  ports = { http = { port = 80, node_port = %d } }
}
`, image, replicas, more, webPort)
}

// TestMachine tests all steps in the life of a workload in one cluster. Later steps depend
// on earlier ones, which keeps the suite fast.
func TestMachine(t *testing.T) {
	t.Parallel()

	c := startCluster(t, "machine")
	c.loadImages(t, "nginx-1.0", "nginx-2.0")

	m := c.terraform(t, formatWebApp("nginx:1.0", 3, ""))

	step := func(name string, f func(t *testing.T)) {
		if !t.Failed() {
			t.Run(name, f)
		}
	}

	step("apply", func(t *testing.T) { testApply(t, c, m) })
	step("rolling update", func(t *testing.T) { testRollingUpdate(t, c, m) })
	step("failed update", func(t *testing.T) { testFailedUpdate(t, c, m) })
	step("failed create", func(t *testing.T) { testFailedCreate(t, c) })
	step("process killed", func(t *testing.T) { testProcessKilled(t, c) })
	step("keys", func(t *testing.T) { testKeys(t, c) })
	step("agent killed", func(t *testing.T) { testAgentKilled(t, c) })
	step("server killed", func(t *testing.T) { testServerKilled(t, c) })
	step("sidecar", func(t *testing.T) { testSidecar(t, c) })
	step("pod network cut", func(t *testing.T) { testPodNetworkCut(t, c) })
	step("unauthenticated", func(t *testing.T) { testUnauthenticated(t, c) })
	step("node shuts down", func(t *testing.T) { testNodeShutdown(t, c) })
	step("node dies", func(t *testing.T) { testNodeFailure(t, c) })
	step("destroy", func(t *testing.T) {
		m.must(t, "destroy", "-auto-approve", "-no-color")

		if left := c.pods(t, "web"); len(left) > 0 {
			t.Errorf("%d pods remain after destroy", len(left))
		}
	})
}

func testApply(t *testing.T, c *cluster, m *module) {
	m.apply(t)
	m.mustBeEmpty(t)

	pods := c.pods(t, "web")
	on := map[string]bool{}
	for _, p := range pods {
		on[p.Spec.Node] = true
		if !p.Status.Ready || p.Status.Phase != api.PhaseRunning {
			t.Errorf("pod %s is %s, ready %v; want running and ready", p.Meta.Name, p.Status.Phase, p.Status.Ready)
		}
	}

	if len(pods) != 3 || len(on) != 3 {
		t.Errorf("%d pods on %d nodes, want 3 on 3", len(pods), len(on))
	}

	for _, url := range c.nodeURLs(t, webPort) {
		waitForPages(t, url, 3)
	}
}

func testRollingUpdate(t *testing.T, c *cluster, m *module) {
	for _, change := range []struct{ hcl, line string }{
		{formatWebApp("nginx:1.0", 4, ""), "~ replicas"},
		{formatWebApp("nginx:2.0", 4, ""), "~ image"},
		{formatWebApp("nginx:2.0", 4, `env = { GREETING = "hello" }`), "+ env"},
		{formatWebApp("nginx:2.0", 3, `env = { GREETING = "hello" }`), "~ replicas"},
	} {
		m.write(t, change.hcl)

		lines := m.planChanges(t)
		if len(lines) == 0 || !strings.HasPrefix(lines[0], change.line) {
			t.Errorf("the plan has the changes %q, want only %q", lines, change.line)
		}

		l := startLoad(c.nodeURLs(t, webPort)...)
		m.apply(t)
		time.Sleep(time.Second) // time for requests on old connections
		l.mustBeClean(t, change.line)
		m.mustBeEmpty(t)
	}

	if page := fetch(t, c.nodeURLs(t, webPort)[0]); !strings.Contains(page, "2.0") {
		t.Errorf("the page is not from nginx:2.0:\n%s", page)
	}
}

// greeting is the env that the app web has after testRollingUpdate.
const greeting = `env = { GREETING = "hello" }`

func testFailedUpdate(t *testing.T, c *cluster, m *module) {
	good := formatWebApp("nginx:2.0", 3, greeting)
	for name, bad := range map[string]struct {
		hcl  string
		want []string
	}{
		"exits": {
			formatWebApp("nginx:2.0", 3, greeting+"\n  command = [\"bash\", \"-c\", \"echo boom on purpose; exit 7\"]"),
			[]string{"exit", "7", "boom on purpose"},
		},
		"no such image": {formatWebApp("nginx:nope", 3, greeting), []string{"nginx:nope"}},
		"no such program": {
			formatWebApp("nginx:2.0", 3, greeting+"\n  command = [\"/nonexistent\"]"),
			[]string{"/nonexistent"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			m.write(t, bad.hcl)
			before := m.planChanges(t)
			l := startLoad(c.nodeURLs(t, webPort)...)
			start := time.Now()
			out, code := m.run(t, "apply", "-auto-approve", "-input=false", "-no-color")
			took := time.Since(start)
			l.mustBeClean(t, name)

			checkDuration(t, "apply failed", took, 40*time.Second)

			if code == 0 {
				t.Errorf("apply succeeded, want an error:\n%s", out)
			}

			onANode := slices.ContainsFunc(c.nodes(t), func(n *api.Node) bool {
				return strings.Contains(out, n.Meta.Name)
			})
			for _, want := range append(bad.want, "web-", "rolled back") {
				if !strings.Contains(out, want) || !onANode {
					t.Errorf("the error does not contain %q or the node:\n%s", want, out)
				}
			}

			described := c.must(t, "describe", "app", "web")
			for _, want := range bad.want {
				if !strings.Contains(described, want) {
					t.Errorf("describe does not contain %q:\n%s", want, described)
				}
			}

			if after := m.planChanges(t); !slices.Equal(after, before) {
				t.Errorf("the next plan has the changes %q, want the same as before: %q", after, before)
			}

			m.write(t, good)
			m.apply(t)
			m.mustBeEmpty(t)
		})
	}
}

func testFailedCreate(t *testing.T, c *cluster) {
	m := c.terraform(t, `
resource "clusterd_app" "broken" {
  name    = "broken"
  image   = "nginx:1.0"
  command = ["bash", "-c", "echo cannot go on; exit 3"]
  memory  = "32Mi"
  `+neverHealthy+`
}
`)
	out, code := m.run(t, "apply", "-auto-approve", "-input=false", "-no-color")
	if code == 0 || !strings.Contains(out, "cannot go on") {
		t.Fatalf("apply returned %d, want an error with the log of the pod:\n%s", code, out)
	}

	c.waitForOutput(t, "cannot go on", "logs", "app/broken") // the container may just have been restarted

	out, code = m.run(t, "plan", "-detailed-exitcode", "-no-color")
	if code != 2 || !strings.Contains(out, "must be replaced") {
		t.Errorf("the next plan (exit code %d) does not replace the app:\n%s", code, out)
	}

	m.must(t, "destroy", "-auto-approve", "-no-color")
}

func testProcessKilled(t *testing.T, c *cluster) {
	p := c.pods(t, "web")[0]
	main := p.Status.Containers[api.MainContainer]
	if err := syscall.Kill(main.PID, syscall.SIGKILL); err != nil {
		t.Fatalf("kill %d: %v", main.PID, err)
	}

	testkit.Eventually(t, "the container is restarted and ready", func() bool {
		pods := c.pods(t, "web")

		i := slices.IndexFunc(pods, func(q *api.Pod) bool { return q.Meta.UID == p.Meta.UID })
		if i < 0 {
			return false
		}

		now := pods[i]
		again := now.Status.Containers[api.MainContainer]

		return now.Status.Ready && again.Restarts > main.Restarts && again.PID != main.PID && again.Last != nil &&
			again.Last.Code == 137
	})
}

// signal sends a signal to a process.
func signal(t testing.TB, pid int, signal syscall.Signal) {
	t.Helper()

	if err := syscall.Kill(pid, signal); err != nil {
		t.Fatalf("send %s to process %d: %v", signal, pid, err)
	}
}

// endProcesses sends a signal to the processes that still run, and waits until all their threads have ended. Until
// then `clusterd dev` starts no successor, although a process may have lost its command line already.
func endProcesses(t testing.TB, signal syscall.Signal, pids ...int) {
	t.Helper()

	var ending []*detached.Process

	for _, pid := range pids {
		process, err := detached.Open(pid)
		if errors.Is(err, detached.ErrExited) {
			continue // it may exit because of another one
		}

		if err != nil {
			t.Fatal(err)
		}

		t.Cleanup(process.Release)
		process.Signal(signal)
		ending = append(ending, process)
	}

	for _, process := range ending {
		testkit.Eventually(t, fmt.Sprintf("process %d has exited", process.PID), process.HasExited)
	}
}

// pids returns the process ID of the main container and its restarts for each ready pod.
func (c *cluster) pids(t testing.TB, app string) map[string][2]int {
	out := map[string][2]int{}
	for _, p := range c.pods(t, app) {
		m := p.Status.Containers[api.MainContainer]
		out[p.Meta.Name] = [2]int{m.PID, m.Restarts}
	}

	return out
}

// processes returns the processes whose command line contains all words.
func processes(t testing.TB, words ...string) (pids []int) {
	t.Helper()

	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, d := range dirs {
		b, err := os.ReadFile(d + "/cmdline")
		line := strings.ReplaceAll(string(b), "\x00", " ")
		if err != nil || slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(line, w) }) {
			continue
		}

		if pid, err := strconv.Atoi(filepath.Base(d)); err == nil {
			pids = append(pids, pid)
		}
	}

	return pids
}

func testAgentKilled(t *testing.T, c *cluster) {
	before := c.pids(t, "web")
	l := startLoad(c.nodeURLs(t, webPort)...)
	killed := processes(t, "nodeagent run ", "/"+c.name+"/")
	if len(killed) != 3 {
		t.Fatalf("found %d nodeagents, want 3", len(killed))
	}

	for i, pid := range killed {
		endProcesses(t, syscall.SIGKILL, pid)

		if i > 0 {
			continue
		}

		testkit.Eventually(t, "a node without nodeagent is agent_down", func() bool {
			for _, n := range c.nodes(t) {
				if h := n.Status.Health; h.Verdict == api.VerdictDead {
					t.Fatalf("%s is dead, but its machine responds", n.Meta.Name)
				} else if h.Reason == api.ReasonNodeagentStopped {
					return true
				}
			}

			return false
		})
	}

	time.Sleep(2 * time.Second) // time for requests without agents

	c.must(t, "dev", "up", "--name", c.name, "--nodes", "3")
	c.waitForReadyNodes(t)
	l.mustBeClean(t, "agents killed")
	time.Sleep(2 * time.Second) // time for unwanted restarts

	if after := c.pids(t, "web"); fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("processes and restarts are %v, were %v", after, before)
	}
}

func testServerKilled(t *testing.T, c *cluster) {
	// A client inside the cluster sends requests by name, using DNS and the virtual IP.
	m := c.terraform(t, `
resource "clusterd_app" "prober" {
  name    = "prober"
  image   = "nginx:1.0"
  memory  = "32Mi"
  stop    = { grace_period = "1s" }
  command = ["bash", "-c", <<-EOT
    while :; do
      line=none
      if exec 3<>/dev/tcp/web.default.svc.cluster.local/80; then
        printf 'GET / HTTP/1.0\r\nHost: web\r\n\r\n' >&3
        read -r -t 30 line <&3
        exec 3>&-
      fi
      echo "asked $line"
      sleep 0.2
    done
  EOT
  ]
}
`)
	m.apply(t)

	urls := c.nodeURLs(t, webPort)
	var acked atomic.Int64
	ended := make(chan struct{})
	go func() { // write until the server is killed
		defer close(ended)

		for {
			n := acked.Load()
			body := fmt.Sprintf(`{"kind":"Namespace","meta":{"name":"burst-%d"},"spec":{}}`, n)
			if c.put(fmt.Sprintf("/v1/namespaces/burst-%d", n), body) != nil {
				return
			}

			acked.Add(1)
		}
	}()
	testkit.Eventually(t, "the client is writing", func() bool { return acked.Load() > 50 })

	killed := time.Now()
	c.must(t, "dev", "server", "stop", "1", "--name", c.name)
	testkit.Receive(t, "the client stops writing", ended)

	n := acked.Load()
	l := startLoad(urls...)
	time.Sleep(6 * time.Second)
	l.mustBeClean(t, "no control plane")

	c.must(t, "dev", "server", "start", "1", "--name", c.name)
	testkit.Eventually(t, "the API responds", func() bool {
		return !strings.Contains(c.try("get", "namespaces"), "exit status")
	})

	have := map[string]bool{}
	for _, ns := range get(t, c, api.Namespaces) {
		have[ns.Meta.Name] = true
	}

	for i := range n {
		if !have[fmt.Sprintf("burst-%d", i)] {
			t.Errorf("acknowledged write %d of %d is lost", i, n)
		}
	}

	t.Logf("%d acknowledged writes survived kill -9", n)

	var logs string
	testkit.Eventually(t, "the logs of the prober are available", func() bool {
		logs = c.try("logs", "app/prober", "--since", time.Since(killed).Round(time.Second).String())
		return strings.Count(logs, "200 OK") > 30
	})

	for line := range strings.Lines(logs) {
		if strings.Contains(line, "asked") && !strings.Contains(line, "200 OK") {
			t.Errorf("the prober reported: %s", line)
		}
	}

	m.must(t, "destroy", "-auto-approve", "-no-color")
}

func (c *cluster) put(path, body string) error {
	env := c.clientEnv()
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
	defer cancel()

	out, err := exec.CommandContext(ctx, "curl", "-sS", "--fail", "--cacert", env["CLUSTERD_CACERT"], "-X", "PUT",
		"-H", "Authorization: Bearer "+env["CLUSTERD_TOKEN"], "-H", "Content-Type: application/json", "-d", body,
		env["CLUSTERD_ADDR"]+path).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}

	return nil
}

func testSidecar(t *testing.T, c *cluster) {
	ask := func(port int, name string) string {
		return fmt.Sprintf(
			`["bash", "-c", "while :; do if exec 3<>/dev/tcp/127.0.0.1/%d; then echo %s reached the other; exec 3>&-; fi; sleep 0.5; done & nginx -g 'daemon off;' -c /etc/nginx/nginx.conf"]`,
			port,
			name,
		)
	}

	m := c.terraform(t, `
resource "clusterd_app" "pair" {
  name    = "pair"
  image   = "nginx:1.0"
  memory  = "32Mi"
  ports   = { http = 80 }
  update  = { healthy_for = "1s" }
  stop    = { grace_period = "1s" }
  command = `+ask(8081, "main")+`
  sidecars = {
    beside = {
      image   = "nginx:1.0"
      memory  = "32Mi"
      ports   = { side = 8081 }
      command = ["bash", "-c", "sed 's/listen[^;]*80[^;]*;/listen 8081;/' /etc/nginx/nginx.conf > /tmp/side.conf; while :; do if exec 3<>/dev/tcp/127.0.0.1/80; then echo side reached the other; exec 3>&-; fi; sleep 0.5; done & nginx -g 'daemon off;' -c /tmp/side.conf"]
    }
  }
}
`)
	m.apply(t)
	pod := "pod/" + c.pods(t, "pair")[0].Meta.Name
	testkit.Eventually(t, "both containers reach each other on localhost", func() bool {
		return strings.Contains(c.try("logs", pod), "main reached the other") &&
			strings.Contains(c.try("logs", pod, "-c", "beside"), "side reached the other")
	})
	m.must(t, "destroy", "-auto-approve", "-no-color")
}

func testUnauthenticated(t *testing.T, c *cluster) {
	env := c.clientEnv()

	status := func(args ...string) string {
		options := []string{
			"-s", "-o", "/dev/null", "-w", "%{http_code}", "--max-time", "60", "--cacert", env["CLUSTERD_CACERT"],
		}
		out, _ := exec.Command("curl", append(options, args...)...).Output()

		return string(out)
	}
	url := env["CLUSTERD_ADDR"] + "/v1/pods"
	for name, args := range map[string][]string{
		"no token":    {url},
		"wrong token": {"-H", "Authorization: Bearer ct_admin_aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", url},
	} {
		if got := status(args...); got != "401" {
			t.Errorf("%s: status %s, want 401", name, got)
		}
	}

	if got := status(strings.Replace(url, "https://", "http://", 1)); got == "200" {
		t.Errorf("without TLS: got status %s, want an error", got)
	}

	server := strings.TrimPrefix(env["CLUSTERD_ADDR"], "https://")

	good := lastWord(c.must(t, "token", "create", "--role", "node", "--ttl", "1h"))
	short := lastWord(c.must(t, "token", "create", "--role", "node", "--ttl", "1s"))
	parts := strings.Split(good, ".")
	if len(parts) != 4 {
		t.Fatalf("join token %q has %d parts, want 4", good, len(parts))
	}

	time.Sleep(1500 * time.Millisecond) // until the short token has expired

	for name, j := range map[string]struct{ token, want string }{
		"wrong CA pin": {
			strings.Join([]string{parts[0], strings.Repeat("0", len(parts[1])), parts[2], parts[3]}, "."),
			"pin",
		},
		"bad secret": {
			strings.Join([]string{parts[0], parts[1], parts[2], strings.Repeat("a", len(parts[3]))}, "."),
			"token",
		},
		"expired":     {short, "expired"},
		"not a token": {"hello", "token"},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
		dir := t.TempDir()
		cmd := exec.CommandContext(ctx, filepath.Join(c.bin, "nodeagent"), "run",
			"--server", server, "--token", j.token, "--name", "stranger", "--address", "127.0.0.1",
			"--data-dir", dir+"/data", "--run-dir", dir+"/run")
		out, err := cmd.CombinedOutput()
		cancel()

		if err == nil || !strings.Contains(string(out), j.want) {
			t.Errorf("%s: nodeagent returned %v, want an error with %q:\n%s", name, err, j.want, out)
		}
	}

	if slices.ContainsFunc(c.nodes(t), func(n *api.Node) bool { return n.Meta.Name == "stranger" }) {
		t.Error("an unauthorized node joined")
	}
}

func lastWord(s string) string {
	f := strings.Fields(s)
	if len(f) == 0 {
		return ""
	}

	return f[len(f)-1]
}

func testNodeFailure(t *testing.T, c *cluster) {
	victim := c.pods(t, "web")[0].Spec.Node
	urls := c.nodeURLsWithout(t, webPort, victim)

	duringFailure := startLoad(urls...)
	stopped := time.Now()
	c.must(t, "dev", "node", "stop", nodeNumber(victim), "--name", c.name)
	c.waitForVerdict(t, victim, api.VerdictDead)
	t.Logf("reported as dead after %s", time.Since(stopped))

	// No request may fail once the other nodes know of the failure. make soak gives them a second.
	if testkit.IsLong {
		time.Sleep(time.Second)
	} else {
		c.waitForReplacements(t, "web", 3, victim)
		waitForRecovery(t, urls, 3)
	}

	duringFailure.abort()
	t.Logf("%d of %d requests failed until then", duringFailure.failed.Load(), duringFailure.sent.Load())

	l := startLoad(urls...)
	c.waitForReplacements(t, "web", 3, victim)
	checkDuration(t, "pods replaced after the power failure", time.Since(stopped), 10*time.Second)
	l.waitForRequests(t, 300)
	l.mustBeClean(t, "after the node was reported as dead")

	c.must(t, "dev", "node", "start", nodeNumber(victim), "--name", c.name)
	c.waitForVerdict(t, victim, api.VerdictReady)

	testkit.Eventually(t, "no stale pod runs on it", func() bool {
		for _, pid := range processes(t, "nginx: master") {
			b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
			isOnVictim := strings.Contains(string(b), "/"+c.name+"/"+victim+"/")
			ownsProcess := func(p *api.Pod) bool { return strings.Contains(string(b), p.Meta.UID) }

			if isOnVictim && !slices.ContainsFunc(get(t, c, api.Pods), ownsProcess) {
				return false
			}
		}

		return true
	})
}
