package explain

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestAllPodsFailTheirCheck(t *testing.T) {
	failedAt := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

	for name, c := range map[string]struct {
		replicas     int
		sinceRollout time.Duration
		want         string
	}{
		"no change": {3, time.Hour, "all 3 pods began to fail the health check within 2s, " +
			"without a change of the app. 3 pods still get requests"},
		"after a release": {1, 20 * time.Second, "its only pod began to fail the health check, " +
			"20s after the rollout of generation 4. 1 pod still gets requests"},
	} {
		t.Run(name, func(t *testing.T) {
			app := &api.App{Meta: api.Meta{Name: "web", Namespace: "default"}}
			app.Effective.Replicas = &c.replicas
			app.Status.Rollout = api.Rollout{
				Phase:      api.RolloutComplete,
				Generation: 4,
				EndedAt:    failedAt.Add(-c.sinceRollout),
			}

			var pods []*api.Pod

			for n := range c.replicas {
				pod := &api.Pod{Meta: api.Meta{Namespace: "default", Name: fmt.Sprint("web-", n)}}
				pod.Spec.App = "web"
				pod.Status = api.PodStatus{Phase: api.PhaseRunning, IP: "10.244.1.2"}
				pod.Status.Failing = &api.FailingCheck{
					Since:              failedAt.Add(time.Duration(n) * 700 * time.Millisecond),
					AcceptsConnections: true,
				}
				pods = append(pods, pod)
			}

			if got := why(app, withPods(pods)...); got.State != api.StateFailing || got.Summary != c.want {
				t.Errorf("got %s: %s\nwant failing: %s", got.State, got.Summary, c.want)
			}

			problem := findProblem(failedAt.Add(time.Minute), withPods(pods, app)...)
			if want := "has no ready pod: " + c.want + " (unhealthy)"; problem.Message != want {
				t.Errorf("got the problem %q, want %q", problem.Message, want)
			}

			pods[0].Status.Ready = true

			if got := findProblem(failedAt, withPods(pods, app)...); got.RootCause == api.ReasonUnhealthy {
				t.Errorf("got %+v with a ready pod, want no shared failure", got)
			}
		})
	}
}

// After a power cut, programs often crash until their database is back.
func TestPodsThatAreReadyAfterCrashes(t *testing.T) {
	app := &api.App{Status: api.AppStatus{Ready: 2}}
	app.Effective.Replicas = new(2)

	pod := &api.Pod{Status: api.PodStatus{Ready: true, Fatal: &api.Cause{Reason: api.ReasonCrashLoop}}}

	const want = "has crashed repeatedly: 2 of 2 pods are ready, but 2 became ready less than a minute ago"
	if got := findProblem(time.Time{}, app, pod, pod).Message; got != want+" (crash loop)" {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCrashLoopOutlastsTheReplacementOfItsPod(t *testing.T) {
	for _, c := range []struct {
		failures, restarts int
		readyFor           time.Duration
		want               api.Reason
	}{
		{1, 1, 10 * time.Second, api.ReasonCrashLoop},
		{2, 0, 10 * time.Second, api.ReasonPodFailed},
		{1, 0, 10 * time.Second, ""},
		{0, 1, 10 * time.Second, ""},
		{2, 1, time.Minute, ""},
	} {
		app := newAppWithReadyPods(1)
		app.Status.Failures = c.failures
		app.Status.FailedAt = problemTime

		pod := newPodWithFacts("web-1", api.PodFacts{})
		pod.Meta.CreatedAt = problemTime
		pod.Status.ReadyAt = problemTime
		pod.Status.Containers = map[string]api.ContainerStatus{api.MainContainer: {Restarts: c.restarts}}

		got := findProblem(problemTime.Add(c.readyFor), app, pod)
		if got.RootCause != c.want {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}

func TestPathOfCheckIsBlamedOnlyIfItHasNeverPassed(t *testing.T) {
	cause := api.Cause{Reason: api.ReasonUnhealthy, CheckStatus: 404}
	pod := &api.Pod{}

	if got := adviseOn(cause, subject{pod: pod}).Fix; got == "" {
		t.Error("got no advice for a check that has never passed, want that about its path")
	}

	pod.Status.ReadyAt = problemTime

	if got := adviseOn(cause, subject{pod: pod}).Fix; got != "" {
		t.Errorf("got %q for a check that has passed, want no advice", got)
	}
}
