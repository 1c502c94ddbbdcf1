package controller

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestAppFollowsItsLoad checks that replicas are added at once and removed after the window. The spec
// must not change, and constant usage must write nothing.
func TestAppFollowsItsLoad(t *testing.T) {
	var percent atomic.Int64
	percent.Store(50)
	measure := reportUsage(func(*api.Pod) int64 { return percent.Load() })

	runCluster(t, 3, measure, func(tc *testCluster) {
		const spec = `{"image":"good:%d","cpu":"100m","scale":{"min":2,"max":5,"cpu_percent":50}}`

		g := tc.applyApp("web", fmt.Sprintf(spec, 1))
		ro := tc.waitForRollout("web", g, 20*time.Second)
		tc.requirePhase(ro, api.RolloutComplete)
		tc.requireReady("", 2)

		time.Sleep(time.Minute)
		revision := tc.getApp("web").Meta.Revision
		time.Sleep(10 * time.Minute)

		if a := tc.getApp("web"); a.Meta.Revision != revision {
			t.Errorf("constant usage changes the app: revision %d after %d", a.Meta.Revision, revision)
		}

		percent.Store(100)
		tc.waitFor("more pods", time.Minute, func() bool {
			return tc.countReady("") == 4 && tc.getApp("web").Status.Desired == 4
		})

		percent.Store(50)
		time.Sleep(10 * time.Minute)

		if n := tc.countReady(""); n != 4 {
			t.Errorf("%d pods at the target, want 4", n)
		}

		percent.Store(5)
		time.Sleep(4 * time.Minute)

		if n := tc.countReady(""); n != 4 {
			t.Errorf("%d pods before the window has passed, want 4", n)
		}

		tc.waitFor("fewer pods", 3*time.Minute, func() bool { return tc.countReady("") == 2 })

		a := tc.getApp("web")
		if a.Meta.Generation != g || a.Status.Rollout.Number != 1 || a.Spec.Replicas != nil {
			t.Errorf("app = %+v, want generation %d, one rollout and no replicas in the spec", a, g)
		}

		tc.requirePhase(tc.rollOut("web", fmt.Sprintf(spec, 2), 2*time.Minute), api.RolloutComplete)
	})
}
