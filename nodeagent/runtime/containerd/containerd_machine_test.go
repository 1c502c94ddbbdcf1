//go:build linux && !short

package containerd_test

import (
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/runtimetest"
)

func TestConformance(t *testing.T) {
	testkit.Require(t, testkit.Root)

	runtimetest.Run(t, func(t *testing.T) *runtimetest.Node { return acquireMachine(t).newNode() })
}

// TestShortConformance has one installed containerd, which the parts use in turns. make soak runs all parts.
func TestShortConformance(t *testing.T) {
	idle := make(chan *machine, 1)
	idle <- newInstalledMachine(t, startInstalled(t, "containerd"))

	open := func(t *testing.T) *runtimetest.Node {
		m := <-idle
		t.Cleanup(func() { idle <- m })

		return m.newNode()
	}

	runtimetest.Run(t, open, runtimetest.Short...)
}

// newNode returns the machine for one part of the conformance suite.
func (m *machine) newNode() *runtimetest.Node {
	n := &runtimetest.Node{
		Runtime:    m.runtime,
		Image:      "toolbox:1",
		Beat:       300 * time.Millisecond,
		SandboxDir: m.dir,
		Leaks:      m.leaks,
		Crash:      m.crash,
	}
	n.Reopen = func(t *testing.T) {
		if err := m.runtime.Close(); err != nil {
			t.Error(err)
		}

		next, err := containerd.Open(m.config)
		if err != nil {
			t.Fatal(err)
		}

		m.runtime = next
		n.Runtime = next
	}
	n.Archive = func(t *testing.T) []byte {
		b, err := toolboxArchive("loaded:2", func(c *v1.Config) { c.StopSignal = "SIGQUIT" })
		if err != nil {
			t.Fatal(err)
		}

		return b
	}

	return n
}
