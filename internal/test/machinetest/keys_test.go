//go:build linux

package machinetest

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// testKeys rotates all keys that servers and nodes share. No request may fail, no container
// restart, and no node become unhealthy. Later tests start agents and servers with the new
// keys.
func testKeys(t *testing.T, c *cluster) {
	now := func() (k api.Keys) {
		if err := json.Unmarshal([]byte(c.must(t, "keys", "show", "-o", "json")), &k); err != nil {
			t.Fatal(err)
		}

		return k
	}

	before := now()
	running := c.pids(t, "web")
	load := startLoad(c.nodeURLs(t, webPort)...)
	waitForKeys := func(what string, done func(api.Keys) bool) (k api.Keys) {
		testkit.Eventually(t, what, func() bool {
			for _, n := range c.nodes(t) {
				if n.Status.Health.Verdict != api.VerdictReady {
					t.Fatalf("during %q node %s is %s", what, n.Meta.Name, n.Status.Health.Verdict)
				}
			}

			k = now()

			return done(k)
		})

		return k
	}

	c.must(t, "keys", "rotate", "gossip")

	if out := c.try("keys", "rotate", "gossip"); !strings.Contains(out, "already in progress") {
		t.Errorf("a second rotation at the same time printed %q, want that one is already in progress", out)
	}

	after := waitForKeys("only one gossip key is left", func(k api.Keys) bool { return k.Next == "" })
	if after.Gossip == before.Gossip || strings.Contains(after.Gossip, ",") {
		t.Errorf("the gossip key is %s, and was %s", after.Gossip, before.Gossip)
	}

	previousCA := filepath.Join(t.TempDir(), "ca.crt")
	if err := exec.Command("cp", c.clientEnv()["CLUSTERD_CACERT"], previousCA).Run(); err != nil {
		t.Fatal(err)
	}

	c.must(t, "keys", "rotate", "authorities")
	both := waitForKeys("all have a certificate of the new authority", func(k api.Keys) bool {
		return k.Next != "" && len(k.WaitingFor) == 0
	})
	requireContains(t, c.try("keys", "rotate", "authorities", "--forget", "--cacert", previousCA), "would lock you out")
	c.must(t, "keys", "rotate", "authorities", "--forget")

	newest, old, _ := strings.Cut(both.Authorities, ",")
	if old != before.Authorities {
		t.Errorf("the authorities are %s, and were %s", both.Authorities, before.Authorities)
	}

	waitForKeys("all members trust only the new authority", func(k api.Keys) bool {
		return !slices.ContainsFunc(c.nodes(t), func(n *api.Node) bool {
			return n.Status.Keys.Authorities != newest || n.Status.Keys.Gossip != after.Gossip
		})
	})

	load.mustBeClean(t, "keys rotated")

	if still := c.pids(t, "web"); fmt.Sprint(still) != fmt.Sprint(running) {
		t.Errorf("processes and restarts are %v, were %v", still, running)
	}
}
