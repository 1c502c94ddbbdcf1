package controller

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func onlyRolloutsStop(audit *auditor) { audit.onlyRolloutsStop = true }

// TestReleaseOnFullNodes releases a second version on nodes with 2 cores and 2Gi. The audit checks that the app keeps
// its ready pods meanwhile.
func TestReleaseOnFullNodes(t *testing.T) {
	const large = `"memory":"1200Mi"`

	for name, c := range map[string]struct {
		nodes         int
		image         string
		first, second string // further attributes; second defaults to first
		borrows       bool
		failure       string // part of the cause
	}{
		"memory": {nodes: 1, image: "good", first: large, borrows: true},
		"cpu":    {nodes: 1, image: "good", first: `"cpu":"1500m"`, borrows: true},
		"larger": {nodes: 1, image: "good", first: large, second: `"memory":"2Gi"`, borrows: true},
		"crash":  {nodes: 1, image: "bad", first: large, borrows: true, failure: "exited with code 7"},
		"canary": {
			nodes:   2,
			image:   "good",
			first:   large + `,"replicas":2,"update":{"canary":2,"auto_promote":"1m"}`,
			borrows: true,
		},
		"all needed": {
			nodes:   3,
			image:   "good",
			first:   large + `,"replicas":3,"update":{"min_available":3}`,
			borrows: true,
		},
		"one to spare": {nodes: 2, image: "good", first: large + `,"replicas":2`},
		"no surge":     {nodes: 1, image: "good", first: large + `,"update":{"surge":0}`},
		"may be down":  {nodes: 1, image: "good", first: large + `,"update":{"min_available":0}`},
		"one per node": {nodes: 1, image: "good", first: `"placement":{"one_per":"node"}`, failure: "surge = 0"},
		"one wave": {
			nodes:   2,
			image:   "good",
			first:   large + `,"replicas":2,"update":{"max_parallel":2,"healthy_for":"0s"}`,
			borrows: true,
		},
		"too large": {
			nodes:   1,
			image:   "good",
			first:   `"replicas":2,"memory":"900Mi"`,
			second:  `"replicas":2,"memory":"3Gi"`,
			failure: "has 2Gi memory (3Gi needed)",
		},
		"one stop is not enough": {
			nodes:   1,
			image:   "good",
			first:   `"replicas":2,"memory":"900Mi"`,
			second:  `"replicas":1,"memory":"2Gi"`,
			borrows: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "crash" && name != "one wave" {
				testkit.SkipIfRacing(t, "two other cases run the same goroutines")
			}

			runCluster(t, c.nodes, nil, func(tc *testCluster) {
				defer tc.startAudit(nil, onlyRolloutsStop)()

				first := tc.rollOut("web", `{"image":"good:1",`+c.first+`}`, time.Minute)
				tc.requirePhase(first, api.RolloutComplete)

				generation := tc.applyApp("web", fmt.Sprintf(`{"image":"%s:2",%s}`, c.image, cmp.Or(c.second, c.first)))

				borrows := false
				tc.waitForStored("the rollouts have ended", 5*time.Minute, func() bool {
					borrows = borrows || slices.ContainsFunc(tc.listPods(), hasLender)
					ro := tc.getApp("web").Status.Rollout

					return ro.Generation >= generation && ro.Phase == api.RolloutComplete
				})

				cause := api.Deref(tc.getApp("web").Status.RolloutOf(generation).Cause).Message
				if (cause == "") != (c.failure == "") || !strings.Contains(cause, c.failure) {
					t.Errorf("cause = %q, want %q", cause, c.failure)
				}

				if borrows != c.borrows {
					t.Errorf("a pod has borrowed: %t, want %t", borrows, c.borrows)
				}
			})
		})
	}
}

func hasLender(pod *api.Pod) bool { return pod.Spec.Lender != "" }

// TestSimulationOfFullNodes lets apps that want more than the nodes have compete for them, with good and broken
// releases that supersede each other, and pods that die. The audit checks the limits on pods and on capacity.
func TestSimulationOfFullNodes(t *testing.T) {
	skipIfRacing(t)
	t.Parallel()

	runSeeds(t, 12, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 29))

		runCluster(t, 1+rng.IntN(2), nil, func(tc *testCluster) {
			defer tc.startAudit(nil, onlyRolloutsStop)()

			apps := []string{"a", "b", "c"}
			for _, name := range apps {
				tc.rollOut(name, `{"image":"good:0","memory":"600Mi","cpu":"600m"}`, time.Minute)
			}

			for release := range 30 {
				if pods := tc.listPods(); rng.IntN(5) == 0 && len(pods) > 0 {
					tc.failPod(pods[rng.IntN(len(pods))])
				} else {
					tc.applyApp(choose(rng, apps...), drawLargeApp(rng, release+1))
				}

				time.Sleep(time.Duration(rng.IntN(15_000)) * time.Millisecond)
			}

			tc.waitForStored("each rollout has ended, or holds its canary", 20*time.Minute, func() bool {
				return !slices.ContainsFunc(apps, func(name string) bool {
					ro := tc.getApp(name).Status.Rollout
					return !ro.Phase.Terminal() && ro.HeldSince.IsZero()
				})
			})
		})
	})
}

func choose(rng *rand.Rand, values ...string) string { return values[rng.IntN(len(values))] }

// drawLargeApp returns the spec of an app of whose pods a node holds two to five.
func drawLargeApp(rng *rand.Rand, version int) string {
	return fmt.Sprintf(`{"image":"%s:%d","replicas":%s,"memory":%q,"cpu":%q,"update":{%s}}`,
		choose(rng, "good", "good", "good", "bad", "dies"),
		version,
		choose(rng, "1", "1", "2", "3"),
		choose(rng, "400Mi", "600Mi", "900Mi"),
		choose(rng, "100m", "600m", "900m"),
		choose(rng, ``, ``, `"surge":0`, `"surge":3`, `"min_available":1`, `"canary":1`,
			`"canary":2,"auto_promote":"5s"`, `"max_parallel":3,"healthy_for":"0s"`, `"on_failure":"pause"`))
}

// failPod ends a pod that runs on a node, as its agent would.
func (tc *testCluster) failPod(pod *api.Pod) {
	if pod.Spec.Node == "" || workload.HasEnded(pod) {
		return
	}

	tc.machine[pod.Spec.Node].report(tc.ctx, pod, func(st *api.PodStatus) {
		st.Phase = api.PhaseFailed
		st.Ready = false
		st.EndedAt = time.Now().UTC()
	})
}
