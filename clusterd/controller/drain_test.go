package controller

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestDrainEndsAtItsDeadline checks that a pod without an app runs until the deadline of the drain,
// and that a cancelled drain leaves no status.
func TestDrainEndsAtItsDeadline(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		nodes := client.Of(tc.client, api.Nodes)
		pods := client.Of(tc.client, api.Pods)
		bare := &api.Pod{Meta: api.Meta{Namespace: tc.ns, Name: "bare"}}
		bare.Spec.Image = "good:1"
		bare.Spec.Placement = &api.Placement{Require: map[string]string{"zone": "z1"}}

		system := client.InProcess(tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "test"}))
		if _, err := client.Of(system, api.Pods).Create(tc.ctx, bare); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("the pod runs", time.Minute, func() bool {
			p, _ := pods.Get(tc.ctx, tc.ns, "bare")
			return p != nil && p.Status.Ready
		})

		set := func(d *api.Drain) {
			n, err := nodes.Get(tc.ctx, "", "w1")
			if err != nil {
				t.Fatal(err)
			}

			n.Spec.Drain = d
			if _, err := nodes.Put(tc.ctx, n); err != nil {
				t.Fatal(err)
			}
		}
		drain := func() *api.DrainStatus {
			n, err := nodes.Get(tc.ctx, "", "w1")
			if err != nil {
				t.Fatal(err)
			}

			return n.Status.Drain
		}

		set(&api.Drain{Deadline: "1m", Force: new(true)})
		tc.waitFor("the drain waits", 10*time.Second, func() bool {
			d := drain()
			return d != nil && d.Phase == api.DrainRunning && d.Remaining == 1 && len(d.WaitingFor) == 1
		})

		took := tc.waitFor("the drain is over", 2*time.Minute, func() bool { return drain().Phase == api.DrainDone })
		if took < 50*time.Second {
			t.Errorf("the drain ended after %s, want a minute", took)
		}

		set(nil)
		tc.waitFor("the status has no drain", 10*time.Second, func() bool { return drain() == nil })
	})
}

// TestDrainFollowsTheApps drains the node of an app's only pod. The status must report what the drain
// waits for, and a pod must always be ready.
func TestDrainFollowsTheApps(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":1}`, time.Minute)
		on := tc.listPods()[0].Spec.Node
		nodes := client.Of(tc.client, api.Nodes)
		node := func() *api.Node {
			n, err := nodes.Get(tc.ctx, "", on)
			if err != nil {
				t.Fatal(err)
			}

			return n
		}

		n := node()
		n.Spec.Drain = &api.Drain{}
		if _, err := nodes.Put(tc.ctx, n); err != nil {
			t.Fatal(err)
		}

		waited := false
		tc.waitFor("the drain is over", time.Minute, func() bool {
			if tc.countReady("") == 0 {
				t.Error("no pod is ready")
			}

			d := node().Status.Drain
			if d != nil && d.Phase == api.DrainRunning && len(d.WaitingFor) == 1 {
				waited = true
			}

			return d != nil && d.Phase == api.DrainDone
		})

		if pods := tc.listPods(); !waited || len(pods) != 1 || pods[0].Spec.Node == on {
			t.Errorf("the status reported a wait: %v; %d pods exist, want one on another node", waited, len(pods))
		}
	})
}

// TestDrainStopsWhatCannotMoveOnlyByForce drains the only node.
func TestDrainStopsWhatCannotMoveOnlyByForce(t *testing.T) {
	startApp := func(tc *testCluster) { tc.rollOut("web", `{"image":"good:1"}`, time.Minute) }
	startJob := func(tc *testCluster) { tc.applyJob("mend", `{"image":"never:1"}`) }

	for name, c := range map[string]struct {
		start     func(*testCluster)
		blockedBy string
		final     api.Drain
	}{
		"app":    {startApp, "has no ready replacement", api.Drain{Force: new(true)}},
		"job":    {startJob, "has not ended", api.Drain{Force: new(true)}},
		"reboot": {startApp, "has no ready replacement", api.Drain{Reboot: "boot"}},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 1, nil, func(tc *testCluster) {
				getDrain := func() api.DrainStatus {
					n, _ := client.Of(tc.client, api.Nodes).Get(tc.ctx, "", "w1")
					return api.Deref(api.Deref(n).Status.Drain)
				}

				c.start(tc)
				time.Sleep(10 * time.Second)
				tc.changeNode("w1", func(n *api.Node) { n.Spec.Drain = &api.Drain{} })
				time.Sleep(15 * time.Minute)

				if st := getDrain(); st.Phase != api.DrainBlocked || !strings.HasSuffix(st.BlockedBy, c.blockedBy) {
					tc.t.Fatalf("got the drain %+v, want it blocked by a pod that %s", st, c.blockedBy)
				}

				tc.changeNode("w1", func(n *api.Node) { n.Spec.Drain = &c.final })
				tc.waitFor("the drain ends", time.Minute, func() bool { return getDrain().Phase == api.DrainDone })
			})
		})
	}
}
