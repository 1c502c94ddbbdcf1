package controller

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestPodsOfUnreadableObjectsKeepRunning(t *testing.T) {
	later := []byte(`{"spec":{"image":{"name":"good"},"taints":7}}`)
	keyOf := func(pod *api.Pod) string { return "/c/pods/default/" + pod.Meta.Name }

	for name, c := range map[string]struct {
		pods   int
		damage func(*testCluster, *api.Pod)
	}{
		"app":  {2, func(tc *testCluster, _ *api.Pod) { tc.putStored("/c/apps/default/web", later) }},
		"pod":  {2, func(tc *testCluster, pod *api.Pod) { tc.putStored(keyOf(pod), later) }},
		"node": {2, func(tc *testCluster, pod *api.Pod) { tc.putStored("/c/nodes/"+pod.Spec.Node, later) }},
		"app that was never readable": {3, func(tc *testCluster, pod *api.Pod) {
			stored, err := tc.config.Store.Get(tc.ctx, keyOf(pod))
			if err != nil {
				tc.t.Fatal(err)
			}

			copied := bytes.ReplaceAll(stored.Value, []byte("web"), []byte("new"))
			copied = bytes.ReplaceAll(copied, []byte(pod.Meta.UID), []byte(api.NewUID()))

			tc.putStored("/c/apps/default/new", later)
			tc.putStored(strings.Replace(keyOf(pod), "web", "new", 1), copied)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 2, nil, func(tc *testCluster) {
				tc.requirePhase(tc.rollOut("web", `{"image":"good:1","replicas":2}`, time.Minute), api.RolloutComplete)
				c.damage(tc, tc.listPods()[0])
				time.Sleep(5 * time.Minute)
				synctest.Wait()

				pods := tc.listPods()
				isDisturbed := func(pod *api.Pod) bool { return !pod.Status.Ready || pod.Meta.IsDeleting() }

				if len(pods) != c.pods || slices.ContainsFunc(pods, isDisturbed) {
					tc.dump()
					t.Errorf("got %d pods, want %d that are ready and stay", len(pods), c.pods)
				}

				if tc.server.Unreadable() == "" {
					t.Error("the server reports nothing, want the unreadable object")
				}

				tc.requirePhase(tc.rollOut("other", `{"image":"good:1"}`, time.Minute), api.RolloutComplete)
			})
		})
	}
}

// putStored writes a value into the store, as another version would.
func (tc *testCluster) putStored(key string, value []byte) {
	var txn apiserver.StoreTxn

	txn.Then = slices.Grow(txn.Then, 1)[:1] // the type of an operation is internal to the API server
	txn.Then[0].Key = key
	txn.Then[0].Value = value

	if _, err := tc.config.Store.Commit(tc.ctx, txn); err != nil {
		tc.t.Fatal(err)
	}
}
