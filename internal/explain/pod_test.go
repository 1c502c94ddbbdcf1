package explain

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestPodMessageNamesBlockingContainer requires that the message and the cause of a pod
// name the container that keeps it from serving.
func TestPodMessageNamesBlockingContainer(t *testing.T) {
	ready := api.ContainerStatus{State: api.ContainerRunning, Ready: true}
	ended := func(state string, code int, oom bool) api.ContainerStatus {
		return api.ContainerStatus{State: state, Last: &api.Exit{Code: code, OOM: oom}}
	}
	initializing := api.ContainerStatus{State: api.ContainerWaiting, Reason: api.ReasonInitializing}
	for _, c := range []struct {
		name       string
		containers map[string]api.ContainerStatus
		want       string
		container  string
	}{
		{
			"init container failed",
			map[string]api.ContainerStatus{
				"migrate": ended(api.ContainerWaiting, 3, false),
				"log":     initializing,
				"main":    initializing,
			},
			"migrate exited with code 3",
			"migrate",
		},
		{
			"sidecar out of memory after init",
			map[string]api.ContainerStatus{
				"migrate": ended(api.ContainerExited, 0, false),
				"log":     ended(api.ContainerWaiting, 137, true),
				"main":    {},
			},
			"log was killed for exceeding its memory limit",
			"log",
		},
		{
			"main container failed",
			map[string]api.ContainerStatus{
				"migrate": ended(api.ContainerExited, 0, false),
				"log":     ready,
				"main":    ended(api.ContainerWaiting, 1, false),
			},
			"main exited with code 1",
			"main",
		},
		{
			"restarted and ready",
			map[string]api.ContainerStatus{
				"main": {State: api.ContainerRunning, Ready: true, Last: &api.Exit{Code: 1}},
			},
			"running, but not ready",
			"",
		},
	} {
		pod := &api.Pod{
			Spec: api.PodSpec{
				Node: "w1",
				PodTemplate: api.PodTemplate{
					Init:     map[string]api.Init{"migrate": {}},
					Sidecars: map[string]api.Container{"log": {}},
				},
			},
			Status: api.PodStatus{Phase: api.PhaseRunning, Containers: c.containers},
		}
		if got := PodMessage(pod); got != c.want {
			t.Errorf("%s: message is %q, want %q", c.name, got, c.want)
		}

		cause := PodCause(pod, api.ReasonDeadline, "")
		if cause.Container != c.container ||
			c.container != "" && *cause.ExitCode != c.containers[c.container].Last.Code {
			t.Errorf("%s: cause is %+v, want container %q with its exit code", c.name, cause, c.container)
		}

		problem, _ := podProblem(pod)
		if c.container != "" && (problem == nil || problem.Message != c.want || problem.Container != c.container) {
			t.Errorf("%s: problem is %+v, want message %q of container %q", c.name, problem, c.want, c.container)
		}
	}
}
