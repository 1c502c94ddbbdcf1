package explain

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestReadyAppIsDegradedByWhatWasMeasured(t *testing.T) {
	exited := func(ago time.Duration) func(*api.Pod) {
		return func(p *api.Pod) {
			p.Status.Containers = map[string]api.ContainerStatus{api.MainContainer: {
				State: api.ContainerRunning,
				Last:  &api.Exit{Code: 1, At: api.Now().Add(-ago)},
			}}
		}
	}
	throttled := func(p *api.Pod) {
		p.Spec.Limits = &api.Limits{CPU: "50m"}
		p.Status.Facts.Limits = []api.LimitHit{{Resource: api.LimitCPU, Container: api.MainContainer}}
	}
	killed := func(p *api.Pod) {
		p.Status.Containers = map[string]api.ContainerStatus{api.MainContainer: {
			State:       api.ContainerRunning,
			Last:        &api.Exit{OOM: true, At: api.Now()},
			OOMKills:    1,
			OOMKilledAt: api.Now(),
		}}
	}
	unreached := func(p *api.Pod) {
		p.Status.Facts.Connections = []api.FailedConnection{{Failure: api.ConnectionUnknown, Name: "a.example"}}
	}

	for _, test := range []struct {
		change func(*api.Pod)
		want   string // in the summary; empty for a healthy app
	}{
		{throttled, ". However, main is throttled by its CPU limit (limits.cpu = 50m)"},
		{exited(time.Minute), ". However, main exited with code 1"},
		{killed, "That ended the container at"},
		{exited(time.Hour), ""},
		{unreached, ""},
	} {
		pod := newPodWithFacts("web-0", api.PodFacts{})
		test.change(pod)

		x := why(newAppWithReadyPods(1), pod)

		if (x.State == api.StateDegraded) != (test.want != "") || !strings.Contains(x.Summary, test.want) {
			t.Errorf("got %s: %s, want %q", x.State, x.Summary, test.want)
		}
	}
}

func TestAppOnANodeWithoutAgentFails(t *testing.T) {
	for _, reason := range []api.Reason{api.ReasonAgentSilent, api.ReasonNodeagentStopped} {
		health := api.NodeHealth{Verdict: api.VerdictAgentDown, Reason: reason, Message: "see the log"}
		node := &api.Node{Meta: api.Meta{Name: "w1"}, Status: api.NodeStatus{Health: health}}

		x := why(newAppWithReadyPods(1), newPodOn("w1"), node)

		if x.State != api.StateFailing ||
			!strings.Contains(x.Summary, "node w1: its agent does not answer") {
			t.Errorf("%s: got %s: %s, want it failing because of its node", reason, x.State, x.Summary)
		}
	}
}

func TestErrorIsReadFromThePodThatFailsRequests(t *testing.T) {
	pods := []*api.Pod{newPodWithFacts("web-0", api.PodFacts{}), newPodWithFacts("web-1", api.PodFacts{})}
	for _, p := range pods {
		p.Status.StartedAt = api.Now()
	}

	for failing, want := range map[string]string{"web-1": "web-1", "gone": "web-0", "": "web-0"} {
		inquiry := newInquiry()
		inquiry.Requests = &api.RecentRequests{FailingPod: failing}
		inquiry.ReadError = func(p *api.Pod) *api.LoggedError {
			return &api.LoggedError{At: time.Date(2026, 1, 1, 12, 0, 2, 0, time.UTC), Log: []string{p.Meta.Name}}
		}

		got := ask(inquiry, newAppWithReadyPods(2), withPods(pods)...).LoggedError
		command := "clusterd logs pod/" + want + " -n shop --since 2026-01-01T12:00:00Z --until 2026-01-01T12:00:04Z"

		if got.Log[0] != want || got.Command != command {
			t.Errorf("failing pod %q: got %+v, want %s", failing, got, command)
		}
	}
}

func TestPodThatListensNowhereMayStillStart(t *testing.T) {
	for readyFor, want := range map[time.Duration]bool{2 * time.Minute: false, 6 * time.Minute: true} {
		pod := newPodWithFacts("web-0", api.PodFacts{ClosedPorts: []int{80}})
		pod.Status.ReadyAt = api.Now().Add(-readyFor)

		if got := findProblem(api.Now(), newAppWithReadyPods(1), pod); (got.Reason != "") != want {
			t.Errorf("after %s: got %+v, want a problem: %t", readyFor, got, want)
		}
	}
}
