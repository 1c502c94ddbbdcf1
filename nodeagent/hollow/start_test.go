package hollow_test

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
)

func checkedImage(ref string) func(*api.PodSpec) {
	return func(s *api.PodSpec) {
		healthy(s)
		s.Image = ref
	}
}

// A program that listens a moment after its start is ready at once, and nobody hears of its first checks.
func TestQuickStartIsReportedOnce(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", checkedImage("ready-after-25ms"))

		for !c.get("web-1").Status.Ready {
			if st := c.get("web-1").Status; st.Phase == api.PhaseRunning {
				t.Fatalf("status is %+v, want no report of a running pod before it is ready", st)
			}

			c.after(5 * time.Millisecond)
		}

		if st := c.get("web-1").Status; st.ReadyAt.Sub(st.StartedAt) != 30*time.Millisecond {
			t.Errorf("ready after %s, want the third check after 30ms", st.ReadyAt.Sub(st.StartedAt))
		}
	})
}

func TestSlowStartIsReportedAsRunning(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", func(s *api.PodSpec) {
			withHealth(api.Health{Ready: &api.Check{HTTP: "/", Threshold: new(20)}})(s)
			s.Image = "never-ready"
		})
		c.after(time.Second)

		if st := c.get("web-1").Status; st.Phase != api.PhaseRunning || st.IP == "" || st.Reason != "" {
			t.Errorf("status is %+v, want it running with an address", st)
		}
	})
}

// Health checks and readiness end with the containers, so they need no disk. The pod itself does.
func TestOnlyWhatARebootNeedsIsSynced(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", checkedImage("ready-after-20s"))
		c.after(30 * time.Second)
		c.rt.SetListening(c.mainID("web-1"), false)
		c.after(7 * time.Second)

		if got := c.node.Store.CountSyncs(); got != 3 {
			t.Errorf("%d checkpoints were synced, want those of the new pod, its address and its start", got)
		}

		before := c.get("web-1").Status
		c.stop()
		c.node.Reboot()
		c.start()
		c.after(30 * time.Second)

		if st := c.get("web-1").Status; !st.Ready || st.Restarts() != 1 || !st.StartedAt.Equal(before.StartedAt) {
			t.Errorf("after a power failure: %+v, want the same pod ready after one restart", st)
		}
	})
}

func TestWorkingDirReachesAllContainers(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("web-1", func(s *api.PodSpec) {
			s.WorkingDir = "/main"
			s.Init = []api.Init{
				{Name: "first", Image: "migrate:1", ContainerSettings: api.ContainerSettings{WorkingDir: "/first"}},
			}
			s.Sidecars = map[string]api.Container{
				"log": {Image: "nginx:1", ContainerSettings: api.ContainerSettings{WorkingDir: "/log"}},
			}
		})
		c.after(10 * time.Second)

		for _, name := range []string{"main", "first", "log"} {
			created, _ := c.rt.Container(plan.RunID(c.get("web-1").Meta.UID, name, 0))
			if created.Dir != "/"+name {
				t.Errorf("%s has the working directory %q, want /%s", name, created.Dir, name)
			}
		}
	})
}
