//go:build linux

package machinetest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testbuild"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// cluster is a local cluster that is controlled by the command line.
type cluster struct {
	name string
	bin  string // directory of the programs
	env  []string
}

// buildPrograms builds the programs from the current source, once, and returns their directory.
var buildPrograms = sync.OnceValues(func() (string, error) {
	dir := testkit.Path(".cache/test-bin")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}

	return dir, testbuild.Programs(dir,
		"clusterd", "nodeagent", "nodeagent/clusterd-shim", "provider/terraform-provider-clusterd")
})

// requirePrograms returns the directory of the programs, if this machine can run clusters.
func requirePrograms(t testing.TB) string {
	t.Helper()

	testkit.Require(t,
		testkit.Root,
		testkit.Program("nft", "curl", "terraform"),
		testkit.Image("nginx-1.0", "nginx-2.0"))

	dir, err := buildPrograms()
	if err != nil {
		t.Fatal(err)
	}

	return dir
}

// startCluster starts a cluster with three nodes, and removes it at the end of the test.
func startCluster(t *testing.T, name string) *cluster {
	t.Helper()
	return startClusterWith(t, name, 3, 1)
}

// startClusterWith is startCluster with other numbers of members, and more flags for `clusterd dev up`.
func startClusterWith(t testing.TB, name string, nodes, servers int, flags ...string) *cluster {
	t.Helper()
	return startClusterFrom(t, requirePrograms(t), name, nodes, servers, flags...)
}

// startClusterFrom is startClusterWith for the programs in a directory.
func startClusterFrom(t testing.TB, bin, name string, nodes, servers int, flags ...string) *cluster {
	t.Helper()

	c := &cluster{name: name, bin: bin}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("status at the end:\n%s", c.try("dev", "status", "--name", name))
			c.keepLogs(t)
		}

		c.must(t, "dev", "down", "--name", name)
	})

	up := []string{"dev", "up", "--name", name, "--nodes", fmt.Sprint(nodes), "--servers", fmt.Sprint(servers)}
	c.must(t, append(up, flags...)...)
	c.readEnv(t)

	return c
}

// keepLogs saves the logs of all servers and nodes, and the state of the cluster, beside the results of the tests.
func (c *cluster) keepLogs(t testing.TB) {
	dir := testkit.Path(".cache/test-results/logs/" + c.name)
	if err := os.RemoveAll(dir); err != nil {
		t.Error(err)
	}

	if err := os.CopyFS(dir, os.DirFS(filepath.Join("/var/lib/clusterd/dev", c.name, "logs"))); err != nil {
		t.Logf("the logs of the cluster are incomplete: %v", err)
	}

	state := c.try("get", "nodes") + c.try("get", "pods", "-A", "-o", "wide") + c.try("events", "-A")
	if err := os.WriteFile(filepath.Join(dir, "state.txt"), []byte(state), 0o644); err != nil {
		t.Error(err)
	}

	t.Logf("the logs of the cluster are in %s", dir)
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

// try runs clusterd and returns its output, followed by the error if it fails.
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

// waitForOutput repeats a command of clusterd until its output contains a text.
func (c *cluster) waitForOutput(t testing.TB, want string, args ...string) {
	t.Helper()

	testkit.EventuallyNoError(t, fmt.Sprintf("clusterd %s prints %q", strings.Join(args, " "), want), func() error {
		if out := c.must(t, args...); !strings.Contains(out, want) {
			return fmt.Errorf("got\n%s", out)
		}

		return nil
	})
}

// newClient returns a client that tries the server with this index first. The caller must close it.
func (c *cluster) newClient(t testing.TB, server int) *client.Client {
	t.Helper()
	env := c.clientEnv()

	roots, err := pki.LoadRoots(env["CLUSTERD_CACERT"])
	if err != nil {
		t.Fatal(err)
	}

	urls := strings.Split(env["CLUSTERD_ADDR"], ",")
	server %= len(urls)

	cl, err := client.New(client.Config{
		Addresses: slices.Concat(urls[server:], urls[:server]),
		Token:     env["CLUSTERD_TOKEN"],
		TLS:       roots,
	})
	if err != nil {
		t.Fatal(err)
	}

	return cl
}

// putSecret creates or replaces a secret in the default namespace.
func (c *cluster) putSecret(t testing.TB, name string, data map[string]string) {
	t.Helper()

	secret := &api.Secret{Meta: api.Meta{Namespace: api.DefaultNamespace, Name: name}}
	secret.Spec.Data = data

	cl := c.newClient(t, 0)
	defer cl.Close()

	if _, err := client.Of(cl, api.Secrets).Put(t.Context(), secret); err != nil {
		t.Fatal(err)
	}
}

// get lists the objects of a kind, in the default namespace if they have one.
func get[O api.Any](t testing.TB, c *cluster, k *api.Kind[O]) []O {
	t.Helper()

	if k.Info().Scope != api.Namespaced {
		return getIn(t, c, k, "")
	}

	return getIn(t, c, k, api.DefaultNamespace)
}

// getIn lists the objects of a kind in a namespace. Tests poll with it, so it does not start the CLI.
// Each call has a new connection, because tests replace servers and certificates.
func getIn[O api.Any](t testing.TB, c *cluster, k *api.Kind[O], namespace string) []O {
	t.Helper()

	ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
	defer cancel()

	cl := c.newClient(t, 0)
	defer cl.Close()

	objects, _, err := client.Of(cl, k).List(ctx, namespace, nil)
	if err != nil {
		t.Fatalf("list %s: %v", k.Plural, err)
	}

	return objects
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

// getHealth returns the health of a node, or the zero value if there is no such node.
func (c *cluster) getHealth(t testing.TB, node string) api.NodeHealth {
	t.Helper()

	for _, n := range c.nodes(t) {
		if n.Meta.Name == node {
			return n.Status.Health
		}
	}

	return api.NodeHealth{}
}

// waitForVerdict waits until a node has a verdict.
func (c *cluster) waitForVerdict(t testing.TB, node string, want api.Verdict) {
	t.Helper()

	testkit.EventuallyNoError(t, fmt.Sprintf("node %s is %s", node, want), func() error {
		if health := c.getHealth(t, node); health.Verdict != want {
			return fmt.Errorf("its health is %+v", health)
		}

		return nil
	})
}

// waitForReadyNodes waits until all nodes are ready.
func (c *cluster) waitForReadyNodes(t testing.TB) {
	t.Helper()

	for _, n := range c.nodes(t) {
		c.waitForVerdict(t, n.Meta.Name, api.VerdictReady)
	}
}

// waitForReplacements waits until an app has this many ready pods on other nodes than one.
func (c *cluster) waitForReplacements(t testing.TB, app string, replicas int, node string) {
	t.Helper()

	what := fmt.Sprintf("%d pods of %s are ready on other nodes than %s", replicas, app, node)
	testkit.Eventually(t, what, func() bool {
		ready := slices.DeleteFunc(c.pods(t, app), func(p *api.Pod) bool {
			return !p.Status.Ready || p.Spec.Node == node
		})

		return len(ready) == replicas
	})
}

// measureWait is testkit.Eventually, and returns how long it waited.
func measureWait(t testing.TB, what string, isTrue func() bool) time.Duration {
	t.Helper()

	start := time.Now()
	testkit.Eventually(t, what, isTrue)

	return time.Since(start)
}

// checkDuration logs how long something took. Only `make soak` compares that with its limit, because it has
// the machine for itself.
func checkDuration(t testing.TB, what string, took, limit time.Duration) {
	t.Helper()
	t.Logf("%s: %s", what, took.Round(100*time.Millisecond))

	if testkit.IsLong && took > limit {
		t.Errorf("%s: %s, want at most %s", what, took, limit)
	}
}

// chooseRounds returns how often a test repeats a fault: more often in `make soak`.
func chooseRounds(normal, long int) int {
	if testkit.IsLong {
		return long
	}

	return normal
}
