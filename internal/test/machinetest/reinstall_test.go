//go:build linux

package machinetest

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// reinstalledApp writes the time of its first start to its volume.
const reinstalledApp = `
resource "clusterd_app" "db" {
  name     = "db"
  image    = "nginx:1.0"
  stateful = {}
  command  = ["sh", "-c", "[ -s /data/born ] || date +%s >/data/born; sync /data/born /data; exec sleep infinity"]
  mounts   = { "/data" = { volume = "data", size = "16Mi" } }
  stop     = { grace_period = "1s" }
  update   = { healthy_for = "0s" }
}
`

// TestRunbookReinstall runs the commands of the runbook "Reinstall a node".
func TestRunbookReinstall(t *testing.T) {
	t.Parallel()

	c := startClusterWith(t, "reinst", 1, 1)
	c.loadImages(t, "nginx-1.0")
	m := c.terraform(t, reinstalledApp)
	m.apply(t)

	var steps []guidetest.Block

	for _, b := range guidetest.Blocks(t, "../../../docs/guides/troubleshooting.md") {
		if b.Section == "Reinstall a node" {
			steps = append(steps, b)
		}
	}

	// next runs the next block of commands, and returns their output.
	next := func() (output string) {
		t.Helper()

		for line := range strings.Lines(steps[0].Text) {
			output += c.must(t, strings.Fields(line)[1:]...)
		}

		steps = steps[1:]

		return output
	}

	// waitForData waits until the app runs on a volume whose time of the first start is as wanted.
	waitForData := func(what string, isWanted func(born string) bool) (born string) {
		t.Helper()
		testkit.Eventually(t, what, func() bool {
			born = strings.TrimSpace(c.try("exec", "app/db", "--", "cat", "/data/born"))
			return born != "" && strings.Trim(born, "0123456789") == "" && isWanted(born)
		})

		return born
	}

	first := waitForData("the app has data", func(string) bool { return true })
	id := get(t, c, api.Volumes)[0].Meta.UID
	saved := c.disk("w1") + ".saved"

	c.must(t, "dev", "node", "stop", "1", "--name", c.name)

	if err := os.Rename(c.disk("w1"), saved); err != nil {
		t.Fatal(err)
	}

	c.waitForVerdict(t, "w1", api.VerdictDead)
	next()
	c.must(t, "dev", "node", "start", "1", "--name", c.name)
	c.waitForReadyNodes(t)
	c.loadImages(t, "nginx-1.0")
	c.waitForOutput(t, "lost (data_missing)", "get", "volumes")
	c.waitForOutput(t, "does not have its data", "why", "app/db")

	if output := next(); !guidetest.Matches(steps[0].Text, output) {
		t.Errorf("got:\n%s\nwant:\n%s", output, steps[0].Text)
	}

	steps = steps[1:]

	if plan := m.must(t, "plan", "-no-color"); !strings.Contains(plan, "accept-empty") {
		t.Errorf("the plan does not name the way out:\n%s", plan)
	}

	next()
	waitForData("the app starts empty", func(born string) bool { return born != first })

	if err := os.Rename(filepath.Join(saved, "volumes", id), filepath.Join(c.disk("w1"), "volumes", id)); err != nil {
		t.Fatal(err)
	}

	c.waitForOutput(t, id, "describe", "node", "w1")
	second := get(t, c, api.Volumes)[0].Status.DataID

	next()
	waitForData("the app has its first data", func(born string) bool { return born == first })

	c.waitForOutput(t, second, "describe", "node", "w1")
	c.must(t, "volume", "delete-orphan", "w1", second)
	testkit.Eventually(t, "only the adopted data is left", func() bool {
		left, _ := filepath.Glob(filepath.Join(c.disk("w1"), "volumes", "*"))
		return slices.Equal(left, []string{filepath.Join(c.disk("w1"), "volumes", id)})
	})
}
