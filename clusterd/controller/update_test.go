package controller

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// changeIntent changes what a user has requested for the rollouts of an app.
func (tc *testCluster) changeIntent(name string, change func(*api.App, *api.Intent)) {
	tc.t.Helper()
	a := tc.getApp(name)
	change(a, &a.Status.Intent)

	if _, err := client.Of(tc.client, api.Apps).PutPart(tc.ctx, a, "intent"); err != nil {
		tc.t.Fatal(err)
	}
}

// changeNode replaces the spec and labels of a node.
func (tc *testCluster) changeNode(name string, change func(*api.Node)) {
	tc.t.Helper()
	nodes := client.Edit(tc.client, api.Nodes)

	n, err := nodes.GetDeclared(tc.ctx, "", name)
	if err != nil {
		tc.t.Fatal(err)
	}

	node := &api.Node{Meta: n.Meta}
	change(node)

	if _, err := nodes.Put(tc.ctx, node); err != nil {
		tc.t.Fatal(err)
	}
}

// countPerNode returns the number of ready pods per node, of one image or of all if it is "".
func (tc *testCluster) countPerNode(image string) map[string]int {
	on := map[string]int{}
	for _, p := range tc.listPods() {
		if p.Status.Ready && !p.Meta.IsDeleting() && (image == "" || p.Spec.Image == image) {
			on[p.Spec.Node]++
		}
	}

	return on
}

func TestAbortCountsWhileTheCacheIsStale(t *testing.T) {
	s := new(faults)
	runFaultyCluster(t, 2, s, s.wrap, func(tc *testCluster) {
		const spec = `{"image":%q,"update":{"healthy_for":"10s"}}`
		tc.rollOut("web", fmt.Sprintf(spec, "good:1"), time.Minute)
		uid := tc.listPods()[0].Meta.UID

		generation := tc.applyApp("web", fmt.Sprintf(spec, "good:2"))
		tc.waitFor("the new pod is ready", time.Minute, func() bool { return tc.countReady("") == 2 })
		time.Sleep(time.Second)

		s.stallFeed(15 * time.Second)
		tc.changeIntent("web", func(a *api.App, in *api.Intent) { in.Abort = a.Status.Rollout.Number })
		tc.requireFailure(tc.waitForRollout("web", generation, time.Minute), api.RolloutRolledBack, api.ReasonAborted)
		tc.waitFor("only the first pod is left", time.Minute, func() bool {
			pods := tc.listPods()
			return len(pods) == 1 && pods[0].Meta.UID == uid
		})
	})
}

func TestCanaryHoldsPromotesAborts(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		spec := func(image string) string {
			return `{"image":"` + image + `","replicas":3,"update":{"canary":1,"deadline":"1m"}}`
		}
		tc.rollOut("web", spec("good:1"), 20*time.Second)
		held := func() bool { return !tc.getApp("web").Status.Rollout.HeldSince.IsZero() }

		g2 := tc.applyApp("web", spec("good:2"))
		tc.waitFor("canary is held", 20*time.Second, held)

		for range 600 { // far beyond the deadline
			if n := tc.countReady(""); n != 4 {
				t.Fatalf("%d pods are ready, want 3 and a canary", n)
			}

			time.Sleep(time.Second)
		}

		revision := tc.getApp("web").Meta.Revision
		time.Sleep(10 * time.Minute)

		if a := tc.getApp("web"); a.Meta.Revision != revision || a.Status.Rollout.Phase != api.RolloutInProgress {
			t.Fatalf("a held rollout changes the app: revision %d after %d, %+v",
				a.Meta.Revision, revision, a.Status.Rollout)
		}

		tc.changeIntent("web", func(a *api.App, in *api.Intent) { in.Promote = a.Status.Rollout.Number })

		ro := tc.waitForRollout("web", g2, 2*time.Minute)
		tc.requirePhase(ro, api.RolloutComplete)
		tc.requireReady(ro.Revision, 3)

		g3 := tc.applyApp("web", spec("good:3"))
		tc.waitFor("canary is held", 20*time.Second, held)
		tc.changeIntent("web", func(a *api.App, in *api.Intent) { in.Abort = a.Status.Rollout.Number })

		tc.requireFailure(tc.waitForRollout("web", g3, 10*time.Second), api.RolloutRolledBack, api.ReasonAborted)

		if ro := tc.waitForRollout("web", g3+1, time.Minute); ro.Phase != api.RolloutComplete || !ro.IsRollback() {
			t.Fatalf("rollout after the abort = %+v, want a complete rollback", ro)
		}

		tc.waitFor("only the old pods are left", 10*time.Second, func() bool {
			return len(tc.listPods()) == 3 && len(tc.countPerNode("good:3")) == 0 && len(tc.countPerNode("good:2")) == 3
		})

		ro = tc.rollOut("web", spec("bad:1"), 20*time.Second)
		tc.requireFailure(ro, api.RolloutRolledBack, api.ReasonCrashLoop)
	})
}

func TestCanaryPromotesItself(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		spec := func(image string) string {
			return `{"image":"` + image + `","replicas":3,"update":{"canary":2,"auto_promote":"2m"}}`
		}
		tc.rollOut("web", spec("good:1"), 20*time.Second)
		g := tc.applyApp("web", spec("good:2"))
		tc.waitFor("canary is held", 20*time.Second, func() bool {
			return !tc.getApp("web").Status.Rollout.HeldSince.IsZero()
		})

		if n := tc.countReady(""); n != 5 {
			t.Errorf("%d pods are ready, want 3 and a canary of 2", n)
		}

		time.Sleep(110 * time.Second)

		if ro := tc.getApp("web").Status.Rollout; ro.Promoted {
			t.Fatal("promoted too early")
		}

		tc.requirePhase(tc.waitForRollout("web", g, time.Minute), api.RolloutComplete)
	})
}

func TestRecreateNeverRunsTwoRevisions(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		spec := func(image string) string {
			return `{"image":"` + image + `","replicas":3,"update":{"strategy":"recreate"}}`
		}
		tc.rollOut("web", spec("good:1"), 20*time.Second)

		check := func(generation int64) *api.Rollout {
			var ro *api.Rollout
			tc.waitFor("the rollout has ended", time.Minute, func() bool {
				images := map[string]bool{}
				for _, p := range tc.listPods() {
					if !p.Status.Phase.HasEnded() {
						images[p.Spec.Image] = true
					}
				}

				if len(images) > 1 {
					t.Fatalf("pods of two revisions exist: %v", images)
				}

				ro = tc.getApp("web").Status.RolloutOf(generation)

				return ro != nil && ro.Phase.Terminal()
			})

			return ro
		}
		tc.requirePhase(check(tc.applyApp("web", spec("good:2"))), api.RolloutComplete)

		g := tc.applyApp("web", spec("bad:1"))
		tc.requirePhase(check(g), api.RolloutRolledBack)

		ro := check(g + 1)
		tc.requirePhase(ro, api.RolloutComplete)
		tc.requireReady(ro.Revision, 3)
	})
}

func TestOnePodPerNode(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		spec := func(image string) string {
			return `{"image":"` + image + `","per_node":true,"placement":{"require":{"pool":"a|b"}}}`
		}
		pool := func(n *api.Node) { n.Meta.Labels = map[string]string{"pool": "a"} }
		tc.changeNode("w1", pool)
		tc.changeNode("w2", pool)

		ro := tc.rollOut("log", spec("good:1"), 20*time.Second)
		on := tc.countPerNode("")
		if ro.Phase != api.RolloutComplete || len(on) != 2 || on["w1"] != 1 || on["w2"] != 1 {
			t.Fatalf("rollout is %s with pods on %v, want it complete with one each on w1 and w2", ro.Phase, on)
		}

		if a := tc.getApp("log"); a.Status.Desired != 2 {
			t.Errorf("desired = %d, want 2", a.Status.Desired)
		}

		lowest := 2
		g := tc.applyApp("log", spec("good:2"))
		tc.waitFor("update", 2*time.Minute, func() bool {
			lowest = min(lowest, tc.countReady(""))
			ro = tc.getApp("log").Status.RolloutOf(g)

			return ro != nil && ro.Phase.Terminal()
		})

		if ro.Phase != api.RolloutComplete || lowest != 1 || len(tc.countPerNode("good:2")) != 2 {
			t.Fatalf("the rollout is %+v, and at least %d pods were ready, want 1", ro, lowest)
		}

		tc.changeNode("w1", func(n *api.Node) { n.Spec.Cordoned = true })
		tc.changeNode("w3", pool)
		tc.waitFor("the new node has a pod, and so has the cordoned one", 20*time.Second, func() bool {
			return len(tc.countPerNode("good:2")) == 3
		})
		tc.changeNode("w2", func(n *api.Node) { n.Spec.Taints = map[string]string{"dedicated": "shop:no_execute"} })
		tc.waitFor("the tainted node has no pod", 20*time.Second, func() bool {
			on := tc.countPerNode("")
			return len(on) == 2 && on["w2"] == 0
		})

		if a := tc.getApp("log"); a.Status.Desired != 2 || a.Meta.Generation != g {
			t.Errorf("desired = %d at generation %d, want 2 at %d", a.Status.Desired, a.Meta.Generation, g)
		}
	})
}

// TestRestartRollsOutAndBack checks that a restart is a rollout of the same generation with its own
// revision, and that it is rolled back once if it fails.
func TestRestartRollsOutAndBack(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		g := tc.applyApp("web", `{"image":"good:1","replicas":3}`)
		first := *tc.waitForRollout("web", g, 20*time.Second)
		tc.changeIntent("web", func(_ *api.App, in *api.Intent) { in.Restart = api.Now() })
		var ro *api.Rollout
		tc.waitFor("restarted", 2*time.Minute, func() bool {
			ro = tc.getApp("web").Status.RolloutOf(g)
			return ro.Number == 2 && ro.Phase.Terminal()
		})

		tc.requirePhase(ro, api.RolloutComplete)
		tc.requireReady(ro.Revision, 3)

		if ro.Revision == first.Revision || ro.Reason != api.ReasonRestart {
			t.Fatalf("rollout has revision %s and reason %q, want a new revision and a restart", ro.Revision, ro.Reason)
		}

		healthy := *ro

		for _, m := range tc.machine {
			m.breakImage("good")
		}

		tc.changeIntent("web", func(_ *api.App, in *api.Intent) { in.Restart = api.Now() })
		tc.waitFor("rolled back", 2*time.Minute, func() bool {
			ro = &tc.getApp("web").Status.Rollout
			return ro.Number == 4 && ro.Phase.Terminal()
		})

		a := tc.getApp("web")
		tc.requirePhase(ro, api.RolloutComplete)
		tc.requireGeneration("web", g)

		if ro.Revision != healthy.Revision || ro.Reason != api.RollbackReason(g) {
			t.Fatalf("rollout has revision %s and reason %q, want a rollback to %s",
				ro.Revision, ro.Reason, healthy.Revision)
		}

		if how := a.Status.RolloutOf(g); how.Phase != api.RolloutRolledBack || how.Cause == nil {
			t.Fatalf("the rollout of generation %d is %+v, want it rolled back with a cause", g, how)
		}

		time.Sleep(time.Hour)

		if now := tc.getApp("web"); now.Status.Rollout.Number != 4 || tc.countReady(healthy.Revision) != 3 {
			t.Fatalf("another rollout followed: %+v", now.Status.Rollout)
		}
	})
}

func TestDrainReplacesBeforeItStops(t *testing.T) {
	for name, surge := range map[string]string{"surge": "1", "without": "0"} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 2, nil, func(tc *testCluster) {
				tc.rollOut("web", `{"image":"good:1","update":{"surge":`+surge+`}}`, 20*time.Second)
				node := tc.listPods()[0].Spec.Node
				tc.changeNode(node, func(n *api.Node) { n.Spec.Drain = &api.Drain{Deadline: "10m"} })
				tc.waitFor("the pod runs on another node", 30*time.Second, func() bool {
					if n := tc.countReady(""); n < 1 {
						t.Fatal("no pod is ready")
					}

					pods := tc.listPods()

					return len(pods) == 1 && pods[0].Spec.Node != node
				})

				if ro := tc.getApp("web").Status.Rollout; ro.Number != 1 || ro.Phase != api.RolloutComplete {
					t.Errorf("the drain started a rollout: %+v", ro)
				}
			})
		})
	}
}

func TestFailureBudget(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":3}`, 20*time.Second)
		tc.machine["w1"].breakImage("good")
		spec := `{"image":"good:2","replicas":3,"update":{"failure_budget":2}}`
		g := tc.applyApp("web", spec)

		ro := tc.waitForRollout("web", g, 5*time.Minute)
		if ro.Phase != api.RolloutRolledBack && ro.Failed == 0 {
			t.Fatalf("no failed pod was replaced: %+v", ro)
		}

		if ro.Phase == api.RolloutRolledBack && ro.Failed != 2 {
			t.Fatalf("rolled back after %d failed pods, want 2", ro.Failed)
		}
	})
}

// crashFor ends each container of the node as soon as it runs, as a program does whose database is not up yet.
func (node *simulatedNode) crashFor(duration time.Duration, code int) {
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		runs, _ := node.Runtime.List(node.tc.ctx) // the runtime is not broken
		for _, run := range runs {
			node.Runtime.Crash(run.ID, code)
		}
	}
}

func TestInitialGracePeriodToleratesExitsOnlyUntilTheAppIsHealthy(t *testing.T) {
	const grace = `"update":{"initial_grace_period":"2m"}`

	for name, c := range map[string]struct {
		before, spec string
		pull, exits  time.Duration
		succeeds     bool // the program exits with code 0
		want         api.RolloutPhase
	}{
		"by default":         {spec: `"replicas":1`, exits: 20 * time.Second, want: api.RolloutFailed},
		"within the period":  {spec: grace, exits: 115 * time.Second, want: api.RolloutComplete},
		"stateful":           {spec: grace + `,"stateful":{}`, exits: 115 * time.Second, want: api.RolloutComplete},
		"after a slow pull":  {spec: grace, pull: 4 * time.Minute, exits: 350 * time.Second, want: api.RolloutComplete},
		"beyond the period":  {spec: grace, exits: 3 * time.Minute, want: api.RolloutFailed},
		"after its work":     {spec: grace, exits: 20 * time.Second, succeeds: true, want: api.RolloutFailed},
		"in a later rollout": {before: grace, spec: grace, exits: 20 * time.Second, want: api.RolloutRolledBack},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 0, nil, func(tc *testCluster) {
				node := tc.startNode("w1", 1)
				defer node.kill()

				node.Runtime.SetDelays(c.pull, 0)

				if c.before != "" {
					tc.rollOut("web", `{"image":"app:1",`+c.before+`}`, time.Minute)
				}

				code := 1
				if c.succeeds {
					code = 0
				}

				generation := tc.applyApp("web", `{"image":"app:2",`+c.spec+`}`)
				node.crashFor(c.exits, code)

				ro := tc.waitForRollout("web", generation, 2*time.Minute)
				if c.want == api.RolloutComplete {
					tc.requirePhase(ro, c.want)
				} else {
					tc.requireFailure(ro, c.want, api.ReasonCrashLoop)
				}
			})
		})
	}
}
