//go:build linux && long

package machinetest

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestServersReplaced follows the commands of the guides for operators. A fourth server joins
// and a failed one is removed while clients write, without a lost write. A snapshot that is
// restored after all servers were wiped contains all objects and secrets. After two of
// three servers are wiped, `recover` continues with the third, and the others join again.
// Pods must not be affected.
func TestServersReplaced(t *testing.T) {
	c := startClusterWith(t, "replaced", 3, 3)
	c.startFleet(t, 30099)
	c.env = append(c.env, "TF_VAR_url="+canaries[0])
	c.terraform(t, keeper).apply(t)
	c.waitForServers(t, 3)

	before := c.pids(t, "steady")
	keeping := c.pids(t, "keeper")
	load := startLoadOf(1, c.nodeURLs(t, 30099)...)
	checkUnaffected := func(t *testing.T) {
		t.Helper()
		c.waitForPods(t, 6)
		c.mustBeUnaffected(t, before)

		if now := c.pids(t, "keeper"); fmt.Sprint(now) != fmt.Sprint(keeping) {
			t.Errorf("the secret's consumer has process and restarts %v, had %v", now, keeping)
		}
	}

	step := func(name string, f func(t *testing.T)) {
		if !t.Failed() {
			t.Run(name, f)
		}
	}

	step("join a server, remove a failed one", func(t *testing.T) {
		w := c.write(t)
		w.waitForWrites(t, 100)
		c.storeServerToken(t, "s4")
		c.must(t, "dev", "up", "--name", c.name, "--servers", "4")
		c.waitForServers(t, 4)
		w.waitForWrites(t, 100)
		c.must(t, "dev", "server", "stop", "s2", "--name", c.name)
		w.NextRound()
		c.must(t, "delete", "server", "s2")
		c.waitForServers(t, 3)
		w.waitForWrites(t, 100)

		if out := c.must(t, "get", "servers"); strings.Contains(out, "s2") {
			t.Errorf("s2 still exists:\n%s", out)
		}

		w.end(t)
		checkUnaffected(t)
	})

	step("snapshot, wipe, restore", func(t *testing.T) {
		dir := t.TempDir()
		snap := filepath.Join(dir, "cluster.snap")

		phrase := filepath.Join(dir, "passphrase")
		if err := os.WriteFile(phrase, []byte("correct horse battery staple\n"), 0o600); err != nil {
			t.Fatal(err)
		}

		c.must(t, "role", "set", "kept", "--rule", "read nodes")
		was := c.listObjects(t)
		c.must(t, "snapshot", "save", snap, "--passphrase-file", phrase)
		c.must(t, "snapshot", "inspect", snap, "--passphrase-file", phrase)
		c.must(t, "role", "set", "late", "--rule", "read nodes")

		c.wipe(t, "s1", "s2", "s3", "s4")
		c.must(t, "snapshot", "restore", snap, "--passphrase-file", phrase, "--activate",
			"--name", "s1", "--advertise", c.serverAddress(t, "s1"), "--data-dir", c.disk("s1"))
		c.must(t, "dev", "server", "start", "s1", "--name", c.name)
		c.readEnv(t)
		c.waitForServers(t, 1)
		mustBeSame(t, "restored", was, c.listObjects(t))
		checkUnaffected(t)
	})

	step("lose the majority, recover", func(t *testing.T) {
		for n, server := range []string{"s2", "s3"} {
			c.storeServerToken(t, server)
			c.must(t, "dev", "server", "start", server, "--name", c.name)
			c.waitForServers(t, n+2)
		}

		was := c.listObjects(t)
		c.wipe(t, "s2", "s3")

		if out := c.try("role", "set", "hopeless", "--rule", "read nodes"); !strings.Contains(out, "exit status") {
			t.Errorf("a write succeeded with one of three servers: %s", out)
		}

		c.must(t, "dev", "server", "stop", "s1", "--name", c.name)
		c.must(t, "recover", "--data-dir", c.disk("s1"), "--name", "s1", "--advertise", c.serverAddress(t, "s1"))
		c.must(t, "dev", "server", "start", "s1", "--name", c.name)
		c.waitForServers(t, 1)

		for n, server := range []string{"s2", "s3"} {
			c.storeServerToken(t, server)
			c.must(t, "dev", "server", "start", server, "--name", c.name)
			c.waitForServers(t, n+2)
		}

		mustBeSame(t, "recovered", was, c.listObjects(t))
		checkUnaffected(t)
	})

	load.mustBeClean(t, "servers that join, leave and fail")

	step("read the secret again", func(t *testing.T) {
		old := c.pods(t, "keeper")[0].Meta.UID
		c.must(t, "restart", "app/keeper")
		testkit.Eventually(t, "another pod has the secret", func() bool {
			pods := c.pods(t, "keeper")
			return len(pods) == 1 && pods[0].Meta.UID != old && pods[0].Status.Ready
		})

		if got := strings.TrimSpace(c.must(t, "exec", "app/keeper", "--", "cat", "/run/url")); got != canaries[0] {
			t.Errorf("the secret is %q, was %q", got, canaries[0])
		}
	})
}

// storeServerToken creates a join token for a server, and stores it where the server reads it at its
// start.
func (c *cluster) storeServerToken(t testing.TB, server string) {
	t.Helper()
	token := lastWord(c.must(t, "token", "create", "--role", "server", "--machine", server))

	err := os.WriteFile(filepath.Join("/run/clusterd/dev", c.name, "server.token"), []byte(token+"\n"), 0o600)
	if err != nil {
		t.Fatal(err)
	}
}

// wipe kills servers and deletes their data.
func (c *cluster) wipe(t testing.TB, servers ...string) {
	t.Helper()

	for _, s := range servers {
		c.must(t, "dev", "server", "stop", s, "--name", c.name)
	}

	for _, s := range servers {
		if err := os.RemoveAll(c.disk(s)); err != nil {
			t.Fatal(err)
		}
	}
}

// listObjects lists the objects of users and their derived objects with UIDs and generations.
func (c *cluster) listObjects(t testing.TB) (out []string) {
	t.Helper()

	out = slices.Concat(
		describeObjects(get(t, c, api.Apps)),
		describeObjects(get(t, c, api.Services)),
		describeObjects(get(t, c, api.Secrets)),
		describeObjects(get(t, c, api.Configs)),
		describeObjects(get(t, c, api.Roles)),
		describeObjects(get(t, c, api.Namespaces)),
		describeObjects(get(t, c, api.Nodes)),
		describeObjects(get(t, c, api.Pods)),
	)
	slices.Sort(out)

	return out
}

// mustBeSame fails the test if an object is missing or new.
func mustBeSame(t testing.TB, how string, was, now []string) {
	t.Helper()

	for what, lists := range map[string][2][]string{"gone": {was, now}, "new": {now, was}} {
		rest := slices.DeleteFunc(slices.Clone(lists[0]), func(o string) bool { return slices.Contains(lists[1], o) })
		if len(rest) > 0 {
			t.Errorf("%s: %d objects are %s, the first: %s", how, len(rest), what, rest[0])
		}
	}
}

func describeObjects[O api.Any](all []O) (out []string) {
	for _, o := range all {
		out = append(out, fmt.Sprintf("%s %s generation %d", o.Ref(), o.GetMeta().UID, o.GetMeta().Generation))
	}

	return out
}
