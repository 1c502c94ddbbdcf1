package controller

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestPodsMoveSurgeFirst checks that moved pods are replaced one at a time, and stop when their
// replacements are ready. If no node is free, the request expires and the pod stays.
func TestPodsMoveSurgeFirst(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		const spec = `{"image":"good:1","replicas":3,"update":{"surge":1,"max_parallel":1,"min_available":2}}`
		tc.rollOut("web", spec, time.Minute)

		pods := client.Of(tc.client, api.Pods)
		asked := map[string]bool{}

		move := func(pod *api.Pod) {
			pod.Status.Move = &api.Move{At: api.Now(), Why: "rebalance"}
			if _, err := pods.PutPart(tc.ctx, pod, "move"); err != nil {
				t.Fatal(err)
			}

			asked[pod.Meta.UID] = true
		}
		for _, pod := range tc.listPods()[:2] {
			move(pod)
		}

		tc.waitFor("both have moved", 2*time.Minute, func() bool {
			if n := tc.countReady(""); n < 3 {
				t.Errorf("%d pods are ready, want 3", n)
			}

			all := tc.listPods()
			if len(all) > 4 {
				t.Errorf("%d pods exist, want at most 4", len(all))
			}

			for _, pod := range all {
				if asked[pod.Meta.UID] {
					return false
				}
			}

			return len(all) == 3
		})

		nodes := client.Of(tc.client, api.Nodes)

		all, _, err := nodes.List(tc.ctx, "", nil)
		if err != nil {
			t.Fatal(err)
		}

		for _, n := range all {
			n.Spec.Cordoned = true
			if _, err := nodes.Put(tc.ctx, n); err != nil {
				t.Fatal(err)
			}
		}

		synctest.Wait() // the scheduler knows that no node is free

		stays := tc.listPods()[0]
		move(stays)
		time.Sleep(api.MoveTimeout + time.Minute)
		tc.waitFor("three pods are ready, and the last one has not moved", time.Minute, func() bool {
			pods := tc.listPods()
			hasStayed := slices.ContainsFunc(pods, func(pod *api.Pod) bool {
				return pod.Meta.UID == stays.Meta.UID && !pod.Meta.IsDeleting()
			})

			return hasStayed && len(pods) == 3 && tc.countReady("") == 3
		})
	})
}
