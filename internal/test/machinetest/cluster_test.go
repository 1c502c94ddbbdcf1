package machinetest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// cluster is a local cluster that is controlled by the command line.
type cluster struct {
	name string
	root string // directory of the repository
	bin  string // directory of the programs
	env  []string
}

// startCluster starts a cluster with three nodes, and removes it at the end of the test.
func startCluster(t *testing.T, name string) *cluster {
	t.Helper()
	return startClusterWith(t, name, 3, 1)
}

func startClusterWith(t *testing.T, name string, nodes, servers int, flags ...string) *cluster {
	t.Helper()

	const bin = "../../../bin"
	for _, need := range []string{
		"clusterd", "nodeagent", "clusterd-shim", "clusterd-init", "terraform-provider-clusterd",
	} {
		if _, err := os.Stat(filepath.Join(bin, need)); err != nil {
			t.Skipf("needs %s in %s: run make build", need, bin)
		}
	}

	return startClusterFrom(t, bin, name, nodes, servers, flags...)
}

// startClusterFrom is upWith with the programs in a directory.
func startClusterFrom(t *testing.T, bin, name string, nodes, servers int, flags ...string) *cluster {
	t.Helper()

	if os.Geteuid() != 0 {
		t.Skip("needs root: containers and network namespaces")
	}

	root, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}

	if bin, err = filepath.Abs(bin); err != nil {
		t.Fatal(err)
	}

	c := &cluster{name: name, root: root, bin: bin}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("status at the end:\n%s", c.try("dev", "status", "--name", name))
		}

		c.must(t, "dev", "down", "--name", name)
	})
	c.must(t, append(
		[]string{"dev", "up", "--name", name, "--nodes", fmt.Sprint(nodes), "--servers", fmt.Sprint(servers)}, flags...,
	)...)
	c.readEnv(t)

	return c
}

// readEnv reads the addresses of the cluster and the admin token.
func (c *cluster) readEnv(t testing.TB) {
	t.Helper()

	c.env = nil
	for line := range strings.Lines(c.must(t, "dev", "env", "--name", c.name)) {
		if kv, ok := strings.CutPrefix(strings.TrimSpace(line), "export "); ok {
			c.env = append(c.env, strings.ReplaceAll(kv, `"`, ""))
		}
	}

	for i, kv := range c.env { // values may be quoted for a shell
		c.env[i] = strings.ReplaceAll(kv, "'", "")
	}
}

// clientEnv returns the environment variables for clients of the cluster.
func (c *cluster) clientEnv() map[string]string {
	env := map[string]string{}
	for _, kv := range c.env {
		k, v, _ := strings.Cut(kv, "=")
		env[k] = v
	}

	return env
}

func (c *cluster) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(c.bin, "clusterd"), args...)
	cmd.Env = append(os.Environ(), c.env...)

	return cmd
}

func (c *cluster) try(args ...string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()

	out, err := c.command(ctx, args...).CombinedOutput()
	if err != nil {
		return fmt.Sprintf("%s\n%v", out, err)
	}

	return string(out)
}

// must runs clusterd and returns its output. It fails the test if the command fails.
func (c *cluster) must(t testing.TB, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	var stdout, stderr bytes.Buffer

	cmd := c.command(ctx, args...)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		t.Fatalf("clusterd %s: %v\n%s%s", strings.Join(args, " "), err, &stdout, &stderr)
	}

	return stdout.String()
}

// get lists the objects of a kind with the CLI.
func get[O api.Any](t testing.TB, c *cluster, k *api.Kind[O], args ...string) []O {
	t.Helper()

	var list api.List[O]
	out := c.must(t, append([]string{"get", k.Plural, "-o", "json"}, args...)...)
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		t.Fatalf("get %s: %v\n%s", k.Plural, err, out)
	}

	return list.Items
}

// pods returns the running pods of an app.
func (c *cluster) pods(t testing.TB, app string) []*api.Pod {
	t.Helper()

	return slices.DeleteFunc(get(t, c, api.Pods), func(p *api.Pod) bool {
		return p.Spec.App != app || p.Status.Phase.HasEnded()
	})
}

func (c *cluster) nodes(t testing.TB) []*api.Node { return get(t, c, api.Nodes) }

// nodeNumber returns the number of a node, which `clusterd dev` commands expect.
func nodeNumber(node string) string { return regexp.MustCompile(`\d+$`).FindString(node) }

// eventually polls until ok returns true, and returns how long that took.
func eventually(t testing.TB, within time.Duration, what string, ok func() bool) time.Duration {
	t.Helper()

	start := time.Now()
	for !ok() {
		if time.Since(start) > within {
			t.Fatalf("timeout after %s: %s", within, what)
		}

		time.Sleep(100 * time.Millisecond)
	}

	return time.Since(start)
}

// module is a Terraform working directory.
type module struct {
	c   *cluster
	dir string
}

// terraform creates and initializes a module.
func (c *cluster) terraform(t *testing.T, hcl string) *module {
	t.Helper()
	m := &module{c, t.TempDir()}
	m.write(t, hcl)
	m.must(t, "init", "-input=false", "-no-color")

	return m
}

const header = `terraform {
  required_providers {
    clusterd = { source = "clusterd/clusterd" }
  }
}
provider "clusterd" {}
`

func (m *module) write(t testing.TB, hcl string) {
	t.Helper()

	if err := os.WriteFile(filepath.Join(m.dir, "main.tf"), []byte(header+hcl), 0o600); err != nil {
		t.Fatal(err)
	}
}

// run runs terraform and returns its output and exit code.
func (m *module) run(t testing.TB, args ...string) (string, int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "terraform", args...)
	cmd.Dir = m.dir
	// Terraform generates keys for each start of a provider, five times per plan, which
	// takes half of the time of a run. The demo runs without this variable.
	cmd.Env = append(append(os.Environ(), m.c.env...), "TF_DISABLE_PLUGIN_TLS=1")
	out, err := cmd.CombinedOutput()
	if err != nil && cmd.ProcessState == nil {
		t.Fatalf("terraform %s: %v", strings.Join(args, " "), err)
	}

	return string(out), cmd.ProcessState.ExitCode()
}

func (m *module) must(t testing.TB, args ...string) string {
	t.Helper()

	out, code := m.run(t, args...)
	if code != 0 {
		t.Fatalf("terraform %s: exit code %d\n%s", strings.Join(args, " "), code, out)
	}

	return out
}

func (m *module) apply(t testing.TB) string {
	t.Helper()
	return m.must(t, "apply", "-auto-approve", "-input=false", "-no-color")
}

// mustBeEmpty requires an empty plan.
func (m *module) mustBeEmpty(t testing.TB) {
	t.Helper()

	if out, code := m.run(t, "plan", "-detailed-exitcode", "-input=false", "-no-color"); code != 0 {
		t.Errorf("plan is not empty (exit code %d):\n%s", code, out)
	}
}

// planChanges requires a plan with one update in place, and returns the changed lines.
func (m *module) planChanges(t testing.TB) []string {
	t.Helper()

	out, code := m.run(t, "plan", "-detailed-exitcode", "-input=false", "-no-color")
	if code != 2 || !strings.Contains(out, "0 to add, 1 to change, 0 to destroy") {
		t.Fatalf("the plan is not one update in place (exit code %d):\n%s", code, out)
	}

	var lines []string
	for line := range strings.Lines(out) {
		l := strings.TrimSpace(line)
		if strings.HasPrefix(l, "~ ") && !strings.HasPrefix(l, "~ resource") && l != "~ update in-place" ||
			strings.HasPrefix(l, "+ ") || strings.HasPrefix(l, "- ") {
			lines = append(lines, l)
		}
	}

	return lines
}

// load sends requests to URLs, each on a new connection like an external client.
type load struct {
	began        time.Time
	sent, failed atomic.Int64
	mu           sync.Mutex
	errs         []failure
	slowest      time.Duration
	stop         context.CancelFunc
	done         sync.WaitGroup
}

type failure struct {
	at     time.Time
	method string
	url    string
	err    string
}

// startLoad sends about 100 requests per second, for at most five minutes.
func startLoad(urls ...string) *load { return startLoadOf(4, urls...) }

// startLoadOf starts this many clients. Each sends 25 requests per second, one after
// another.
func startLoadOf(strangers int, urls ...string) *load {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	l := &load{stop: cancel, began: time.Now()}
	client := &http.Client{Timeout: 3 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	for i := range strangers {
		l.done.Go(func() {
			tick := time.NewTicker(40 * time.Millisecond)
			defer tick.Stop()

			for n := i; ctx.Err() == nil; n++ {
				l.request(client, urls[n%len(urls)])

				select {
				case <-ctx.Done():
				case <-tick.C:
				}
			}
		})
	}

	return l
}

func (l *load) request(client *http.Client, url string) {
	start := time.Now()

	resp, err := client.Get(url)
	if err == nil {
		resp.Body.Close()

		if resp.StatusCode != http.StatusOK {
			err = fmt.Errorf("status %s", resp.Status)
		}
	}

	l.record(start, http.MethodGet, url, err)
}

// record counts a request that has ended.
func (l *load) record(start time.Time, method, url string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sent.Add(1)

	l.slowest = max(l.slowest, time.Since(start))
	if err != nil {
		l.failed.Add(1)
		l.errs = append(l.errs, failure{start, method, url, err.Error()})
	}
}

// finish stops the load, and returns the failed requests.
func (l *load) finish() []failure {
	l.stop()
	l.done.Wait()

	return l.errs
}

func (l *load) mustBeClean(t testing.TB, during string) {
	t.Helper()
	errs := l.finish()
	took := time.Since(l.began).Seconds()
	t.Logf("%s: %d requests in %.0f s (%.0f/s), %d failed, the slowest took %s",
		during, l.sent.Load(), took, float64(l.sent.Load())/took, l.failed.Load(), l.slowest.Round(time.Millisecond))

	if len(errs) > 0 {
		t.Errorf("%s: %d of %d requests failed, the first ones:", during, len(errs), l.sent.Load())

		for _, e := range errs[:min(len(errs), 10)] {
			t.Logf("after %s: %s %s: %s", e.at.Sub(l.began).Round(time.Millisecond), e.method, e.url, e.err)
		}
	}
}

// fetch returns a page, using a new connection.
func fetch(t testing.TB, url string) string {
	t.Helper()

	resp, err := (&http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}).Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	var b bytes.Buffer
	if _, err := b.ReadFrom(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("GET %s: %s, %v", url, resp.Status, err)
	}

	return b.String()
}
