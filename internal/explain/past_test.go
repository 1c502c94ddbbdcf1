package explain

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRolledBackKillDoesNotDegradeThePreviousVersion(t *testing.T) {
	cause := &api.Cause{Reason: api.ReasonOutOfMemory, OOM: true, Pod: "web-new", Message: "main was killed"}

	app := newAppWithReadyPods(1)
	app.Status.History = []api.Rollout{{Phase: api.RolloutRolledBack, Cause: cause, EndedAt: api.Now()}}

	x := why(app, newPodWithFacts("web-0", api.PodFacts{}))

	if x.State != api.StateHealthy || len(x.Causes) != 1 {
		t.Errorf("got %+v, want a healthy app with the cause of the rollback", x)
	}
}

// newPodWithoutRedis returns a pod that has failed to reach a service at problemTime.
func newPodWithoutRedis() *api.Pod {
	return newPodWithFacts("web-0", api.PodFacts{Connections: []api.FailedConnection{
		{Failure: api.ConnectionRefused, Name: "redis", Address: "10.96.0.2", Port: 6379, Since: problemTime},
	}})
}

func TestDependencyThatIsBackIsToldAsPast(t *testing.T) {
	redis := newServiceAt("shop", "redis", "10.96.0.2", 6379, 1)

	for _, isReady := range []bool{true, false} {
		pod := newPodWithoutRedis()
		pod.Status.Ready = isReady
		pod.Status.Reason = api.ReasonUnhealthy

		var got string
		for _, c := range why(newAppWithReadyPods(1), pod, redis).Causes {
			got += strings.Join(CauseLines(&c.Cause), " ") + c.Fix
		}

		isPast := strings.Contains(got, "could not reach redis:6379 at 2026-03-02T12:00:00Z")
		if !isPast || strings.Contains(got, "cannot reach") || !strings.Contains(got, "restart it") {
			t.Errorf("ready: %t: got %q, want a past failure, and what to do if it lasts", isReady, got)
		}
	}
}

func TestStoppedDependencyComesBeforeAnEarlierRollout(t *testing.T) {
	app := newAppWithReadyPods(1)
	app.Kind = api.Apps.Name
	app.Status.Ready = 0
	app.Status.Rollout.EndedAt = problemTime.Add(-9 * time.Second)

	pod := newPodWithoutRedis()
	pod.Status.Ready = false
	pod.Status.Failing = &api.FailingCheck{Since: problemTime}

	redis := newServiceAt("shop", "redis", "10.96.0.2", 6379, 0)

	const want = "it cannot reach service redis, which has no ready pod. Its only pod began to fail the health check"

	if got := findProblem(problemTime, app, pod, redis).Message; got != "has no ready pod: "+want+" (unhealthy)" {
		t.Errorf("got the problem %q, want %q", got, want)
	}

	if got := why(app, pod, redis).Causes[0].Message; got != want {
		t.Errorf("got the cause %q, want %q", got, want)
	}
}

func TestStoppedDependencyPreventsTheAdviceToUndo(t *testing.T) {
	route := &api.Route{Meta: api.Meta{Namespace: "shop", Name: "shop"}}
	route.Kind = api.Routes.Name
	route.Status.Failure = api.RouteFailures{Since: problemTime, App: "web", Message: "all fail", Generation: 9}
	pod := newPodWithoutRedis()

	for endpoints, wantsUndo := range []bool{false, true} {
		redis := newServiceAt("shop", "redis", "10.96.0.2", 6379, endpoints)

		x := why(route, pod, redis)

		problem := findProblem(problemTime, route, pod, redis)
		if strings.Contains(problem.Message, "cannot reach service redis") == wantsUndo {
			t.Errorf("with %d pods of redis: got the alert %q", endpoints, problem.Message)
		}

		for _, got := range []string{problem.Detail + problem.Fix, x.Causes[0].Message + x.Causes[0].Fix} {
			if strings.Contains(got, "rollout undo") != wantsUndo || strings.Contains(got, "generation") != wantsUndo {
				t.Errorf("with %d pods of redis: got %q, want the rollout blamed: %t", endpoints, got, wantsUndo)
			}
		}
	}
}

func TestRolloutIsAProblemOnceItIsStuckOnAKnownCause(t *testing.T) {
	unreached := newPodWithoutRedis().Status.Facts
	listening := func(at string) api.PodFacts { return api.PodFacts{ClosedPorts: []int{80}, Listeners: []string{at}} }

	for name, c := range map[string]struct {
		age    time.Duration
		status int
		facts  api.PodFacts
		want   bool
	}{
		"dependency":                  {time.Minute, 503, unreached, true},
		"wrong path":                  {time.Minute, 404, api.PodFacts{}, true},
		"loopback":                    {time.Minute, 0, listening("127.0.0.1:80"), true},
		"too early":                   {50 * time.Second, 503, unreached, false},
		"warms up":                    {4 * time.Minute, 503, api.PodFacts{}, false},
		"slow, with a debug port":     {4 * time.Minute, 0, listening("0.0.0.0:5005"), false},
		"slow, with an optional host": {4 * time.Minute, 0, unreached, false},
	} {
		app := newAppWithReadyPods(1)
		app.Status.Rollout.Phase = api.RolloutInProgress

		pod := newPodWithFacts("web-1", c.facts)
		pod.Meta.CreatedAt = problemTime
		pod.Status.Ready = false
		pod.Status.Containers = map[string]api.ContainerStatus{
			api.MainContainer: {Reason: api.ReasonUnhealthy, CheckStatus: c.status, StartedAt: problemTime},
		}

		pods := []*api.Pod{newPodWithFacts("web-0", api.PodFacts{}), pod}
		if got := findProblem(problemTime.Add(c.age), withPods(pods, app)...); (got.Reason != "") != c.want {
			t.Errorf("%s: got %+v, want a problem: %t", name, got, c.want)
		}
	}
}

func TestPortThatARolloutDropsIsNoProblemUntilItEnds(t *testing.T) {
	pod := newPodWithFacts("web-0", api.PodFacts{ClosedPorts: []int{80}, Listeners: []string{"0.0.0.0:7379"}})
	pod.Spec.Ports = map[string]api.Port{"http": "7379"}

	app := newAppWithReadyPods(1)
	if got := findProblem(problemTime, app, pod); got.RootCause != api.ReasonPortClosed {
		t.Errorf("got %+v, want the closed port", got)
	}

	app.Status.Rollout.Phase = api.RolloutInProgress

	if got := findProblem(problemTime, app, pod); got.Reason != "" {
		t.Errorf("got %+v during the rollout, want no problem", got)
	}
}

func TestFixSaysThatTheProgramPrintedNothing(t *testing.T) {
	for lines, want := range map[int]bool{0: true, 1: false} {
		pod := newPodWithFacts("web-0", api.PodFacts{})
		pod.Status.Fatal = &api.Cause{Reason: api.ReasonCrashLoop, ExitCode: new(0), Log: make([]string, lines)}

		if got := why(pod).Causes[0].Fix; strings.Contains(got, "printed nothing") != want {
			t.Errorf("with %d lines: got %q", lines, got)
		}
	}
}
