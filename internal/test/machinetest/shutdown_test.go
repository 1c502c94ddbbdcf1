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
		out, err := exec.CommandContext(ctx, program,
			append([]string{name}, strings.Split(settings, "\x00")...)...).CombinedOutput()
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

	eventually(t, 20*time.Second, "three replicas are ready on other nodes", func() bool {
		ready := 0
		for _, p := range c.pods(t, "web") {
			if p.Status.Ready && p.Spec.Node != victim {
				ready++
			}
		}

		return ready == 3
	})
	l.mustBeClean(t, "shutdown of a node")

	health := func() (h api.NodeHealth) {
		for _, n := range c.nodes(t) {
			if n.Meta.Name == victim {
				h = n.Status.Health
			}
		}

		return h
	}
	if h := health(); h.Reason != api.ShuttingDown {
		t.Errorf("unexpected health of the node: %+v", h)
	}

	command("start-pods")
	eventually(t, 20*time.Second, "the node is ready again", func() bool {
		return health().Verdict == api.VerdictReady
	})
}
