package explain

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// listDependencies returns the draining node w1, the healthy node w2, the node w3 that has left, a node with a full
// disk, and the volumes fine, moves, lost and small.
func listDependencies() []api.Any {
	node := func(name string, health api.NodeHealth) *api.Node {
		return &api.Node{Meta: api.Meta{Name: name}, Status: api.NodeStatus{Health: health}}
	}
	volume := func(name string, status api.VolumeStatus) *api.Volume {
		status.Phase = cmp.Or(status.Phase, api.VolumeBound)
		return &api.Volume{Meta: api.Meta{Namespace: "shop", Name: name}, Status: status}
	}

	draining := node("w1", api.NodeHealth{Verdict: api.VerdictReady})
	draining.Spec.Drain = &api.Drain{}
	draining.Effective.Drain = &api.Drain{}

	small := volume("small", api.VolumeStatus{
		Node: "w1",
		Data: api.VolumeData{Size: "64Mi", Reason: api.ReasonNodeError, Message: "disk full"},
	})
	small.Effective.Size = "256Mi"

	return []api.Any{
		draining,
		node("w2", api.NodeHealth{Verdict: api.VerdictReady}),
		node("w3", api.NodeHealth{Verdict: api.VerdictLeft, Message: "it left the cluster"}),
		node("full", api.NodeHealth{
			Verdict: api.VerdictNotReady,
			Reason:  api.ReasonDiskFull,
			Message: "namespace blog has 900Mi of pulled images",
		}),
		volume("fine", api.VolumeStatus{Node: "w2"}),
		volume("moves", api.VolumeStatus{Node: "w1", Move: api.VolumeMove{Step: api.MoveCopying}}),
		volume("lost", api.VolumeStatus{Phase: api.VolumeLost, Node: "w9"}),
		small,
	}
}

// whyWith explains an object with pods among listDependencies.
func whyWith(o api.Any, pods ...*api.Pod) api.Explanation {
	return why(o, withPods(pods, listDependencies()...)...)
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
		return whyWith(&api.App{Meta: meta, Status: status}, pods...)
	}
	explainJob := func(status api.JobStatus, pods ...*api.Pod) api.Explanation {
		return whyWith(&api.Job{Meta: meta, Status: status}, pods...)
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
			state:  api.StateFailing,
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
			got:    whyWith(newPodOn("w1")),
			state:  api.StateProgressing,
			causes: []string{draining},
		},
		"node has left": {
			got:    whyWith(newPodOn("w3")),
			state:  api.StateHealthy,
			causes: []string{"node/w3 node_left: node w3: it left the cluster"},
		},
		"full disk names no other team": {
			got:   whyWith(newPodOn("full")),
			state: api.StateHealthy,
			causes: []string{
				"node/full disk_full: node full: " +
					"its disk is full. An administrator sees what uses it with clusterd status",
			},
		},
		"volume is too small": {
			got:    whyWith(newPodOn("w2", "small")),
			state:  api.StateHealthy,
			causes: []string{"volume/shop/small volume_size: volume small has size 64Mi instead of 256Mi: disk full"},
		},
		"volumes are missing and lost": {
			got:   whyWith(newPodOn("", "gone", "lost", "fine")),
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
		"moves": "volume moves moves", // its drained node takes the pod
		"gone":  "cannot wake: volume gone does not exist",
		"lost":  "cannot wake: volume lost is unavailable",
		"small": "cannot wake: volume small is on node w1, which is draining",
	} {
		meta := api.Meta{Namespace: "shop", Name: "web"}
		app := &api.App{Meta: meta, Status: api.AppStatus{Sleep: api.Sleep{Since: time.Unix(1, 0)}}}
		app.Effective.Scale = &api.Scale{Min: new(0), Max: 1}
		app.Effective.Mounts = map[string]api.Mount{"/data": {Volume: volume}}

		service := &api.Service{
			Meta:      meta,
			Spec:      api.ServiceSpec{App: "web"},
			Effective: api.ServiceSpec{Ports: map[string]api.ServicePort{"http": {Port: 80}}},
			Status:    api.ServiceStatus{Reason: api.ReasonSleeping},
		}
		route := &api.Route{Meta: meta, Effective: api.RouteSpec{Hosts: []string{"shop.test"}, Service: "web"}}
		for _, o := range []api.Any{app, service, route} {
			got := why(o, append(listDependencies(), app, service)...)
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

		causes := whyWith(&api.App{Meta: api.Meta{Namespace: "shop", Name: "web"}}, newPodOn("w1"), replacement).Causes
		if got := causes[len(causes)-1].Fix; !strings.HasPrefix(got, want) {
			t.Errorf("%s: got the advice %q, want %q", reason, got, want)
		}
	}
}

func TestDrainBetweenFailedReplacementsNeedsAction(t *testing.T) {
	inquiry := newInquiry()
	inquiry.Events = []api.Event{{Reason: api.ReasonReplaced, Message: "web-2 cannot run: the token has expired"}}
	app := &api.App{Status: api.AppStatus{Replicas: 1, Ready: 1, Failures: 3, FailedAt: api.Now()}}

	causes := ask(inquiry, app, append(listDependencies(), newPodOn("w1"))...).Causes
	if len(causes) != 2 || !strings.HasPrefix(causes[0].Fix, "A pod has failed") ||
		causes[1].Message != inquiry.Events[0].Message {
		t.Errorf("got %+v, want a drain that needs action, and the cause of the last pod", causes)
	}
}

func TestFailedPullIsOneCauseWithItsNextTry(t *testing.T) {
	cause := api.Cause{Reason: api.ReasonImageUnavailable, Pod: "web-1", Container: "main", Message: "no such image"}
	app := &api.App{Status: api.AppStatus{Rollout: api.Rollout{Phase: api.RolloutFailed, Cause: new(cause)}}}

	cause.Message += " (next try at 10:28:33 UTC)"
	pod := newPodOn("w2")
	pod.Status = api.PodStatus{Phase: api.PhaseStarting, Fatal: &cause}

	got := whyWith(app, pod).Causes
	if len(got) != 1 || got[0].Message != cause.Message {
		t.Errorf("got %+v, want only %q", got, cause.Message)
	}
}
