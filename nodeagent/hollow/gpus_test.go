package hollow_test

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

var bothGPUs = []int{0, 1}

// runWithGPUs runs f on a node with two GPUs, of which pod a has the first.
func runWithGPUs(t *testing.T, f func(c *cluster, gpus *hollow.GPUs)) {
	run(t, func(c *cluster) {
		gpus := &hollow.GPUs{}
		c.node.Devices = gpus
		c.stop()
		c.start()

		gpus.Set(bothGPUs, bothGPUs) // later than the agent
		c.after(10 * time.Second)

		c.create("a", requestGPU)
		c.wantGPU("a", "/dev/nvidia0")
		f(c, gpus)
	})
}

func requestGPU(s *api.PodSpec) {
	s.Devices = api.Devices{api.NvidiaGPU: 1}
	s.Sidecars = map[string]api.Container{"log": {Image: "nginx:1", CPU: "10m", Memory: "16Mi"}}
}

// wantGPU requires that a pod soon has this one device file in all its running containers together.
func (c *cluster) wantGPU(name, want string) {
	c.Helper()
	c.after(20 * time.Second)

	got := ""

	for _, st := range must(c.rt.List(c.Context())) {
		if container, _ := c.rt.Container(st.ID); st.State == runtime.Running && st.Labels[plan.LabelPod] == name {
			for _, edits := range container.Devices {
				got += edits.DeviceNodes[0].Path
			}
		}
	}

	if got != want {
		c.Fatalf("%s has %q, want %q; status: %+v", name, got, want, c.get(name).Status)
	}
}

func (c *cluster) wantNoGPU(name string, reason api.Reason) {
	c.Helper()
	c.wantGPU(name, "")

	if got := c.get(name).Status; got.Reason != reason {
		c.Fatalf("status of %s = %+v, want the reason %s", name, got, reason)
	}
}

func TestGPUStaysTakenWithoutCheckpointAndUnderAnotherName(t *testing.T) {
	runWithGPUs(t, func(c *cluster, gpus *hollow.GPUs) {
		c.stop()
		c.loseCheckpoints()
		gpus.Set(bothGPUs, []int{7, 0, 1})
		c.start()

		c.create("b", requestGPU)
		c.wantGPU("b", "/dev/nvidia1")
		c.wantGPU("a", "/dev/nvidia0")
	})
}

func TestPodFailsOnlyIfItsGPUHasVanished(t *testing.T) {
	runWithGPUs(t, func(c *cluster, gpus *hollow.GPUs) {
		gpus.Set(bothGPUs, nil)
		c.after(5 * time.Minute)
		c.wantGPU("a", "/dev/nvidia0")

		gpus.Set([]int{1}, bothGPUs)
		c.wantNoGPU("a", api.ReasonDeviceLost)

		if got := must(client.Of(c.client, api.Nodes).Get(c.Context(), "", "w1")).Status.Devices; got.Total() != 1 {
			c.Errorf("the node has %s, want 1", got)
		}
	})
}

func TestPodWaitsForGPUsAfterReboot(t *testing.T) {
	runWithGPUs(t, func(c *cluster, gpus *hollow.GPUs) {
		reboot := func() {
			c.stop()
			c.node.Reboot()
			gpus.Set(nil, nil)
			c.start()
			c.wantNoGPU("a", api.ReasonDeviceUnavailable)
		}

		reboot()
		gpus.Set([]int{4}, []int{4})
		c.wantGPU("a", "/dev/nvidia4")

		reboot()
		c.after(2 * time.Minute)
		c.wantNoGPU("a", api.ReasonDeviceLost)
	})
}

func TestPodWaitsForTheGPUOfAForgottenPod(t *testing.T) {
	runWithGPUs(t, func(c *cluster, _ *hollow.GPUs) {
		c.create("slow", func(s *api.PodSpec) {
			requestGPU(s)
			s.Image = "ignores-term"
			s.Stop.GracePeriod = "1m"
		})
		c.wantGPU("slow", "/dev/nvidia1")

		lost := c.get("slow")
		lost.Status.Phase = api.PhaseLost
		must(c.pods.PutStatus(c.Context(), lost))

		c.create("b", requestGPU)
		c.wantNoGPU("b", api.ReasonDeviceUnavailable)
		c.after(time.Minute)
		c.wantGPU("b", "/dev/nvidia1")
	})
}

func TestContainerWithTheGPUOfAnotherPodDoesNotStart(t *testing.T) {
	runWithGPUs(t, func(c *cluster, _ *hollow.GPUs) {
		c.stop()
		c.create("b", func(s *api.PodSpec) { s.Devices = api.Devices{api.NvidiaGPU: 1} })

		left, _ := c.rt.Container(plan.RunID(c.get("a").Meta.UID, api.MainContainer, 0))
		left = api.Clone(left)
		left.Pod = c.get("b").Meta.UID
		left.ID = plan.RunID(left.Pod, api.MainContainer, 0)
		left.Labels[plan.LabelUID] = left.Pod
		left.Labels[plan.LabelPod] = "b"

		if err := c.rt.Create(c.Context(), left); err != nil {
			c.Fatal(err)
		}

		c.start()
		c.wantGPU("b", "/dev/nvidia1")
	})
}
