package controller

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestRolloutFailsWhenPodsDoNotStop checks that a rollout fails if old pods do not stop within their grace
// period and the deadline, for each way to replace pods. The cause must name a pod and its message.
func TestRolloutFailsWhenPodsDoNotStop(t *testing.T) {
	for name, how := range map[string]string{
		"recreate": `"replicas":2,"update":{"strategy":"recreate","deadline":"1m","healthy_for":"1s"}`,
		"stateful": `"replicas":2,"stateful":{},"update":{"deadline":"1m","healthy_for":"1s"}`,
		"per_node": `"per_node":true,"update":{"deadline":"1m","healthy_for":"1s"}`,
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 2, nil, func(tc *testCluster) {
				spec := func(image string) string {
					return `{"image":"` + image + `","stop":{"grace_period":"5s"},` + how + `}`
				}
				tc.rollOut("web", spec("stuck:1"), time.Minute)

				ro := tc.rollOut("web", spec("good:2"), 80*time.Second)
				tc.requireFailure(ro, api.RolloutRolledBack, api.ReasonNotStopping)

				if ro.Cause.Pod == "" || !strings.Contains(ro.Cause.Message, "its volume is busy") {
					t.Fatalf("cause = %+v, want a pod and its message", ro.Cause)
				}

				tc.waitFor("the rollback ends", 3*time.Minute, func() bool {
					return tc.getApp("web").Status.Rollout.Phase.Terminal()
				})
			})
		})
	}
}
