package explain

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestPod requires one cause for each problem of a pod, with its fix.
func TestPod(t *testing.T) {
	container := func(s api.ContainerStatus) map[string]api.ContainerStatus {
		return map[string]api.ContainerStatus{api.MainContainer: s}
	}
	for name, c := range map[string]struct {
		node   string
		status api.PodStatus
		state  string
		want   string // reason, message and a part of the fix
	}{
		"oom": {
			"w1",
			api.PodStatus{
				Phase: api.PhaseRunning,
				Containers: container(api.ContainerStatus{
					State: api.ContainerWaiting,
					Last:  &api.Exit{Code: 137, OOM: true},
				}),
			},
			api.StateFailing,
			"out_of_memory: main was killed for exceeding its memory limit of 64Mi: Raise memory",
		},
		"crash loop": {
			"w1",
			api.PodStatus{
				Phase: api.PhaseRunning,
				Fatal: &api.Cause{
					Reason:   "crash_loop",
					Message:  "main exited with code 7 three times",
					ExitCode: new(7),
				},
				Containers: container(api.ContainerStatus{Restarts: 2}),
			},
			api.StateFailing,
			"crash_loop: main exited with code 7 three times: clusterd logs pod/web-1 -n shop --previous",
		},
		"sidecar": {
			"w1",
			api.PodStatus{
				Phase: api.PhaseRunning,
				Fatal: &api.Cause{Reason: "crash_loop", Message: "proxy exited", Container: "proxy"},
			},
			api.StateFailing,
			"crash_loop: proxy exited: clusterd logs pod/web-1 -n shop -c proxy",
		},
		"failed": {
			"w1",
			api.PodStatus{
				Phase: api.PhaseFailed,
				Fatal: &api.Cause{Reason: "exited", Message: "main exited with code 3"},
			},
			api.StateFailing,
			"exited: main exited with code 3: clusterd logs pod/web-1 -n shop",
		},
		"full scratch": {
			"w1",
			api.PodStatus{
				Phase: api.PhaseRunning,
				Fatal: &api.Cause{
					Reason:      "crash_loop",
					Message:     "main exited with code 1 with its scratch space at /tmp (16Mi) full",
					StorageFull: true,
					ExitCode:    new(1),
				},
			},
			api.StateFailing,
			"crash_loop: main exited with code 1 with its scratch space at /tmp (16Mi) full: Enlarge the volume",
		},
		"exited": {
			"w1",
			api.PodStatus{
				Phase:      api.PhaseRunning,
				Containers: container(api.ContainerStatus{State: api.ContainerWaiting, Last: &api.Exit{Code: 3}}),
			},
			api.StateFailing,
			"exited: main exited with code 3: clusterd logs pod/web-1 -n shop",
		},
		"probe": {
			"w1",
			api.PodStatus{Phase: api.PhaseRunning, Reason: "unhealthy", Message: "GET / answers 500", ReadyAt: api.Now()},
			api.StateFailing,
			"unhealthy: GET / answers 500: clusterd logs pod/web-1",
		},
		"unschedulable": {
			"",
			api.PodStatus{Phase: api.PhasePending, Reason: api.ReasonUnschedulable, Message: "no node fits: 1 is cordoned"},
			api.StateWaiting,
			"unschedulable: no node fits: 1 is cordoned: Add a node",
		},
		"secret": {
			"w1",
			api.PodStatus{Phase: api.PhaseStarting, Reason: "missing_secret", Message: "secret db does not exist"},
			api.StateWaiting,
			"missing_secret: secret db does not exist: Create it",
		},
		"image": {
			"w1",
			api.PodStatus{
				Phase: api.PhaseStarting,
				Fatal: &api.Cause{Reason: "image_unavailable", Message: "nginx:9 is not there"},
			},
			api.StateFailing,
			"image_unavailable: nginx:9 is not there: ",
		},
		"refused": {
			"w1",
			api.PodStatus{Phase: api.PhaseStarting, Reason: "pull_refused", Message: "the registry wants a login"},
			api.StateWaiting,
			"pull_refused: the registry wants a login: ",
		},
		"disk": {
			"w1",
			api.PodStatus{Phase: api.PhaseStarting, Reason: "disk_full", Message: "no space left on w1"},
			api.StateWaiting,
			"disk_full: no space left on w1: disk",
		},
		"volume": {
			"",
			api.PodStatus{
				Phase:    api.PhasePending,
				Reason:   api.ReasonUnschedulable,
				DataNode: "w2",
				Message:  "no node fits: volume data is on node w2 and not on 2 others, 1 is dead",
			},
			api.StateWaiting,
			"unschedulable: no node fits: volume data is on node w2 and not on 2 others, 1 is dead: " +
				"bring the node back",
		},
		"room": {
			"",
			api.PodStatus{Phase: api.PhasePending, Reason: api.ReasonPreempting, Message: "waits for room on node w1"},
			api.StateWaiting,
			"preempting: waits for room on node w1: No action needed",
		},
		"lost": {
			"w1",
			api.PodStatus{Phase: api.PhaseLost, Reason: "node_dead", Message: "node w1 is dead"},
			api.StateFailing,
			"node_dead: node w1 is dead: ",
		},
		"pulling": {
			"w1",
			api.PodStatus{Phase: api.PhaseStarting, Reason: "pulling", Message: "pulling nginx:1"},
			api.StateProgressing,
			"",
		},
		"new": {"", api.PodStatus{}, api.StateProgressing, ""},
		"ready": {
			"w1",
			api.PodStatus{
				Phase:      api.PhaseRunning,
				Ready:      true,
				Containers: container(api.ContainerStatus{Ready: true, Last: &api.Exit{Code: 1}}),
			},
			api.StateHealthy,
			"",
		},
		"killed worker": {
			"w1",
			api.PodStatus{
				Phase:      api.PhaseRunning,
				Ready:      true,
				Containers: container(api.ContainerStatus{State: api.ContainerRunning, Ready: true, OOMKills: 12}),
			},
			api.StateHealthy,
			"out_of_memory: a process in container main was killed for exceeding its memory limit of 64Mi " +
				"(12 since the pod started): Raise memory",
		},
		"killed worker of a container that is not ready": {
			"w1",
			api.PodStatus{
				Phase: api.PhaseRunning,
				Containers: container(api.ContainerStatus{
					State:    api.ContainerRunning,
					Reason:   api.ReasonOutOfMemory,
					Message:  "a process was killed",
					OOMKills: 12,
				}),
			},
			api.StateFailing,
			"out_of_memory: a process was killed: Raise memory",
		},
		"unknown host": {
			"w1",
			api.PodStatus{
				Phase: api.PhaseRunning,
				Containers: container(api.ContainerStatus{
					State:       api.ContainerRunning,
					Reason:      api.ReasonUnhealthy,
					Message:     "main fails its check",
					CheckStatus: 400,
				}),
			},
			api.StateFailing,
			"unhealthy: main fails its check: health.headers",
		},
		"done": {"w1", api.PodStatus{Phase: api.PhaseSucceeded}, api.StateEnded, ""},
	} {
		t.Run(name, func(t *testing.T) {
			p := &api.Pod{
				Meta:   api.Meta{Name: "web-1", Namespace: "shop"},
				Spec:   api.PodSpec{Node: c.node},
				Status: c.status,
			}
			p.Spec.Memory = "64Mi"

			x := why(p)
			if x.State != c.state || x.Summary == "" {
				t.Errorf("state is %s with summary %q, want state %s and a summary", x.State, x.Summary, c.state)
			}

			if c.want == "" {
				if len(x.Causes) > 0 {
					t.Errorf("causes are %+v, want none", x.Causes)
				}

				return
			}

			if len(x.Causes) != 1 {
				t.Fatalf("got %d causes, want 1", len(x.Causes))
			}

			b := x.Causes[0]
			cut := strings.LastIndex(c.want, ": ")
			if fmt.Sprintf("%s: %s", b.Reason, b.Message) != c.want[:cut] || !strings.Contains(b.Fix, c.want[cut+2:]) ||
				b.Pod != "web-1" {
				t.Errorf("cause is %+v, want %q", b, c.want)
			}

			previous := strings.Contains(b.Fix, "--previous")
			if previous != (c.status.Containers[api.MainContainer].Restarts > 0) {
				t.Errorf("fix is %q: --previous must be there only for a restarted container", b.Fix)
			}

			if text := strings.Join(CauseLines(&b.Cause), "\n"); !strings.Contains(text, b.Message) {
				t.Errorf("CauseLines returned %q, want the message %q in it", text, b.Message)
			}
		})
	}
}

// TestApp requires the cause of the rollout first, then failing pods, then waiting pods,
// and each cause once.
func TestApp(t *testing.T) {
	fatal := &api.Cause{Reason: "crash_loop", Message: "main exited with code 7 three times", Pod: "web-2"}
	failing := &api.Pod{
		Meta:   api.Meta{Name: "web-2", Namespace: "shop"},
		Spec:   api.PodSpec{Node: "w1"},
		Status: api.PodStatus{Phase: api.PhaseRunning, Fatal: fatal},
	}
	unplaced := &api.Pod{
		Meta:   api.Meta{Name: "web-1", Namespace: "shop"},
		Status: api.PodStatus{Reason: api.ReasonUnschedulable, Message: "no node fits: 1 is draining"},
	}
	leaving := &api.Pod{
		Meta:   api.Meta{Name: "web-0", Namespace: "shop", DeletedAt: new(time.Time)},
		Status: api.PodStatus{Fatal: fatal},
	}

	app := func(phase api.RolloutPhase, cause *api.Cause, ready int, history ...api.Rollout) *api.App {
		a := &api.App{Meta: api.Meta{Name: "web", Namespace: "shop", Generation: 2}}
		a.Effective.Replicas = new(2)
		a.Status = api.AppStatus{
			ObservedGeneration: 2,
			Ready:              ready,
			Rollout:            api.Rollout{Generation: 2, Phase: phase, Cause: cause},
			History:            history,
		}

		return a
	}
	lastConfig := app(api.RolloutComplete, nil, 2)
	template := api.PodTemplate{
		Container: api.Container{
			ContainerSettings: api.ContainerSettings{Configs: map[string]string{"LEVEL": "web/level"}},
		},
	}
	listVersions := func([]api.ContentUse) []api.ContentCandidate {
		return []api.ContentCandidate{{Hash: "a", Keys: []string{"level"}}}
	}
	lastConfig.Status.Missing = api.ResolveContents(template, listVersions).Outdated

	for name, c := range map[string]struct {
		app     *api.App
		pods    []*api.Pod
		state   string
		summary string
		causes  []api.Reason
	}{
		"healthy": {app(api.RolloutComplete, nil, 2), nil, api.StateHealthy, "2 of 2 pods are ready", nil},
		"failed": {
			app(api.RolloutFailed, fatal, 0),
			[]*api.Pod{unplaced, failing, leaving},
			api.StateFailing,
			"generation 2 failed",
			[]api.Reason{"crash_loop", api.ReasonUnschedulable},
		},
		"rolled back": {
			app(api.RolloutComplete, nil, 2, api.Rollout{Generation: 1, Phase: api.RolloutRolledBack, Cause: fatal}),
			nil,
			api.StateHealthy,
			"Generation 1 failed and was rolled back",
			[]api.Reason{"crash_loop"},
		},
		"waits": {
			app(api.RolloutInProgress, nil, 1),
			[]*api.Pod{unplaced},
			api.StateWaiting,
			"rolling out generation 2",
			[]api.Reason{api.ReasonUnschedulable},
		},
		"last config": {
			lastConfig,
			nil,
			api.StateHealthy,
			"2 of 2 pods are ready",
			[]api.Reason{api.ReasonPreviousVersion},
		},
		"in progress": {app(api.RolloutInProgress, nil, 1), nil, api.StateProgressing, "1 of 2 pods are ready", nil},
	} {
		t.Run(name, func(t *testing.T) {
			x := why(c.app, withPods(c.pods)...)
			var got []api.Reason
			for _, b := range x.Causes {
				got = append(got, b.Reason)
			}

			if x.State != c.state || !strings.Contains(x.Summary, c.summary) || !slices.Equal(got, c.causes) {
				t.Errorf("state %s, summary %q, causes %v; want state %s, summary with %q, causes %v",
					x.State, x.Summary, got, c.state, c.summary, c.causes)
			}

			// Nodes keep the log of a pod that a rollback has deleted.
			for _, b := range x.Causes {
				if strings.Contains(b.Fix, "clusterd logs pod/"+b.Pod) != (b.Reason == "crash_loop") {
					t.Errorf("fix of %s is %q, want a log only for a program that has run", b.Reason, b.Fix)
				}
			}
		})
	}
}

// TestJobOnDeadNode checks that nobody is told to wait for another pod if the run has failed.
func TestJobOnDeadNode(t *testing.T) {
	pod := &api.Pod{
		Meta:   api.Meta{Name: "once-1", Namespace: "shop"},
		Spec:   api.PodSpec{Node: "w1", Job: "once", Run: "once-1"},
		Status: api.PodStatus{Phase: api.PhaseLost, Reason: api.ReasonNodeDead, Message: "node w1 is dead"},
	}
	job := &api.Job{
		Meta:   api.Meta{Name: "once", Namespace: "shop"},
		Status: api.JobStatus{Runs: []api.Run{{Name: "once-1", Phase: api.RunFailed, Cause: PodFailure(pod)}}},
	}

	fix := why(job, pod).Causes[0].Fix
	if !strings.HasSuffix(fix, "clusterd job run once -n shop") {
		t.Errorf("fix of the failed run = %q, want the command that starts another one", fix)
	}

	if fix := why(pod).Causes[0].Fix; !strings.HasSuffix(fix, "clusterd why job/once -n shop") {
		t.Errorf("fix of its pod = %q, want the command that explains the job", fix)
	}

	job.Status.Runs[0].Phase = api.RunRunning

	fix = why(job, pod).Causes[0].Fix
	if want := "wait until its pods are replaced"; !strings.Contains(fix, want) {
		t.Errorf("fix of a run that tries again = %q, want %q in it", fix, want)
	}
}

// TestRepeatedExitsAreOneCause requires one cause for a container that keeps exiting, though
// the rollout and the pod report different counts. Another container has its own cause.
func TestRepeatedExitsAreOneCause(t *testing.T) {
	loop := func(container string, times int) *api.Cause {
		return &api.Cause{
			Reason:    "crash_loop",
			Message:   fmt.Sprintf("%s exited with code 7, %d times in a row", container, times),
			Pod:       "web-1",
			Container: container,
			ExitCode:  new(7),
		}
	}
	app := &api.App{
		Meta:      api.Meta{Name: "web", Namespace: "shop"},
		Effective: api.AppSpec{Replicas: new(1)},
		Status:    api.AppStatus{Rollout: api.Rollout{Phase: api.RolloutFailed, Cause: loop("main", 3)}},
	}
	pod := &api.Pod{
		Meta:   api.Meta{Name: "web-1", Namespace: "shop"},
		Status: api.PodStatus{Phase: api.PhaseRunning, Fatal: loop("main", 6)},
	}
	other := &api.Pod{
		Meta:   api.Meta{Name: "web-1", Namespace: "shop"},
		Status: api.PodStatus{Phase: api.PhaseRunning, Fatal: loop("log", 3)},
	}

	x := why(app, pod, other)
	var got []string
	for _, b := range x.Causes {
		got = append(got, b.Message)
	}

	want := "main exited with code 7, 3 times in a row; log exited with code 7, 3 times in a row"
	if strings.Join(got, "; ") != want {
		t.Errorf("causes are %q, want %q", got, want)
	}
}

// TestAppInBackoffNamesItsLastFailure covers pods that cannot start: they are removed at once.
func TestAppInBackoffNamesItsLastFailure(t *testing.T) {
	const blocked = "web-1 cannot run and is replaced: html is a symbolic link"

	inquiry := newInquiry()
	inquiry.Events = []api.Event{
		{Warning: true, Reason: api.ReasonReplaced, Message: "web-0 is lost and is replaced"},
		{Warning: true, Reason: api.ReasonReplaced, Message: blocked},
		{Reason: api.ReasonRestored, Message: "another event"},
	}

	app := &api.App{}
	app.Effective.Replicas = new(1)
	app.Status.Rollout.Phase = api.RolloutComplete
	app.Status.Failures = 2
	app.Status.FailedAt = api.Now()

	got := ask(inquiry, app)
	if got.State != api.StateFailing || len(got.Causes) != 1 || got.Causes[0].Message != blocked {
		t.Errorf("without a pod: got %+v, want a failing app with the cause %q", got, blocked)
	}

	app.Status.Replicas = 1

	if got := ask(inquiry, app); got.Causes[0].Message == blocked {
		t.Errorf("with a replacement: got the causes %+v, want none about the earlier pod", got.Causes)
	}
}

func TestMajorityOnOneNode(t *testing.T) {
	for nodes, want := range map[string]bool{"a": false, "a b c": false, "a a b b": false, "a b a": true} {
		var pods []*api.Pod
		for i, node := range strings.Fields(nodes) {
			pods = append(pods, &api.Pod{
				Spec:   api.PodSpec{Node: node, Ordinal: &i},
				Status: api.PodStatus{Phase: api.PhaseRunning, Ready: true},
			})
		}

		app := &api.App{Effective: api.AppSpec{Replicas: new(len(pods))}, Status: api.AppStatus{Ready: len(pods)}}

		x := why(app, withPods(pods)...)
		if got := strings.Contains(x.Summary, "node a has the majority"); got != want {
			t.Errorf("members on %s: got %q, want a warning: %t", nodes, x.Summary, want)
		}
	}
}
