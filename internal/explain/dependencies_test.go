package explain

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// noDependencies finds neither nodes nor volumes.
var noDependencies = Dependencies{
	Node:   func(string) *api.Node { return nil },
	Volume: func(string, string) *api.Volume { return nil },
}

// unhealthyDependencies has the draining node w1, the healthy node w2, the node w3 that has left, and the
// volumes fine, lost and small.
var unhealthyDependencies = Dependencies{
	Node: func(name string) *api.Node {
		n := &api.Node{Meta: api.Meta{Name: name}}
		n.Status.Health.Verdict = api.VerdictReady

		switch name {
		case "w1":
			n.Spec.Drain = &api.Drain{}
			n.Effective.Drain = &api.Drain{}
		case "w3":
			n.Status.Health = api.NodeHealth{Verdict: api.VerdictLeft, Message: "it left the cluster"}
		case "full":
			n.Status.Problems = []api.NodeProblem{{Reason: api.ReasonDiskFull}}
			n.Status.Health = api.NodeHealth{
				Verdict: api.VerdictNotReady,
				Reason:  api.ReasonDiskFull,
				Message: "namespace blog has 900Mi of pulled images",
			}
		}

		return n
	},
	Volume: func(_, name string) *api.Volume {
		switch name {
		case "fine":
			return &api.Volume{Status: api.VolumeStatus{Node: "w2"}}
		case "moves":
			return &api.Volume{Status: api.VolumeStatus{Node: "w1", Move: api.VolumeMove{Step: api.MoveCopying}}}
		case "lost":
			return &api.Volume{Status: api.VolumeStatus{Phase: api.VolumeLost, Node: "w9"}}
		case "small":
			return &api.Volume{
				Effective: api.VolumeSpec{Size: "256Mi"},
				Status: api.VolumeStatus{
					Node: "w1",
					Data: api.VolumeData{Size: "64Mi", Reason: api.ReasonNodeError, Message: "disk full"},
				},
			}
		}

		return nil
	},
}

// newPodOn returns a pod that mounts volumes. It is ready on the node, or pending if that is "".
func newPodOn(node string, volumes ...string) *api.Pod {
	pod := &api.Pod{Meta: api.Meta{Name: "web-1", Namespace: "shop"}, Spec: api.PodSpec{Node: node}}
	if node != "" {
		pod.Status = api.PodStatus{Ready: true, Phase: api.PhaseRunning}
	}

	pod.Spec.Mounts = map[string]api.Mount{}
	for _, volume := range volumes {
		pod.Spec.Mounts["/"+volume] = api.Mount{Volume: volume}
	}

	return pod
}

// TestDependencies requires that a problem outside a pod is a cause about the object that
// has the problem, with a fix.
func TestDependencies(t *testing.T) {
	const draining = "node/w1 draining: node w1 is draining: " +
		"each pod moves to another node when its replacement is ready"

	meta := api.Meta{Name: "web", Namespace: "shop"}
	noQuota := &api.Cause{Reason: api.ReasonQuota, Message: "no cpu left"}
	exited := &api.Cause{Reason: api.ReasonExited, Message: "main exited with code 1", Pod: "p"}

	explainApp := func(status api.AppStatus, pods ...*api.Pod) api.Explanation {
		return App(&api.App{Meta: meta, Status: status}, pods, unhealthyDependencies)
	}
	explainJob := func(status api.JobStatus, pods ...*api.Pod) api.Explanation {
		return Job(&api.Job{Meta: meta, Status: status}, pods, unhealthyDependencies)
	}

	for name, test := range map[string]struct {
		got    api.Explanation
		state  string
		causes []string
	}{
		"canary is held": {
			got: explainApp(api.AppStatus{
				Message: "canary of 1 is healthy",
				Rollout: api.Rollout{Phase: api.RolloutInProgress, HeldSince: time.Unix(1, 0)},
			}),
			state:  api.StateWaiting,
			causes: []string{"app/shop/web canary_held: canary of 1 is healthy"},
		},
		"app lacks quota": {
			got:    explainApp(api.AppStatus{Refused: noQuota}),
			state:  api.StateWaiting,
			causes: []string{"namespace/shop quota: no cpu left"},
		},
		"pods are refused": {
			got:    explainApp(api.AppStatus{Refused: &api.Cause{Reason: api.ReasonRefused, Message: "not allowed"}}),
			state:  api.StateWaiting,
			causes: []string{"app/shop/web refused: not allowed"},
		},
		"job lacks quota": {
			got:    explainJob(api.JobStatus{Refused: noQuota, Runs: []api.Run{{Name: "1", Phase: api.RunRunning}}}),
			state:  api.StateWaiting,
			causes: []string{"namespace/shop quota: no cpu left"},
		},
		"job has failed": {
			got: explainJob(api.JobStatus{Runs: []api.Run{
				{Name: "3", Phase: api.RunSkipped},
				{Name: "2", Phase: api.RunFailed, Message: "too often", Cause: exited},
			}}, newPodOn("w1")),
			state:  api.StateFailing,
			causes: []string{"job/shop/web exited: main exited with code 1"},
		},
		"app on a draining node": {
			got:    explainApp(api.AppStatus{}, newPodOn("w1")),
			state:  api.StateProgressing,
			causes: []string{draining},
		},
		"pod on a draining node": {
			got:    Pod(newPodOn("w1"), unhealthyDependencies),
			state:  api.StateProgressing,
			causes: []string{draining},
		},
		"node has left": {
			got:    Pod(newPodOn("w3"), unhealthyDependencies),
			state:  api.StateHealthy,
			causes: []string{"node/w3 node_left: node w3: it left the cluster"},
		},
		"full disk names no other team": {
			got:   Pod(newPodOn("full"), unhealthyDependencies),
			state: api.StateHealthy,
			causes: []string{
				"node/full disk_full: node full: " +
					"its disk is full. An administrator sees what uses it with clusterd status",
			},
		},
		"volume is too small": {
			got:    Pod(newPodOn("w2", "small"), unhealthyDependencies),
			state:  api.StateHealthy,
			causes: []string{"volume/shop/small volume_size: volume small has size 64Mi instead of 256Mi: disk full"},
		},
		"volumes are missing and lost": {
			got:   Pod(newPodOn("", "gone", "lost", "fine"), unhealthyDependencies),
			state: api.StateWaiting,
			causes: []string{
				"volume/shop/gone volume: volume gone does not exist",
				"volume/shop/lost volume: volume lost is unavailable: its node w9 is dead or was removed",
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			if test.got.State != test.state {
				t.Errorf("state = %s, want %s", test.got.State, test.state)
			}

			var causes []string
			for _, c := range test.got.Causes {
				causes = append(causes, fmt.Sprintf("%s %s: %s", c.Object, c.Reason, c.Message))
				if c.Fix == "" {
					t.Errorf("cause %s has no fix", c.Reason)
				}
			}

			if !slices.Equal(causes, test.causes) {
				t.Errorf("causes = %q, want %q", causes, test.causes)
			}
		})
	}
}

func TestSleepingAppThatCannotWakeIsNotHealthy(t *testing.T) {
	for volume, want := range map[string]string{
		"fine":  "",
		"moves": "", // its drained node takes the pod
		"gone":  "cannot wake: volume gone does not exist",
		"lost":  "cannot wake: volume lost is unavailable",
		"small": "cannot wake: volume small is on node w1, which is draining",
	} {
		app := &api.App{Status: api.AppStatus{Sleep: api.Sleep{Since: time.Unix(1, 0)}}}
		app.Effective.Scale = &api.Scale{Min: new(0), Max: 1}
		app.Effective.Mounts = map[string]api.Mount{"/data": {Volume: volume}}

		service := &api.Service{
			Effective: api.ServiceSpec{Ports: map[string]api.ServicePort{"http": {Port: 80}}},
			Status:    api.ServiceStatus{Reason: api.ReasonSleeping},
		}
		route := &api.Route{Effective: api.RouteSpec{Hosts: []string{"shop.test"}, Service: "web"}}
		state := RouteState{
			Services: map[string]*api.Service{"web": service},
			Backends: map[string]Backend{"web": {App: app}},
			Edges:    api.RouteEdges{Serving: []string{"w2"}},
		}

		for _, got := range []api.Explanation{
			App(app, nil, unhealthyDependencies),
			Service(service, Backend{App: app}, nil, unhealthyDependencies),
			Route(route, state, unhealthyDependencies),
		} {
			if (got.State == api.StateHealthy) != (want == "") || !strings.Contains(got.Summary, want) {
				t.Errorf(
					"%s with the volume %s: got %s: %s, want %q",
					got.Object.Kind,
					volume,
					got.State,
					got.Summary,
					want,
				)
			}
		}
	}
}

func TestDrainWithAStuckReplacementNeedsAction(t *testing.T) {
	for reason, want := range map[api.Reason]string{
		api.ReasonPulling:     "No action needed",
		api.ReasonPullRefused: "Pod web-2 is not ready",
	} {
		replacement := newPodOn("w2")
		replacement.Meta.Name = "web-2"
		replacement.Spec.App = "web"
		replacement.Status = api.PodStatus{Phase: api.PhaseStarting, Reason: reason}

		causes := App(&api.App{}, []*api.Pod{newPodOn("w1"), replacement}, unhealthyDependencies).Causes
		if got := causes[len(causes)-1].Fix; !strings.HasPrefix(got, want) {
			t.Errorf("%s: got the advice %q, want %q", reason, got, want)
		}
	}
}

func TestDrainBetweenFailedReplacementsNeedsAction(t *testing.T) {
	deps := unhealthyDependencies
	deps.Events = []api.Event{{Reason: api.ReasonReplaced, Message: "web-2 cannot run: the token has expired"}}
	app := &api.App{Status: api.AppStatus{Replicas: 1, Ready: 1, Failures: 3, FailedAt: api.Now()}}

	causes := App(app, []*api.Pod{newPodOn("w1")}, deps).Causes
	if len(causes) != 2 || !strings.HasPrefix(causes[0].Fix, "A pod has failed") ||
		causes[1].Message != deps.Events[0].Message {
		t.Errorf("got %+v, want a drain that needs action, and the cause of the last pod", causes)
	}
}

func TestFailedPullIsOneCauseWithItsNextTry(t *testing.T) {
	cause := api.Cause{Reason: api.ReasonImageUnavailable, Pod: "web-1", Container: "main", Message: "no such image"}
	app := &api.App{Status: api.AppStatus{Rollout: api.Rollout{Phase: api.RolloutFailed, Cause: new(cause)}}}

	cause.Message += " (next try at 10:28:33 UTC)"
	pod := newPodOn("w2")
	pod.Status = api.PodStatus{Phase: api.PhaseStarting, Fatal: &cause}

	got := App(app, []*api.Pod{pod}, unhealthyDependencies).Causes
	if len(got) != 1 || got[0].Message != cause.Message {
		t.Errorf("got %+v, want only %q", got, cause.Message)
	}
}
