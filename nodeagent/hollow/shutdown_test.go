package hollow_test

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/fake"
)

// A node that shuts down stops its pods as if they were deleted: it drains them, and sends
// their stop signal with their grace period. They count as lost, so they can be replaced.
func TestNodeShutdownStopsPodsAsDeclared(t *testing.T) {
	run(t, func(c *cluster) {
		c.rt.AddImage("nginx:1", fake.Image{
			Script:     []string{"listen", "on-term=0,3s", "forever"},
			StopSignal: "SIGQUIT",
		})
		c.create("web-1", healthy)
		c.create("work-1", func(s *api.PodSpec) { s.Once = true })
		c.after(time.Second)
		s := c.follow("web-1")
		c.agent.SetNodeShutdown(true)
		c.after(2 * time.Second)

		node, err := client.Of(c.client, api.Nodes).Get(c.Context(), "", "w1")
		if err != nil || len(node.Status.Problems) != 1 || node.Status.Problems[0].Reason != api.ReasonShuttingDown {
			t.Errorf("node is %+v (%v), want only the problem that it shuts down", node, err)
		}

		running, _, err := c.agent.PodsToStop(c.Context())
		if err != nil || len(running) != 2 || running[0] != "default/web-1" {
			t.Errorf("while they stop: %v, %v, want both pods", running, err)
		}

		c.after(2 * time.Second)
		s.expect(t, "running ready", "stopping draining", "stopping", "lost node_shutdown")

		if got := c.get("work-1").Status; got.Phase != api.PhaseLost {
			t.Errorf("a pod whose work was interrupted is %s, want lost", got.Phase)
		}

		if running, unreported, err := c.agent.PodsToStop(c.Context()); err != nil || len(running)+unreported != 0 ||
			c.containers() != "" {
			t.Errorf("in the end: %v, %d unreported, %v, containers %s, want nothing left",
				running, unreported, err, c.containers())
		}

		// Pods that arrive now go elsewhere, also if the agent is restarted meanwhile.
		c.create("web-2", nil)
		c.after(time.Second)

		if st := c.get("web-2").Status; st.Phase != api.PhaseLost || !st.StartedAt.IsZero() {
			t.Errorf("a pod that arrived late is %+v, want lost without a start", st)
		}

		c.agent.SetNodeShutdown(false)
		c.create("web-3", healthy)
		c.after(time.Second)

		if st := c.get("web-3").Status; !st.Ready {
			t.Errorf("after the shutdown was cancelled: %+v, want ready", st)
		}
	})
}

// Without a server, pods still stop, and the agent reports that later.
func TestNodeShutdownWithoutServers(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", healthy)
		c.after(time.Second)
		c.cut.Store(true)
		c.agent.SetNodeShutdown(true)
		c.after(15 * time.Second)

		running, unreported, err := c.agent.PodsToStop(c.Context())
		if err != nil || len(running) != 0 || unreported != 1 {
			t.Errorf("running %v, unreported %d, %v, want one unreported pod", running, unreported, err)
		}

		c.cut.Store(false)
		c.after(time.Minute)

		if st := c.get("web-1").Status; st.Phase != api.PhaseLost {
			t.Errorf("once a server answers, the pod is %s, want lost", st.Phase)
		}
	})
}

// The pods of per_node apps serve the others until those have stopped, and do not wait for each other.
func TestNodeShutdownStopsPerNodePodsLast(t *testing.T) {
	run(t, func(c *cluster) {
		c.rt.AddImage("nginx:1", fake.Image{Script: []string{"listen", "on-term=0,5s", "forever"}})
		c.create("web-1", healthy)
		c.create("log-1", func(s *api.PodSpec) { s.Target = "w1" })
		c.create("metrics-1", func(s *api.PodSpec) { s.Target = "w1" })
		c.after(time.Second)
		c.agent.SetNodeShutdown(true)
		c.after(3 * time.Second)

		if web, log := c.get("web-1").Status, c.get("log-1").Status; web.Phase != api.PhaseStopping || !log.Ready {
			t.Errorf("web-1 is %s and log-1 is %+v, want stopping and ready", web.Phase, log)
		}

		c.after(20 * time.Second)

		if running, _, err := c.agent.PodsToStop(c.Context()); err != nil || len(running) != 0 {
			t.Errorf("in the end: running %v, %v, want none", running, err)
		}
	})
}
