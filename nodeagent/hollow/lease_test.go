package hollow_test

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func stateful(isolation string) func(*api.PodSpec) {
	return func(s *api.PodSpec) {
		ordinal := 0
		s.App = "db"
		s.Ordinal = &ordinal
		s.Epoch = 7
		s.OnIsolation = isolation
	}
}

// TestEnvironmentDescribesThePod checks the environment variables that describe the pod.
func TestEnvironmentDescribesThePod(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("db-0-7", stateful(api.StopIsolated))
		c.after(3 * time.Second)

		spec, ok := c.rt.Container(c.mainID("db-0-7"))
		if !ok || spec.Sandbox.Hostname != "db-0" {
			t.Fatalf("container is %+v, want the host name db-0", spec)
		}

		env := map[string]bool{}
		for _, kv := range spec.Env {
			env[kv] = true
		}

		for _, want := range []string{
			"CLUSTERD_ORDINAL=0",
			"CLUSTERD_EPOCH=7",
			"CLUSTERD_APP_NAME=db",
			"CLUSTERD_POD_NAME=db-0-7",
			"CLUSTERD_POD_NAMESPACE=default",
			"CLUSTERD_NODE_NAME=w1",
			"CLUSTERD_POD_IP=" + c.get("db-0-7").Status.IP,
			"CLUSTERD_NODE_IP=127.0.0.1",
		} {
			if !env[want] {
				t.Errorf("the container lacks %s: %v", want, spec.Env)
			}
		}
	})
}

// When the lease of an isolated node expires, it kills the pods that may be replaced, and
// no others. After the partition it reports that and does not restart them.
func TestIsolatedPodEnds(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("db-0-7", stateful(api.StopIsolated))
		c.create("db-0-8", stateful(api.KeepIsolated))
		c.create("web-1", healthy)
		c.after(5 * time.Second)

		if st := c.get("db-0-7").Status; !st.Ready {
			t.Fatalf("status is %+v, want ready", st)
		}

		stop := c.mainID("db-0-7")
		keep := c.mainID("db-0-8")
		web := c.mainID("web-1")
		c.cut.Store(true)
		c.after(14 * time.Second)

		if !c.rt.IsListening(stop) {
			t.Fatal("the container was killed before its lease expired")
		}

		c.after(7 * time.Second)

		if c.rt.IsListening(stop) {
			t.Error("the container runs after its lease has expired, want it killed")
		}

		if !c.rt.IsListening(keep) || !c.rt.IsListening(web) {
			t.Error("pods without a lease were stopped")
		}

		c.cut.Store(false)
		c.after(30 * time.Second)

		if st := c.get(
			"db-0-7",
		).Status; st.Phase != api.PhaseFailed || st.Reason != api.ReasonIsolated ||
			st.Message == "" {
			t.Errorf("status is %+v, want failed because of isolation", st)
		}

		if c.rt.IsListening(stop) {
			t.Error("the isolated container runs after the partition, want no restart")
		}
	})
}

// The lease is stored in a file, so a restart of the agent does not end it.
func TestLeaseOutlivesTheAgent(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("db-0-7", stateful(api.StopIsolated))
		c.after(5 * time.Second)
		id := c.mainID("db-0-7")
		c.stop()
		c.after(3 * time.Second)
		c.start()
		c.after(30 * time.Second)

		if !c.rt.IsListening(id) || c.get("db-0-7").Status.Restarts() != 0 {
			t.Errorf("after the agent's restart: %+v, want the same running container", c.get("db-0-7").Status)
		}
	})
}

// If the agent restarts while the cluster is unreachable, no pod runs longer than its
// lease.
func TestLeaseEndsWithoutAnAgent(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("db-0-7", stateful(api.StopIsolated))
		c.after(5 * time.Second)
		id := c.mainID("db-0-7")
		c.stop() // dead, or frozen
		c.after(25 * time.Second)

		if c.rt.IsListening(id) {
			t.Error("the container runs although no agent renews the lease, want it killed")
		}

		c.start()
		c.after(30 * time.Second)

		if st := c.get("db-0-7").Status; st.Phase != api.PhaseFailed || st.Reason != api.ReasonIsolated {
			t.Errorf("status is %+v, want failed because of isolation", st)
		}
	})
}
