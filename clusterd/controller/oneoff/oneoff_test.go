package oneoff

import (
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestComputePlan(t *testing.T) {
	const long = 100 * time.Hour

	for name, tc := range map[string]struct {
		phase            api.Phase
		isDetached       bool
		age, leads       time.Duration
		stopped, removed int // of 7
	}{
		"silent client":           {api.PhaseRunning, false, time.Minute, long, 7, 0},
		"no server to renew with": {api.PhaseRunning, false, time.Hour, time.Second, 0, 0},
		"client has not returned": {api.PhasePending, false, time.Hour, time.Minute, 7, 0},
		"stream has ended":        {api.PhaseSucceeded, false, time.Second, long, 0, 7},
		"unread failure":          {api.PhaseFailed, false, time.Second, long, 0, 0},
		"recent results":          {api.PhaseFailed, true, time.Hour, long, 0, 7 - maxKept},
		"old results":             {api.PhaseSucceeded, true, retention, long, 0, 7},
	} {
		now := api.Now()
		pod := &api.Pod{
			Meta:   api.Meta{WrittenAt: now.Add(-tc.age), CreatedAt: now.Add(-tc.age)},
			Spec:   api.PodSpec{Node: "w1", OneOff: &api.OneOff{UID: "a", Detached: tc.isDetached}},
			Status: api.PodStatus{Phase: tc.phase},
		}
		state := workload.State{Pods: slices.Repeat([]*api.Pod{pod}, 7), Now: now, ResumedAt: now.Add(-tc.leads)}

		if p := computePlan("a", state); len(p.stop) != tc.stopped || len(p.finalize) != tc.removed {
			t.Errorf("%s: got %d stopped and %d removed, want %d and %d",
				name, len(p.stop), len(p.finalize), tc.stopped, tc.removed)
		}
	}
}

func TestCrashingSidecarDoesNotStopADetachedCommand(t *testing.T) {
	now := api.Now()
	pod := &api.Pod{
		Meta: api.Meta{WrittenAt: now.Add(-time.Hour)},
		Spec: api.PodSpec{Node: "w1", OneOff: &api.OneOff{UID: "a", Detached: true}},
		Status: api.PodStatus{
			Phase: api.PhaseRunning,
			Fatal: &api.Cause{Reason: api.ReasonCrashLoop, Container: "log"},
		},
	}

	if got := findStopReason(pod, "a", workload.State{Now: now}); got != "" {
		t.Errorf("the pod is stopped for %s, want that it keeps running", got)
	}
}
