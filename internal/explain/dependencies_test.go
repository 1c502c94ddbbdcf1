package explain

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// noDependencies finds neither nodes nor volumes.
var noDependencies = Dependencies{
	func(string) *api.Node { return nil },
	func(string, string) *api.Volume { return nil },
}

// TestDependencies requires that a problem outside a pod is a cause about the object that
// has the problem, with a fix.
func TestDependencies(t *testing.T) {
	held := &api.App{
		Meta: api.Meta{Name: "web", Namespace: "shop"},
		Status: api.AppStatus{
			Message: "canary of 1 is healthy",
			Rollout: api.Rollout{Phase: api.RolloutInProgress, HeldSince: time.Unix(1, 0)},
		},
	}
	per := &api.App{
		Meta:   api.Meta{Name: "web", Namespace: "shop"},
		Status: api.AppStatus{Refused: &api.Cause{Reason: api.ReasonQuota, Message: "no cpu left"}},
	}
	invalid := &api.App{
		Meta:   api.Meta{Name: "web", Namespace: "shop"},
		Status: api.AppStatus{Refused: &api.Cause{Reason: api.ReasonRefused, Message: "not allowed"}},
	}
	fine := &api.App{Meta: api.Meta{Name: "web", Namespace: "shop"}}
	job := &api.Job{
		Meta: api.Meta{Name: "report", Namespace: "shop"},
		Status: api.JobStatus{
			Refused: &api.Cause{Reason: api.ReasonQuota, Message: "no cpu left"},
			Runs:    []api.Run{{Name: "1", Phase: api.RunRunning}},
		},
	}
	failed := &api.Job{
		Status: api.JobStatus{
			Runs: []api.Run{
				{Name: "3", Phase: api.RunSkipped},
				{
					Name:    "2",
					Phase:   api.RunFailed,
					Message: "too often",
					Cause:   &api.Cause{Reason: "exited", Message: "main exited with code 1", Pod: "p"},
				},
			},
		},
	}
	onDrained := &api.Pod{
		Meta:   api.Meta{Name: "web-1", Namespace: "shop"},
		Spec:   api.PodSpec{Node: "w1"},
		Status: api.PodStatus{Ready: true, Phase: api.PhaseRunning},
	}
	mounts := &api.Pod{Meta: api.Meta{Name: "db-1", Namespace: "shop"}}
	mounts.Spec.Mounts = map[string]api.Mount{"/a": {Volume: "gone"}, "/b": {Volume: "lost"}, "/c": {Volume: "fine"}}
	small := &api.Volume{Status: api.VolumeStatus{Node: "w1"}}
	small.Status.Data = api.VolumeData{Size: "64Mi", Reason: api.ReasonNodeError, Message: "disk full"}
	small.Effective.Size = "256Mi"
	onSmall := &api.Pod{
		Meta:   api.Meta{Name: "db-2", Namespace: "shop"},
		Spec:   api.PodSpec{Node: "w2"},
		Status: api.PodStatus{Ready: true, Phase: api.PhaseRunning},
	}
	onSmall.Spec.Mounts = map[string]api.Mount{"/a": {Volume: "small"}}

	deps := Dependencies{
		Node: func(name string) *api.Node {
			n := &api.Node{Meta: api.Meta{Name: name}}
			switch name {
			case "w1":
				n.Effective.Drain = &api.Drain{}
			case "w3":
				n.Status.Health = api.NodeHealth{Verdict: api.VerdictLeft, Message: "it left the cluster"}
			}

			return n
		},
		Volume: func(_, name string) *api.Volume {
			return map[string]*api.Volume{
				"lost":  {Status: api.VolumeStatus{Phase: api.VolumeLost, Node: "w9"}},
				"fine":  {},
				"small": small,
			}[name]
		},
	}
	onLeft := &api.Pod{
		Meta:   api.Meta{Name: "web-2", Namespace: "shop"},
		Spec:   api.PodSpec{Node: "w3"},
		Status: api.PodStatus{Ready: true, Phase: api.PhaseRunning},
	}
	pods := func(p ...*api.Pod) []*api.Pod { return p }
	for name, c := range map[string]struct {
		x     api.Explanation
		state string
		want  string
	}{
		"canary":      {App(held, nil, deps), api.StateWaiting, "app/shop/web canary_held: canary of 1 is healthy"},
		"quota":       {App(per, nil, deps), api.StateWaiting, "namespace/shop quota: no cpu left"},
		"refused":     {App(invalid, nil, deps), api.StateWaiting, "app/shop/web refused: not allowed"},
		"job's quota": {Job(job, nil, deps), api.StateWaiting, "namespace/shop quota: no cpu left"},
		"job failed":  {Job(failed, pods(onDrained), deps), api.StateFailing, "job/ exited: main exited with code 1"},
		"drain": {
			App(fine, pods(onDrained), deps),
			api.StateProgressing,
			"node/w1 draining: node w1 is draining",
		},
		"pod's drain": {Pod(onDrained, deps), api.StateProgressing, "node/w1 draining: node w1 is draining"},
		"node left":   {Pod(onLeft, deps), api.StateHealthy, "node/w3 node_left: node w3: it left the cluster"},
		"small volume": {
			Pod(onSmall, deps),
			api.StateHealthy,
			"volume/shop/small volume_size: volume small has size 64Mi instead of 256Mi: disk full",
		},
		"volumes": {
			Pod(mounts, deps),
			api.StateWaiting,
			"volume/shop/gone volume: volume gone does not exist\nvolume/shop/lost volume: volume lost is unavailable: its node w9 is dead or was removed",
		},
	} {
		var got []string
		for _, b := range c.x.Causes {
			got = append(got, fmt.Sprintf("%s %s: %s", b.Ref, b.Reason, b.Message))
			if b.Fix == "" {
				t.Errorf("%s: cause %s has no fix", name, b.Reason)
			}
		}

		if all := strings.Join(got, "\n"); c.x.State != c.state || !strings.HasPrefix(all, c.want) {
			t.Errorf("%s: state is %s with causes %q, want %s with %q", name, c.x.State, all, c.state, c.want)
		}
	}
}
