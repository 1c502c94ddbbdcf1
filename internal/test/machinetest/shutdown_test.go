//go:build linux

package machinetest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// testNodeShutdown executes the commands that systemd runs before a machine shuts down.
// Requests must be sent to other nodes before the pods stop, and the pods must be replaced.
func testNodeShutdown(t *testing.T, c *cluster) {
	victim := c.pods(t, "web")[0].Spec.Node
	supervisors := c.supervisors(t, victim)
	if len(supervisors) != 1 {
		t.Fatalf("%s has the supervisors %v, want one", victim, supervisors)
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
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
		defer cancel()

		args := append([]string{name}, strings.Split(settings, "\x00")...)
		out, err := exec.CommandContext(ctx, program, args...).CombinedOutput()
		t.Logf("nodeagent %s: %s", name, bytes.TrimSpace(out))

		if err != nil {
			t.Fatalf("nodeagent %s: %v", name, err)
		}
	}
	isOnVictim := func(p *api.Pod) bool { return p.Spec.Node == victim }
	before := c.pods(t, "web")
	l := startLoad(c.nodeURLs(t, webPort)...)
	command("stop-pods")

	running := processes(t, "nginx: master")
	for _, p := range before {
		if isOnVictim(p) && slices.Contains(running, p.Status.Containers[api.MainContainer].PID) {
			t.Errorf("%s still runs on the node that was shut down", p.Meta.Name)
		}
	}

	testkit.Eventually(t, "the node has reported that its pods have ended", func() bool {
		return !slices.ContainsFunc(c.pods(t, "web"), isOnVictim)
	})
	c.waitForReplacements(t, "web", 3, victim)
	l.mustBeClean(t, "shutdown of a node")

	if h := c.getHealth(t, victim); h.Reason != api.ReasonShuttingDown {
		t.Errorf("the node has the health %+v, want the reason %s", h, api.ReasonShuttingDown)
	}

	command("start-pods")
	c.waitForVerdict(t, victim, api.VerdictReady)
}
