package controller

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestLifeOfAnApp(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		g1 := tc.applyApp("web", `{"image":"good:1","replicas":3}`)
		if ro := tc.waitForRollout("web", g1, 20*time.Second); ro.Phase != api.RolloutComplete {
			t.Fatalf("first rollout: %+v", ro)
		}

		nodes := map[string]int{}
		for _, p := range tc.listPods() {
			nodes[p.Spec.Node]++
		}

		if len(nodes) != 3 {
			t.Errorf("three replicas run on nodes %v, want 3 nodes", nodes)
		}

		g2 := tc.applyApp("web", `{"image":"good:2","replicas":3}`)
		var ro *api.Rollout
		tc.waitFor("update", 2*time.Minute, func() bool {
			if n := tc.countReady(""); n < 3 {
				t.Fatalf("%d pods are ready during an update with surge, want 3", n)
			}

			if n := len(tc.listPods()); n > 4 {
				t.Fatalf("%d pods exist, want at most 4", n)
			}

			ro = tc.getApp("web").Status.RolloutOf(g2)

			return ro != nil && ro.Phase.Terminal()
		})

		if ro.Phase != api.RolloutComplete || tc.countReady(ro.Revision) != 3 {
			t.Fatalf("update: %+v, %d ready", ro, tc.countReady(ro.Revision))
		}

		g3 := tc.applyApp("web", `{"image":"good:2","replicas":5}`)
		if ro := tc.waitForRollout("web", g3, 10*time.Second); ro.Phase != api.RolloutComplete ||
			ro.Revision != tc.getApp("web").Status.RolloutOf(g2).Revision {
			t.Fatalf("scale: %+v", ro)
		}

		g4 := tc.applyApp("web", `{"image":"good:2","replicas":0}`)
		if ro := tc.waitForRollout("web", g4, 10*time.Second); ro.Phase != api.RolloutComplete {
			t.Fatalf("scale to zero: %+v", ro)
		}

		tc.waitFor("no pods", 10*time.Second, func() bool { return len(tc.listPods()) == 0 })
	})
}

func TestFailedUpdateRollsBack(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		spec := `{"image":"good:1","replicas":3,"env":{"A":"1"}}`
		tc.waitForRollout("web", tc.applyApp("web", spec), 20*time.Second)
		g2 := tc.applyApp("web", `{"image":"bad:1","replicas":4}`)
		var ro *api.Rollout

		took := tc.waitFor("rolled back", time.Minute, func() bool {
			if n := tc.countReady(""); n < 3 {
				t.Fatalf("%d pods are ready, want 3", n)
			}

			ro = tc.getApp("web").Status.RolloutOf(g2)

			return ro != nil && ro.Phase.Terminal()
		})
		if took > 5*time.Second {
			t.Errorf("the rollback started after %s, want at most 5s", took)
		}

		c := ro.Cause
		if ro.Phase != api.RolloutRolledBack || c == nil || c.Reason != "crash_loop" || c.Pod == "" || c.Node == "" ||
			*c.ExitCode != 7 || len(c.Log) != 1 {
			t.Fatalf("rollout %+v cause %+v", ro, c)
		}

		back := tc.waitForRollout("web", g2+1, 20*time.Second)
		a := tc.getApp("web")
		if back.Phase != api.RolloutComplete || back.Reason != "rollback of generation 2" || a.Meta.Generation != g2+1 {
			t.Fatalf("rollback %+v at generation %d", back, a.Meta.Generation)
		}

		got, err := client.Of(tc.client, api.Apps).GetDeclared(tc.ctx, tc.ns, "web")
		if err != nil || string(got.Spec) != spec {
			t.Fatalf("the declared spec is %s (error: %v), want the exact text %s", got.Spec, err, spec)
		}

		tc.waitFor("only pods of the previous revision are left", 10*time.Second, func() bool {
			return len(tc.listPods()) == 3 && tc.countReady(back.Revision) == 3
		})

		if !hasEvent(tc, "App", "web", "rolled_back") {
			t.Error("event rolled_back is missing")
		}
	})
}

// hasEvent reports whether an object has an event with the reason.
func hasEvent(tc *testCluster, kind, name string, reason api.Reason) bool {
	time.Sleep(2 * time.Second)

	rings, _, _ := client.Of(tc.client, api.EventRings).List(tc.ctx, "", nil)
	for _, r := range rings {
		if r.Spec.Subject.Kind == kind && r.Spec.Subject.Name == name {
			for _, e := range r.Spec.Entries {
				if e.Reason == reason {
					return true
				}
			}
		}
	}

	return false
}

func TestFirstRolloutFails(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		ro := tc.waitForRollout("web", tc.applyApp("web", `{"image":"bad:1","replicas":2}`), 10*time.Second)
		if ro.Phase != api.RolloutFailed || ro.Cause.Reason != "crash_loop" {
			t.Fatalf("%+v", ro)
		}

		time.Sleep(time.Hour)

		a := tc.getApp("web")
		if a.Meta.Generation != 1 || a.Status.Rollout.Phase != api.RolloutFailed || len(tc.listPods()) != 2 {
			t.Fatalf("%d pods, %+v", len(tc.listPods()), a.Status)
		}
	})
}

func TestPauseOnFailure(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.waitForRollout("web", tc.applyApp("web", `{"image":"good:1","replicas":3}`), 20*time.Second)

		ro := tc.waitForRollout(
			"web", tc.applyApp("web", `{"image":"bad:1","replicas":3,"update":{"on_failure":"pause"}}`), 20*time.Second,
		)
		if ro.Phase != api.RolloutPaused {
			t.Fatalf("%+v", ro)
		}

		time.Sleep(10 * time.Minute)

		if tc.getApp("web").Meta.Generation != 2 || tc.countReady("") != 3 {
			t.Fatal("a paused rollout continues")
		}

		if ro := tc.waitForRollout(
			"web", tc.applyApp("web", `{"image":"good:2","replicas":3}`), time.Minute,
		); ro.Phase != api.RolloutComplete {
			t.Fatalf("%+v", ro)
		}
	})
}

func TestRollbackOfARollbackNever(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.waitForRollout("web", tc.applyApp("web", `{"image":"good:1","replicas":1}`), 20*time.Second)
		tc.waitForRollout(
			"web",
			tc.applyApp("web", `{"image":"good:2","replicas":1,"update":{"surge":0,"deadline":"30s"}}`),
			20*time.Second,
		)
		// The pods of the healthy revision are lost during the rollout, and the
		// restored one finds no machine. The rollback must fail, and nothing must follow.
		g := tc.applyApp("web", `{"image":"never:1","replicas":1,"update":{"surge":0,"deadline":"30s"}}`)
		time.Sleep(20 * time.Second)
		tc.machine["w1"].setPower(false)

		ro := tc.waitForRollout("web", g, 2*time.Minute)
		if ro.Phase != api.RolloutRolledBack || ro.Cause.Reason != "deadline" {
			t.Fatalf("%+v %+v", ro, ro.Cause)
		}

		back := tc.waitForRollout("web", g+1, 10*time.Minute)
		if back.Phase != api.RolloutFailed {
			t.Fatalf("%+v", back)
		}

		time.Sleep(time.Hour)

		if tc.getApp("web").Meta.Generation != g+1 {
			t.Fatal("a failed rollback was rolled back")
		}
	})
}

func TestUnschedulableIsCertain(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.waitForRollout("web", tc.applyApp("web", `{"image":"good:1","replicas":2}`), 20*time.Second)
		g := tc.applyApp("web", `{"image":"good:1","replicas":2,"cpu":"3"}`)
		took := tc.waitFor("the rollout has ended", time.Minute, func() bool {
			if n := tc.countReady(""); n != 2 {
				t.Fatalf("%d pods are ready, want 2: none may stop for a pod that fits no empty node", n)
			}

			r := tc.getApp("web").Status.RolloutOf(g)

			return r != nil && r.Phase.Terminal()
		})

		ro := tc.getApp("web").Status.RolloutOf(g)
		if ro.Phase != api.RolloutRolledBack || ro.Cause.Reason != "unschedulable" ||
			ro.Cause.Message != "no node fits: 2 need 3 cpu and have 2 at most" {
			t.Fatalf("%+v %+v", ro, ro.Cause)
		}

		if took > 25*time.Second {
			t.Errorf("the rollout failed after %s, want at most 25s", took)
		}
	})
}

// TestFullClusterStillUpdates checks that a ready pod stops first if the node has no room for an
// additional one.
func TestFullClusterStillUpdates(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.waitForRollout("web", tc.applyApp("web", `{"image":"good:1","replicas":2,"cpu":"1"}`), 20*time.Second)
		g := tc.applyApp("web", `{"image":"good:2","replicas":2,"cpu":"1"}`)
		lowest := 2
		tc.waitFor("the rollout has ended", 2*time.Minute, func() bool {
			lowest = min(lowest, tc.countReady(""))
			r := tc.getApp("web").Status.RolloutOf(g)

			return r != nil && r.Phase.Terminal()
		})

		if ro := tc.getApp("web").Status.RolloutOf(g); ro.Phase != api.RolloutComplete || lowest != 1 {
			t.Fatalf("the rollout is %+v, and at least %d pods were ready, want 1", ro, lowest)
		}
	})
}

func TestSupersede(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.waitForRollout("web", tc.applyApp("web", `{"image":"good:1","replicas":3}`), 20*time.Second)
		g2 := tc.applyApp("web", `{"image":"never:1","replicas":3}`)
		time.Sleep(5 * time.Second)

		g3 := tc.applyApp("web", `{"image":"good:3","replicas":3}`)
		if ro := tc.waitForRollout("web", g3, time.Minute); ro.Phase != api.RolloutComplete {
			t.Fatalf("%+v", ro)
		}

		if ro := tc.waitForRollout("web", g2, time.Second); ro.Phase != api.RolloutSuperseded {
			t.Fatalf("%+v", ro)
		}
	})
}

func TestDeleteAnApp(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.waitForRollout("web", tc.applyApp("web", `{"image":"good:1","replicas":2}`), 20*time.Second)

		apps := client.Of(tc.client, api.Apps)
		if err := apps.Delete(tc.ctx, tc.ns, "web", ""); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("gone", 10*time.Second, func() bool { return tc.getApp("web") == nil })

		if n := len(tc.listPods()); n != 0 {
			t.Errorf("the app was removed before %d of its pods", n)
		}
	})
}

// TestFailingPodsAreReplacedSlowly checks the backoff for pods that fail repeatedly.
func TestFailingPodsAreReplacedSlowly(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.waitForRollout("web", tc.applyApp("web", `{"image":"good:1","replicas":1}`), 20*time.Second)

		pods := client.Of(tc.client, api.Pods)
		seen := map[string]bool{}
		for range 3600 {
			for _, p := range tc.listPods() {
				seen[p.Meta.UID] = true
				if p.Status.Ready {
					p.Status.Phase = api.PhaseFailed
					p.Status.Ready = false
					pods.PutStatus(tc.ctx, p)
				}
			}

			time.Sleep(time.Second)
		}

		if n := len(seen); n < 10 || n > 25 {
			t.Errorf("%d pods were created in an hour, want 10 to 25", n)
		}

		if a := tc.getApp("web"); a.Status.Rollout.Phase != api.RolloutComplete {
			t.Errorf("%+v", a.Status)
		}
	})
}

// TestPodsAreCreatedWithTheirNodes checks that pods get their nodes without a second write.
func TestPodsAreCreatedWithTheirNodes(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.waitForRollout("web", tc.applyApp("web", `{"image":"good:1","replicas":6}`), time.Minute)
		tc.waitForRollout("web", tc.applyApp("web", `{"image":"good:2","replicas":6}`), 5*time.Minute)

		for _, p := range tc.listPods() {
			if p.Meta.Generation != 1 || p.Spec.Node == "" {
				t.Errorf("%s is at generation %d on node %q", p.Meta.Name, p.Meta.Generation, p.Spec.Node)
			}
		}
	})
}

// TestQuotaAllowsSomePods checks that as many pods start as the quota allows, and the others when it
// is increased.
func TestQuotaAllowsSomePods(t *testing.T) {
	runCluster(t, 4, nil, func(tc *testCluster) {
		tc.setQuota(api.Quota{Replicas: new(2)})
		generation := tc.applyApp("all", `{"image":"good:1","per_node":true}`)
		tc.waitFor("two pods are ready, and the status reports the quota", 10*time.Second, func() bool {
			c := tc.getApp("all").Status.Refused
			return tc.countReady("") == 2 && c != nil && c.Reason == api.ReasonQuota
		})
		tc.setQuota(api.Quota{Replicas: new(4)})

		ro := tc.waitForRollout("all", generation, time.Minute)
		if ro.Phase != api.RolloutComplete || tc.countReady("") != 4 {
			t.Errorf("the rollout is %s with %d pods: %+v", ro.Phase, tc.countReady(""), ro.Cause)
		}
	})
}
