//go:build linux

package machinetest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// testNodeShutdown executes the commands that systemd runs before a machine shuts down.
// Requests must be sent to other nodes before the pods stop, and the pods must be replaced.
func testNodeShutdown(t *testing.T, c *cluster) {
	victim := c.pods(t, "web")[0].Spec.Node
	supervisors := c.supervisors(t, victim)
	if len(supervisors) != 1 {
		t.Fatalf("supervisors of %s: %v", victim, supervisors)
	}

	line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", supervisors[0]))
	if err != nil {
		t.Fatal(err)
	}

	program, settings, found := strings.Cut(strings.TrimRight(string(line), "\x00"), "\x00run\x00")
	if !found {
		t.Fatalf("unexpected command line of a supervisor: %q", line)
	}

	command := func(name string) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		args := append([]string{name}, strings.Split(settings, "\x00")...)
		out, err := exec.CommandContext(ctx, program, args...).CombinedOutput()
		t.Logf("nodeagent %s: %s", name, bytes.TrimSpace(out))

		if err != nil {
			t.Fatalf("nodeagent %s: %v", name, err)
		}
	}
	l := startLoad(c.nodePorts(t)...)
	command("stop-pods")

	for _, p := range c.pods(t, "web") {
		if p.Spec.Node == victim && !p.Status.Phase.HasEnded() {
			t.Errorf("%s is %s on the node that was shut down", p.Meta.Name, p.Status.Phase)
		}
	}

	c.waitForReplacements(t, "web", 3, victim)
	l.mustBeClean(t, "shutdown of a node")

	if h := c.getHealth(t, victim); h.Reason != api.ShuttingDown {
		t.Errorf("unexpected health of the node: %+v", h)
	}

	command("start-pods")
	c.waitForVerdict(t, victim, api.VerdictReady)
}
