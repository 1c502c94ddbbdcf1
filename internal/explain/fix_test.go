package explain

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestFixFollowsTheFieldsOfTheCause(t *testing.T) {
	for want, cause := range map[string]api.Cause{
		"Raise memory":       {Reason: api.ReasonOutOfMemory},
		"Set memory":         {Reason: api.ReasonDeadline, OOM: true, NodeOOM: true, CheckStatus: 400},
		"health.headers":     {Reason: api.ReasonDeadline, CheckStatus: 403},
		"X-Forwarded-Proto":  {Reason: api.ReasonUnhealthy, CheckStatus: 301},
		"Enlarge the volume": {Reason: api.ReasonCrashLoop, StorageFull: true},
		"logs pod/web-1":     {Reason: api.ReasonCrashLoop, Pod: "web-1"},
		"Only node w2 has":   {Reason: api.ReasonUnschedulable, DataNode: "w2"},
		"Add a node":         {Reason: api.ReasonUnschedulable},
	} {
		t.Run(want, func(t *testing.T) {
			if got := fixOf(cause, subject{}).Fix; !strings.Contains(got, want) {
				t.Errorf("fix of %+v is %q, want %q in it", cause, got, want)
			}
		})
	}
}

// The message of such a cause has the node's advice, which a general fix would contradict.
func TestRefusedStartHasOnlyTheAdviceOfItsNode(t *testing.T) {
	const advice = "set security.user"

	for _, reason := range []api.Reason{api.ReasonCannotStart, api.ReasonImageUnavailable, api.ReasonPullRefused} {
		pod := &api.Pod{}
		pod.Status.Fatal = &api.Cause{Reason: reason, Message: "main cannot start; " + advice}

		cause := why(pod).Causes[0]
		if !strings.Contains(cause.Message, advice) || cause.Fix != "" {
			t.Errorf("%s: got the message %q and the fix %q, want only the advice", reason, cause.Message, cause.Fix)
		}
	}
}

func TestPodThatAwaitsANodeLeadsToTheProblemOfTheNode(t *testing.T) {
	pod := &api.Pod{Status: api.PodStatus{AwaitsNode: true}}

	const want = "clusterd describe node"
	if got := fixOf(api.Cause{Reason: api.ReasonUnschedulable}, subject{pod: pod}).Fix; !strings.Contains(got, want) {
		t.Errorf("fix is %q, want %q in it", got, want)
	}
}

func TestMissingCapabilityComesBeforeTheNodeOfAVolume(t *testing.T) {
	pod := &api.Pod{Status: api.PodStatus{Lacks: api.CapabilityLease}}

	const want = "the capability lease, or remove stateful"

	got := fixOf(api.Cause{Reason: api.ReasonUnschedulable, DataNode: "w2"}, subject{pod: pod}).Fix
	if !strings.Contains(got, want) {
		t.Errorf("fix is %q, want %q in it", got, want)
	}
}

func TestPinnedPodIsNotPromisedAReplacement(t *testing.T) {
	for onIsolation, want := range map[string]string{
		"":               "confirm-off w3",
		api.KeepIsolated: "confirm-off w3",
		api.StopIsolated: "wait until its pods are replaced",
	} {
		pod := &api.Pod{
			Meta:   api.Meta{Name: "db-0"},
			Spec:   api.PodSpec{Node: "w3", OnIsolation: onIsolation},
			Status: api.PodStatus{Phase: api.PhaseRunning, Reason: api.ReasonUnreachable},
		}

		x := whyWith(&api.App{}, pod)

		if got := x.Causes[len(x.Causes)-1].Fix; !strings.Contains(got, want) {
			t.Errorf("fix with on_isolation %q is %q, want %q in it", onIsolation, got, want)
		}
	}
}

func TestOnlyPodThatAwaitsAPoolIsStarting(t *testing.T) {
	now := time.Now()
	settled := &api.AppStatus{Rollout: api.Rollout{EndedAt: now}}
	pod := &api.Pod{Meta: api.Meta{CreatedAt: now}}
	pod.Status = api.PodStatus{Reason: api.ReasonUnschedulable, AwaitsPool: true}

	cluster := newCluster(now, listDependencies()...)
	cluster.reset(nil)

	if got := cluster.tallyPods(settled, []*api.Pod{pod}); got.starting != 1 {
		t.Errorf("got %+v, want a starting pod", got)
	}

	fix := fixOf(api.Cause{Reason: api.ReasonUnschedulable}, subject{pod: pod}).Fix
	if !strings.Contains(fix, "nodepools") {
		t.Errorf("fix is %q, want that it names the pools", fix)
	}

	pod.Status = api.PodStatus{Reason: api.ReasonUnschedulable, AwaitsNode: true}
	if got := cluster.tallyPods(settled, []*api.Pod{pod}); got.starting != 0 {
		t.Errorf("got %+v without a pool, want no starting pod", got)
	}
}
