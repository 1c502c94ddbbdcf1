package controller

import (
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// requestRun starts a run of a job, and waits until it has a pod.
func (tc *testCluster) requestRun(name string) {
	tc.t.Helper()

	job := tc.getJob(name)
	job.Status.Intent = api.NewJobIntent()
	if _, err := client.Of(tc.client, api.Jobs).PutPart(tc.ctx, job, "intent"); err != nil {
		tc.t.Fatal(err)
	}

	tc.waitFor("the run has a pod", time.Minute, func() bool { return len(tc.listPodsOfJob(name)) > 0 })
}

// TestRunKeepsItsSpec changes a job and its config during a run. The run keeps both, and its pods keep their share
// of the quota. Its second pod is created long after the first one has ended.
func TestRunKeepsItsSpec(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.setQuota(api.Quota{CPU: "1"})
		version := tc.putConfig("info")
		tc.applyJob("export",
			`{"image":"slow:1","schedule":"@yearly","completions":2,"cpu":"800m","configs":{"LEVEL":"web/level"}}`)
		tc.requestRun("export")

		tc.putConfig("debug")
		tc.applyJob("export", `{"image":"good:2","schedule":"@yearly","cpu":"100m"}`)

		const app = `{"image":"good:1","cpu":"500m"}`
		if _, err := tc.tryApplyApp("web", app); !api.Is(err, api.Conflict) {
			t.Fatalf("app beside the pod of the run: got %v, want that it exceeds the quota", err)
		}

		tc.setQuota(api.Quota{CPU: "200m"})
		time.Sleep(5 * time.Minute)

		if st := tc.getJob("export").Status; st.Reason != api.ReasonQuota {
			t.Fatalf("status = %+v, want that the second pod waits for quota", st)
		}

		name := api.ContentName("config/web", version)
		if _, err := client.Of(tc.client, api.Contents).Get(tc.ctx, tc.ns, name); err != nil {
			t.Fatalf("version of the config that the run needs: %v", err)
		}

		tc.setQuota(api.Quota{CPU: "1"})

		if run := tc.waitForRun("export", 2, 5*time.Minute); run.Phase != api.RunSucceeded || run.Succeeded != 2 {
			t.Fatalf("run = %+v, want it succeeded with 2 pods", run)
		}

		for _, pod := range tc.listPodsOfJob("export") {
			if pod.Spec.Image != "slow:1" || pod.Spec.Contents["config/web"] != version {
				t.Errorf(
					"%s has %s and %v, want slow:1 and %s",
					pod.Meta.Name,
					pod.Spec.Image,
					pod.Spec.Contents,
					version,
				)
			}
		}

		tc.applyApp("web", app)
	})
}

// TestPerNodePodsLeaveLast empties a node with two per_node apps, which must not wait for each other, and a job
// that is stopped at the deadline.
func TestPerNodePodsLeaveLast(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.completeApp("log", `{"image":"good:1","per_node":true}`)
		tc.completeApp("metrics", `{"image":"good:1","per_node":true}`)
		tc.applyJob("export", `{"image":"never:1","schedule":"@yearly"}`)
		tc.requestRun("export")
		tc.changeNode("w1", func(n *api.Node) { n.Spec.Drain = &api.Drain{Deadline: "20s", Force: new(true)} })

		isOnNode := func(pod *api.Pod) bool { return pod.Spec.Node == "w1" && !pod.Status.Phase.HasEnded() }

		tc.waitFor("the node is empty", time.Minute, func() bool {
			if ready := tc.countReady(""); ready < 2 && slices.ContainsFunc(tc.listPodsOfJob("export"), isOnNode) {
				t.Fatalf("%d per_node pods are ready while the job runs, want 2", ready)
			}

			return !slices.ContainsFunc(tc.listPods(), isOnNode)
		})
	})
}
