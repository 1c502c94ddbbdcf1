package controller

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestWavesDoNotWaitForOldPods replaces pods that never end. New ones are ready after a second.
func TestWavesDoNotWaitForOldPods(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"stuck:1","replicas":10}`, 20*time.Second)

		generation := tc.applyApp("web", `{"image":"good:2","replicas":10}`)
		tc.waitFor("the status names the wave", 10*time.Second, func() bool {
			return strings.HasPrefix(tc.getApp("web").Status.Message, "wave 3 of 3: 6 of 10 updated pods")
		})

		ro := tc.waitForRollout("web", generation, time.Minute)
		tc.requirePhase(ro, api.RolloutComplete)

		const want = (3 + 5 + 1) * time.Second // three waves, the proof, and the last second
		if took := ro.EndedAt.Sub(ro.StartedAt).Truncate(time.Second); took != want {
			t.Errorf("the rollout took %s, want %s", took, want)
		}
	})
}

// TestWavesUseTheRoomThatIsLeft rolls out 12 pods, for whose waves quota or nodes have little room.
func TestWavesUseTheRoomThatIsLeft(t *testing.T) {
	for name, c := range map[string]struct {
		quota      int
		cpu        string
		most       int // pods that have not ended
		leastReady int
	}{
		"full quota":      {quota: 12, cpu: "10m", most: 13, leastReady: 12},
		"some quota left": {quota: 13, cpu: "10m", most: 14, leastReady: 12},
		"full nodes":      {quota: 99, cpu: "330m", most: 13, leastReady: 11},
		"some room left":  {quota: 99, cpu: "280m", most: 14, leastReady: 12},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "full nodes" {
				testkit.SkipIfRacing(t, "another case runs the same goroutines")
			}

			runCluster(t, 2, nil, func(tc *testCluster) {
				const spec = `{"image":"good:%d","replicas":12,"cpu":%q}`

				tc.setQuota(api.Quota{Replicas: &c.quota})
				tc.rollOut("web", fmt.Sprintf(spec, 1, c.cpu), 20*time.Second)

				generation := tc.applyApp("web", fmt.Sprintf(spec, 2, c.cpu))
				most := 0
				tc.waitForStored("the rollout has ended", 5*time.Minute, func() bool {
					pods := workload.Filter(tc.listPods(), func(p *api.Pod) bool { return !workload.HasEnded(p) })
					most = max(most, len(pods))

					status := tc.getApp("web").Status
					if status.Refused != nil || status.Ready < c.leastReady {
						t.Fatalf("%d pods are ready, want %d; refused: %v", status.Ready, c.leastReady, status.Refused)
					}

					return status.RolloutOf(generation).Phase.Terminal()
				})

				tc.requirePhase(tc.getApp("web").Status.RolloutOf(generation), api.RolloutComplete)

				if most != c.most {
					t.Errorf("at most %d pods existed, want %d", most, c.most)
				}
			})
		})
	}
}

// TestProofOnFullNodesStopsOnePod allows large waves. When the first old pod has ended, the status of the new one
// still says that it fits no node.
func TestProofOnFullNodesStopsOnePod(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		const spec = `{"image":"good:%d","replicas":12,"cpu":"330m","update":{"max_parallel":"50%%"}}`

		tc.rollOut("web", fmt.Sprintf(spec, 1), 20*time.Second)

		generation := tc.applyApp("web", fmt.Sprintf(spec, 2))
		tc.waitForStored("the version is proved", time.Minute, func() bool {
			status := tc.getApp("web").Status

			isProved := status.Rollout.Generation == generation && status.Rollout.Healthy > 0
			if !isProved && status.Ready < 11 {
				t.Fatalf("%d pods are ready before the proof, want at least 11", status.Ready)
			}

			return isProved
		})
	})
}

// TestFailureAfterTheFirstPodNamesSurge lets all pods crash that start after the first one has proved the version.
func TestFailureAfterTheFirstPodNamesSurge(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		const spec = `{"image":"good:%d","replicas":4}`

		tc.rollOut("web", fmt.Sprintf(spec, 1), 20*time.Second)

		generation := tc.applyApp("web", fmt.Sprintf(spec, 2))
		tc.waitFor("the first pod is ready", time.Minute, func() bool { return tc.getApp("web").Status.Ready == 5 })

		for _, m := range tc.machine {
			m.breakImage("good") // pods that are ready stay so
		}

		ro := tc.waitForRollout("web", generation, time.Minute)
		tc.requireFailure(ro, api.RolloutRolledBack, api.ReasonCrashLoop)

		if !strings.HasSuffix(ro.Cause.Message, "set update = { surge = 1 }") {
			t.Errorf("the cause is %q, want it to name the surge", ro.Cause.Message)
		}
	})
}

// TestFailureOnTheLastNodeRollsBack lets a version fail only on the node that the last wave reaches.
func TestFailureOnTheLastNodeRollsBack(t *testing.T) {
	runCluster(t, 4, nil, func(tc *testCluster) {
		first := tc.rollOut("log", `{"image":"good:1","per_node":true}`, 20*time.Second)

		generation := tc.applyApp("log", `{"image":"good:2","per_node":true}`)
		tc.waitFor("the third wave starts", time.Minute, func() bool { return len(tc.countPerNode("good:1")) == 1 })

		var last *machine
		for node := range tc.countPerNode("good:1") {
			last = tc.machine[node]
		}

		last.breakImage("good")

		ro := tc.waitForRollout("log", generation, time.Minute)
		tc.requireFailure(ro, api.RolloutRolledBack, api.ReasonCrashLoop)

		if ro.Wave != 4 || ro.Cause.Node != last.name {
			t.Errorf("wave %d failed on %s, want wave 4 on %s", ro.Wave, ro.Cause.Node, last.name)
		}

		last.breakImage("")
		tc.requirePhase(tc.waitForRollout("log", generation+1, time.Minute), api.RolloutComplete)
		tc.requireReady(first.Revision, 4)
	})
}
