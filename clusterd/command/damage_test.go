package command

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// accidentCluster is a cluster of three servers on which a test follows runbooks.
type accidentCluster struct {
	*testcluster.Cluster

	dir     string                    // data directory of s1; it also contains those of the other machines
	specs   map[string]api.ServerSpec // by name
	replace []string                  // pairs of a text in the runbooks and its value here
}

// TestDamageRunbooks replaces a damaged server, looks at a cluster without a majority, and restores it.
func TestDamageRunbooks(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for elections of etcd")

	c := &accidentCluster{Cluster: testcluster.Start(t, testcluster.Config{Servers: 3, Nodes: 1})}
	c.dir = filepath.Dir(c.CAFile())
	c.useEnv(t)
	c.awaitVoters(t)

	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"a damaged store", c.replaceDamagedServer},
		{"changes after a snapshot", c.changeAfterSnapshot},
		{"no majority", c.readWithoutMajority},
		{"the hour after a restore", c.restore},
	} {
		t.Log(step.name)
		step.run(t)
	}
}

func (c *accidentCluster) useEnv(t *testing.T) {
	t.Setenv("CLUSTERD_NAMESPACE", "")
	t.Setenv("CLUSTERD_DEV", "")

	for name, value := range c.Env() {
		t.Setenv(name, value)
	}
}

func (c *accidentCluster) awaitVoters(t *testing.T) {
	t.Helper()

	servers := client.Of(c.Client(), api.Servers)
	c.Await("three servers vote", func(ctx context.Context) (bool, error) {
		all, _, err := servers.List(ctx, "", nil)

		c.specs = map[string]api.ServerSpec{}
		for _, s := range all {
			if s.Status.Role == api.ServerVoter || s.Status.Role == api.ServerLeader {
				c.specs[s.Meta.Name] = s.Spec
			}
		}

		return len(c.specs) == 3, err
	})
}

// follow runs the commands of a section of the runbooks on a server, and returns their output.
func (c *accidentCluster) follow(t *testing.T, section string, server *testcluster.Process) (printed string) {
	t.Helper()

	for _, block := range guidetest.Blocks(t, testkit.Path("docs/guides/troubleshooting.md")) {
		if block.Section != section || block.Language != "sh" {
			continue
		}

		for line := range strings.Lines(strings.NewReplacer(c.replace...).Replace(block.Text)) {
			switch words := strings.Fields(strings.TrimPrefix(line, "sudo ")); words[0] + " " + words[1] {
			case "systemctl stop":
				server.Stop()
			case "systemctl start": // a server without data joins with a new token
				server.Start()
				c.useEnv(t)
			case "chown -R", "terraform plan", "terraform apply", "sudoedit /etc/clusterd/server.env":
			default:
				printed += c.runStep(t, words)
			}
		}
	}

	return printed
}

// runStep moves the files of a server, or repeats a command of clusterd until it succeeds.
func (c *accidentCluster) runStep(t *testing.T, words []string) (printed string) {
	t.Helper()

	if words[0] == "clusterd" {
		eventuallyReturns(t, "success", words[1:], func(r result) bool {
			printed = r.out
			return r.code == 0
		})

		return printed
	}

	if words[0] != "mv" {
		t.Fatalf("the test cannot run %q", words)
	}

	from := words[1]
	to := words[2]

	var err error
	if from == c.dir {
		err = errors.Join(os.Mkdir(to, 0o700), os.Rename(filepath.Join(from, "store"), filepath.Join(to, "store")))
	} else {
		err = os.Rename(from, to)
	}

	if err != nil {
		t.Fatal(err)
	}

	return ""
}

// serverArgs returns the arguments that run a server of the cluster with the command line.
func (c *accidentCluster) serverArgs(name, dir string) []string {
	spec := c.specs[name]

	return []string{
		"server", "--name", name, "--data-dir", dir,
		"--listen", spec.Address, "--gossip", spec.Gossip, "--peer", spec.Peer,
	}
}

func (c *accidentCluster) replaceDamagedServer(t *testing.T) {
	dir := filepath.Join(c.dir, "s3")
	c.Servers[2].Stop()

	if err := os.RemoveAll(filepath.Join(dir, "store", "member", "wal")); err != nil {
		t.Fatal(err)
	}

	r := clusterd("", c.serverArgs("s3", dir)...)
	if r.code != 65 || !strings.Contains(r.err, "clusterd delete server s3") {
		t.Fatalf("got %+v, want exit code 65 and the way out", r)
	}

	unit, err := os.ReadFile(testkit.Path("packaging/systemd/clusterd.service"))
	if err != nil || !strings.Contains(string(unit), "\nRestartPreventExitStatus=65\n") {
		t.Errorf("systemd restarts a server after exit code 65 (%v)", err)
	}

	c.replace = []string{"/var/lib/clusterd/server", dir}
	c.follow(t, "Replace the damaged server", c.Servers[2])
	c.awaitVoters(t)
}

// deploy declares an app with two pods, and returns their names when it has rolled out.
func (c *accidentCluster) deploy(t *testing.T, name, version string) (names []string) {
	t.Helper()

	app := &api.App{Meta: api.Meta{Namespace: "default", Name: name}}
	app.Spec.Image = "fake/run"
	app.Spec.Env = map[string]string{"VERSION": version}
	app.Spec.Replicas = new(2)
	app.Spec.Update = quickUpdate
	declare(c.Cluster, api.Apps, app)

	return c.awaitVersion(name, version)
}

// awaitVersion waits until an app has only two ready pods of a version, and returns their names.
func (c *accidentCluster) awaitVersion(name, version string) (names []string) {
	cl := c.Client()

	c.Await(name+" runs version "+version, func(ctx context.Context) (bool, error) {
		app, err := client.Of(cl, api.Apps).Get(ctx, "default", name)
		if err != nil {
			return false, err
		}

		pods, _, err := client.Of(cl, api.Pods).List(ctx, "default", client.By("app", name))

		names = nil
		for _, pod := range pods {
			if pod.Status.Ready && pod.Spec.Env["VERSION"] == version {
				names = append(names, pod.Meta.Name)
			}
		}

		return len(pods) == 2 && len(names) == 2 && app.Status.Rollout.Phase == api.RolloutComplete, err
	})

	return names
}

func (c *accidentCluster) changeAfterSnapshot(t *testing.T) {
	snapshot := filepath.Join(t.TempDir(), "cluster.snap")
	passphrase := writePassphrase(t)
	c.replace = []string{
		"/var/lib/clusterd/server", c.dir,
		"cluster.snap", snapshot + " --data-dir " + c.dir,
		"--passphrase-file passphrase", "--passphrase-file " + passphrase,
		"--advertise 10.0.0.1", "--peer " + c.specs["s1"].Peer,
	}

	c.deploy(t, "web", "1")
	c.runStep(t, []string{"clusterd", "snapshot", "save", snapshot, "--passphrase-file", passphrase})
	c.deploy(t, "web", "2")
	c.deploy(t, "late", "1")

	want := []string{"Compared with the running cluster", "- app/default/late", "~ app/default/web"}
	eventuallyPrints(t, want, "snapshot", "restore", snapshot, "--dry-run", "--data-dir", c.dir)

	t.Setenv("CLUSTERD_ADDR", "")
	eventuallyPrints(t, []string{"state is unknown"}, "snapshot", "restore", snapshot, "--dry-run", "--data-dir", c.dir)
	c.useEnv(t)
}

func (c *accidentCluster) readWithoutMajority(t *testing.T) {
	isLastKnown := func(r result) bool {
		return r.code == 0 && strings.Contains(r.out, "late") &&
			strings.Contains(
				r.err,
				"last known state of server s1",
			) && strings.Contains(r.err, "missing servers: s2, s3")
	}
	namesServers := func(r result) bool {
		return r.code == 1 && strings.HasPrefix(r.out,
			"cluster/store is unavailable: no majority of the servers answers; missing servers: s2, s3\n")
	}

	c.Servers[2].Stop()
	c.Servers[1].Stop()
	eventuallyReturns(t, "the last known state", []string{"describe", "late"}, isLastKnown)
	eventuallyReturns(t, "the last known events", []string{"events"}, isLastKnown)
	eventuallyReturns(t, "the missing servers as a problem", []string{"status", "-n", "default"}, namesServers)
	c.Servers[0].Stop()

	ctx, cancel := context.WithCancel(t.Context())

	var restarted sync.WaitGroup
	defer restarted.Wait()
	defer cancel()

	restarted.Go(func() {
		if err := execute(ctx, cli.New(nil, io.Discard, io.Discard), c.serverArgs("s1", c.dir)); err != nil {
			t.Errorf("s1 ended with: %v", err)
		}
	})

	eventuallyReturns(t, "the last known state after a restart", []string{"get", "pods"}, isLastKnown)
	eventuallyReturns(t, "the problem after a restart", []string{"status", "--since", "1h"}, namesServers)

	c.Servers[1].Start()
	defer c.Servers[1].Stop()

	eventuallyPrints(t, []string{"late"}, "get", "apps", "-o", "json", "--addr", c.URL())
}

func (c *accidentCluster) restore(t *testing.T) {
	printed := c.follow(t, "The hour after a restore", c.Servers[0])

	_, plan, _ := strings.Cut(printed, "Compared with "+c.dir+".old")
	_, stopped, _ := strings.Cut(plan, "Pods that stop at once")
	stopped, kept, _ := strings.Cut(stopped, "Pods that keep running")

	var newer []string

	for line := range strings.Lines(kept) {
		if pod, isKept := strings.CutPrefix(line, "  = pod/default/"); isKept {
			newer = append(newer, strings.Fields(pod)[0])
		}
	}

	if strings.Count(stopped, "pod/default/late-") != 2 || len(newer) != 2 {
		t.Fatalf("want that the pods of late stop and those of web are kept, got\n%s", printed)
	}

	restored := c.awaitVersion("web", "1")
	if slices.Equal(restored, newer) {
		t.Errorf("the pods are still %v", newer)
	}

	// The controller has replaced the newer pods. Their node has not stopped them as unknown.
	eventuallyPrints(t, []string{newer[0] + " is stopped", newer[1] + " is stopped"}, "events", "app/web")
}
