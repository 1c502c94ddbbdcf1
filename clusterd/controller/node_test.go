package controller

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func (tc *testCluster) getVerdict(name string) api.Verdict {
	n, err := client.Of(tc.client, api.Nodes).Get(tc.ctx, "", name)
	if err != nil {
		tc.t.Fatal(err)
	}

	return n.Status.Health.Verdict
}

func (tc *testCluster) waitForNodes() {
	tc.t.Helper()
	tc.waitFor("all nodes ready", 20*time.Second, func() bool {
		for name := range tc.machine {
			if tc.getVerdict(name) != api.VerdictReady {
				return false
			}
		}

		return true
	})
}

// cutPower turns off a machine. Its connection ends after three seconds, and gossip notices it after
// four.
func (tc *testCluster) cutPower(name string) {
	tc.machine[name].turnOff()
	go func() {
		_ = wait.Sleep(tc.ctx, 3*time.Second)
		tc.signals.set(name, health.GossipAlive, agentDisconnected)
		_ = wait.Sleep(tc.ctx, time.Second)
		tc.signals.set(name, health.GossipDead, agentDisconnected)
	}()
}

func TestPowerCut(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":3}`, 20*time.Second)
		tc.waitForNodes()
		time.Sleep(health.StartupGrace)
		tc.cutPower("w2")

		took := tc.waitFor("dead", 10*time.Second, func() bool { return tc.getVerdict("w2") == api.VerdictDead })
		if took > 5*time.Second {
			t.Errorf("the node is dead after %s, want at most 5s", took)
		}

		took += tc.waitFor("replaced", 10*time.Second, func() bool {
			for _, p := range tc.listPods() {
				if p.Spec.Node == "w2" {
					return false
				}
			}

			return tc.countReady("") == 3
		})
		if took > 10*time.Second {
			t.Errorf("its pods are replaced after %s, want at most 10s", took)
		}

		if a := tc.getApp("web"); a.Status.Rollout.Phase != api.RolloutComplete || len(a.Status.History) != 0 {
			t.Errorf("a dead node started a rollout: %+v", a.Status)
		}

		tc.machine["w2"].turnOn()
		tc.signals.set("w2", health.GossipAlive, agentConnected)
		tc.waitFor("ready again", time.Second, func() bool { return tc.getVerdict("w2") == api.VerdictReady })
	})
}

func TestAgentDownKeepsPodsForAMinute(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":3}`, 20*time.Second)
		tc.waitForNodes()
		time.Sleep(health.StartupGrace)
		tc.machine["w1"].turnOff()
		tc.signals.set("w1", health.GossipAlive, agentDisconnected)

		took := tc.waitFor("agent_down", 10*time.Second, func() bool {
			return tc.getVerdict("w1") == api.VerdictAgentDown
		})
		if took < health.AgentDownDelay/2 {
			t.Errorf("the node is agent_down after %s, which a restart of the agent takes as well", took)
		}

		time.Sleep(time.Minute - 5*time.Second)

		tc.requireReady("", 3)

		tc.waitFor("replaced", 30*time.Second, func() bool {
			on := 0
			for _, p := range tc.listPods() {
				if p.Spec.Node == "w1" {
					on++
				}
			}

			return on == 0 && tc.countReady("") == 3
		})
	})
}

// TestStoppedNodeagentKeepsPods checks that pods stay while nodeagent is stopped, as in a slow
// upgrade: the agent and gossip are silent, and the machine refuses connections. When the machine is
// off, the pods are replaced at once.
func TestStoppedNodeagentKeepsPods(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":3}`, 20*time.Second)
		tc.waitForNodes()
		time.Sleep(health.StartupGrace)

		before := tc.listUIDs()
		for range 2 {
			tc.machine["w1"].turnOff()
			tc.signals.setMachine("w1", health.MachineRefused)
			tc.signals.set("w1", health.GossipDead, agentDisconnected)
			tc.waitFor("agent_down", 5*time.Second, func() bool { return tc.getVerdict("w1") == api.VerdictAgentDown })
			time.Sleep(time.Minute / 2)

			if after := tc.listUIDs(); !maps.Equal(before, after) || tc.countReady("") != 3 {
				t.Fatalf("the pods are %v, before they were %v; %d are ready", after, before, tc.countReady(""))
			}

			tc.machine["w1"].turnOn()
			tc.signals.set("w1", health.GossipAlive, agentConnected)
			tc.waitFor("ready", time.Second, func() bool { return tc.getVerdict("w1") == api.VerdictReady })
		}

		tc.machine["w1"].turnOff()
		tc.signals.set("w1", health.GossipDead, agentDisconnected)
		time.Sleep(time.Minute / 2)
		tc.signals.setMachine("w1", health.MachineSilent)
		tc.waitFor("the pods are replaced when the machine is off", 10*time.Second, func() bool {
			onDead := slices.ContainsFunc(tc.listPods(), func(p *api.Pod) bool { return p.Spec.Node == "w1" })
			return tc.getVerdict("w1") == api.VerdictDead && !onDead && tc.countReady("") == 3
		})
	})
}

// listUIDs returns the UIDs of all pods.
func (tc *testCluster) listUIDs() map[string]bool {
	out := map[string]bool{}
	for _, p := range tc.listPods() {
		out[p.Meta.UID] = true
	}

	return out
}

func TestPartitioned(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.waitForNodes()
		time.Sleep(health.StartupGrace)
		tc.signals.set("w1", health.GossipDead, agentConnected)
		time.Sleep(health.PartitionDelay)
		tc.waitFor("partitioned", time.Second, func() bool { return tc.getVerdict("w1") == api.VerdictPartitioned })
		tc.rollOut("web", `{"image":"good:1","replicas":2}`, 20*time.Second)

		for _, p := range tc.listPods() {
			if p.Spec.Node != "w2" {
				t.Errorf("%s is on node %s, want w2", p.Meta.Name, p.Spec.Node)
			}
		}
	})
}

// TestRefutedDeathIsNoPartition checks that a node stays ready if gossip takes it for dead again and again,
// as on a busy machine, and it refutes that each time.
func TestRefutedDeathIsNoPartition(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.waitForNodes()
		time.Sleep(health.StartupGrace)

		for range 3 {
			tc.signals.set("w1", health.GossipDead, agentConnected)
			time.Sleep(4 * time.Second)

			if got := tc.getVerdict("w1"); got != api.VerdictReady {
				t.Errorf("w1 is %s, want ready", got)
			}

			tc.signals.set("w1", health.GossipAlive, agentConnected)
			time.Sleep(time.Second)
		}
	})
}

// TestMassFailureKeepsPods checks that no node is declared dead when most of them are silent at once,
// because the server is probably disconnected.
func TestMassFailureKeepsPods(t *testing.T) {
	runCluster(t, 5, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":5}`, 30*time.Second)
		tc.waitForNodes()
		time.Sleep(health.StartupGrace)

		for i := range 4 {
			tc.signals.set(fmt.Sprintf("w%d", i+1), health.GossipDead, agentDisconnected)
		}

		time.Sleep(time.Hour)

		for i := range 4 {
			if v := tc.getVerdict(fmt.Sprintf("w%d", i+1)); v == api.VerdictDead {
				t.Errorf("w%d is %s, want any other verdict", i+1, v)
			}
		}

		if n := tc.countReady(""); n != 5 {
			t.Fatalf("%d pods are ready, want 5", n)
		}

		revision := func() int64 {
			n, _ := client.Of(tc.client, api.Nodes).Get(tc.ctx, "", "w1")
			return n.Meta.Revision
		}
		before := revision()
		time.Sleep(time.Hour)

		if revision() != before {
			t.Error("an unchanged verdict is written again")
		}

		for i := range 4 {
			tc.signals.set(fmt.Sprintf("w%d", i+1), health.GossipAlive, agentConnected)
		}

		tc.waitForNodes()
	})
}

// TestIsolatedServerReplacesNoPod cuts the server off for an hour. Gossip loses the nodes one after the other, and they
// return so, too.
func TestIsolatedServerReplacesNoPod(t *testing.T) {
	for nodes := 1; nodes <= 3; nodes++ {
		runCluster(t, nodes, nil, func(tc *testCluster) {
			tc.rollOut("web", `{"image":"good:1","replicas":4}`, 30*time.Second)
			time.Sleep(health.StartupGrace)

			before := tc.listUIDs()

			for i := range nodes {
				tc.signals.set(fmt.Sprint("w", i+1), health.GossipAlive, agentDisconnected)
			}

			for i := range nodes {
				time.Sleep(4 * time.Second)
				tc.signals.set(fmt.Sprint("w", i+1), health.GossipDead, agentDisconnected)
			}

			time.Sleep(time.Hour)

			for i := range nodes {
				tc.signals.set(fmt.Sprint("w", i+1), health.GossipAlive, agentConnected)
				time.Sleep(4 * time.Second)
			}

			time.Sleep(2 * time.Minute)

			if after := tc.listUIDs(); !maps.Equal(before, after) {
				t.Errorf("%d nodes: got the pods %v, want %v", nodes, after, before)
			}
		})
	}
}

// When the link of a server is cut, and again when it is back, the signals of a node change one after the other.
func TestIsolatedServerBlamesNoAgent(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.waitForNodes()
		time.Sleep(health.StartupGrace)

		for _, step := range []struct {
			name    string
			gossip  health.GossipState
			machine health.MachineState
			lasts   time.Duration
		}{
			{"gossip has yet to lose them", health.GossipAlive, health.MachineSilent, 7 * time.Second},
			{"all are silent", health.GossipDead, health.MachineSilent, time.Minute},
			{"the machines answer", health.GossipDead, health.MachineOpen, 2 * time.Second},
			{"gossip is back", health.GossipAlive, health.MachineOpen, 2 * time.Second},
		} {
			for _, node := range []string{"w1", "w2"} {
				tc.signals.setMachine(node, step.machine)
				tc.signals.set(node, step.gossip, agentDisconnected)
			}

			time.Sleep(step.lasts)

			if got := tc.getVerdict("w2"); got == api.VerdictAgentDown || got == api.VerdictDead {
				t.Errorf("%s: w2 is %s, want it not down", step.name, got)
			}
		}

		tc.signals.set("w1", health.GossipAlive, agentConnected)
		tc.waitFor("an agent that stays away is reported", health.StartupGrace, func() bool {
			return tc.getVerdict("w2") == api.VerdictAgentDown
		})
	})
}

func TestDeletedNodeLosesItsPods(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":2}`, 20*time.Second)
		tc.machine["w1"].turnOff()

		if err := client.Of(tc.client, api.Nodes).Delete(tc.ctx, "", "w1", ""); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("all on w2", 10*time.Second, func() bool {
			for _, p := range tc.listPods() {
				if p.Spec.Node != "w2" {
					return false
				}
			}

			return tc.countReady("") == 2
		})
	})
}

func TestServiceFollowsItsPods(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":2,"ports":{"http":"80"}}`, 20*time.Second)

		services := client.Of(tc.client, api.Services)
		svc := &api.Service{
			Meta: api.Meta{Name: "web", Namespace: tc.ns},
			Spec: api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 8080}}},
		}
		if _, err := services.Create(tc.ctx, svc); err != nil {
			t.Fatal(err)
		}

		slices := client.Of(tc.client, api.EndpointSlices)
		addresses := func() []api.Endpoint {
			synctest.Wait()

			items, _, err := slices.List(tc.ctx, tc.ns, client.By("service", "web"))
			if err != nil || len(items) > 1 {
				t.Fatalf("endpoint slices = %+v (error: %v), want at most one", items, err)
			}

			if len(items) == 0 {
				return nil
			}

			return items[0].Spec.Addresses
		}

		got := addresses()
		if len(got) != 2 || got[0].Ports["http"] != 80 || got[0].Draining || got[0].IP == "" {
			t.Fatalf("endpoints = %+v, want 2 with an address and port 80, not draining", got)
		}

		// A deleted pod is draining at once, and is removed when it has ended.
		pods := client.Of(tc.client, api.Pods)
		if err := pods.Delete(tc.ctx, tc.ns, got[0].Pod, ""); err != nil {
			t.Fatal(err)
		}

		if now := addresses(); len(now) != 2 || !now[0].Draining || now[1].Draining {
			t.Fatalf("endpoints = %+v, want 2, of which only the first is draining", now)
		}

		tc.waitFor("replaced", 10*time.Second, func() bool {
			now := addresses()
			return len(now) == 2 && !now[0].Draining && now[0].UID != got[0].UID && now[1].UID != got[0].UID
		})

		if err := services.Delete(tc.ctx, tc.ns, "web", ""); err != nil {
			t.Fatal(err)
		}

		if left := addresses(); left != nil {
			t.Errorf("endpoint slices exist after their service was deleted: %+v", left)
		}
	})
}

func TestNamespaceEmptiesInOrder(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.ns = "shop"
		namespaces := client.Of(tc.client, api.Namespaces)
		shop := &api.Namespace{Meta: api.Meta{Name: "shop"}, Spec: api.NamespaceSpec{ForceDestroy: new(true)}}
		if _, err := namespaces.Create(tc.ctx, shop); err != nil {
			t.Fatal(err)
		}

		tc.rollOut("web", `{"image":"good:1","replicas":2,"ports":{"http":"80"}}`, 20*time.Second)

		svc := &api.Service{
			Meta: api.Meta{Name: "web", Namespace: "shop"},
			Spec: api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 80}}},
		}
		if _, err := client.Of(tc.client, api.Services).Create(tc.ctx, svc); err != nil {
			t.Fatal(err)
		}

		synctest.Wait()

		if err := namespaces.Delete(tc.ctx, "", "shop", ""); err != nil {
			t.Fatal(err)
		}

		message := ""
		took := tc.waitFor("gone", 30*time.Second, func() bool {
			ns, err := namespaces.Get(tc.ctx, "", "shop")
			if err == nil && ns.Status.Message != "" {
				message = ns.Status.Message
			}

			return api.Is(err, api.NotFound)
		})
		if message == "" || took > 5*time.Second {
			t.Errorf("the deletion took %s with message %q, want at most 5s and a message", took, message)
		}
	})
}

// TestNamespaceKeepsWhatIsProtected checks that a namespace with a protected volume cannot be deleted.
// If the volume is protected after the deletion has started, the deletion waits, failed pods in the
// namespace are still replaced, and the deletion can be cancelled.
func TestNamespaceKeepsWhatIsProtected(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.ns = "shop"

		namespaces := client.Of(tc.client, api.Namespaces)

		volumes := client.Of(tc.client, api.Volumes)
		pods := client.Of(tc.client, api.Pods)
		shop := &api.Namespace{Meta: api.Meta{Name: "shop"}, Spec: api.NamespaceSpec{ForceDestroy: new(true)}}
		if _, err := namespaces.Create(tc.ctx, shop); err != nil {
			t.Fatal(err)
		}

		tc.rollOut("web", `{"image":"good:1"}`, 20*time.Second)

		data, err := volumes.Create(tc.ctx, &api.Volume{
			Meta: api.Meta{Name: "data", Namespace: "shop"},
			Spec: api.VolumeSpec{Size: "1Gi"},
		})
		if err != nil {
			t.Fatal(err)
		}

		err = namespaces.Delete(tc.ctx, "", "shop", "")
		if !api.Is(err, api.Conflict) || !strings.Contains(err.Error(), "volume data is protected from deletion") {
			t.Fatalf("the deletion returns %v, want a conflict that names the volume", err)
		}

		protect := func(is bool) *api.Volume {
			v := *data
			v.Spec.DeletionProtection = &is

			return &v
		}
		if _, err := volumes.Put(tc.ctx, protect(false)); err != nil {
			t.Fatal(err)
		}

		_, err = tc.client.Batch(tc.ctx, []api.BatchWrite{
			batch.Delete(api.Namespaces.Ref("", "shop"), "").Op,
			batch.Put(api.Volumes, protect(true)).Op,
		})
		if err != nil {
			t.Fatal(err)
		}

		tc.waitFor("the status names the protected volume", time.Minute, func() bool {
			ns, err := namespaces.Get(tc.ctx, "", "shop")

			return err == nil && ns.Meta.IsDeleting() && ns.Status.Reason == api.ReasonDeletionProtected &&
				slices.Equal(ns.Status.Blockers, []string{data.Ref().String()}) &&
				strings.Contains(ns.Status.Message, data.Ref().String())
		})

		before := tc.listPods()[0]
		if err := pods.Delete(tc.ctx, "shop", before.Meta.Name, ""); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("a pod is replaced", time.Minute, func() bool {
			all := tc.listPods()

			return len(all) == 1 && all[0].Meta.UID != before.Meta.UID && all[0].Status.Ready &&
				tc.getApp("web").Status.Ready == 1
		})

		if err := tc.cancelDeletion("shop"); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("the deletion is cancelled", time.Minute, func() bool {
			ns, err := namespaces.Get(tc.ctx, "", "shop")

			return err == nil && !ns.Meta.IsDeleting() && ns.Status.Reason == "" && ns.Status.Message == "" &&
				len(ns.Status.Blockers) == 0
		})
		tc.rollOut("late", `{"image":"good:1"}`, 20*time.Second)

		if _, err := volumes.Put(tc.ctx, protect(false)); err != nil {
			t.Fatal(err)
		}

		if err := namespaces.Delete(tc.ctx, "", "shop", ""); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("gone", 30*time.Second, func() bool {
			_, err := namespaces.Get(tc.ctx, "", "shop")
			return api.Is(err, api.NotFound)
		})
	})
}

// cancelDeletion cancels the deletion of a namespace.
func (tc *testCluster) cancelDeletion(namespace string) error {
	path := client.Path(api.Namespaces.Info(), "", namespace) + "/deletion"
	return tc.client.Call(tc.ctx, http.MethodDelete, path, nil, nil, nil)
}

// TestCancelledDeletionRemovesNothing cancels the deletion of a namespace just before the controller
// deletes one of its objects.
func TestCancelledDeletionRemovesNothing(t *testing.T) {
	var cancel sync.Once
	wrap := func(tc *testCluster, next http.Handler) http.Handler {
		return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPost && strings.HasSuffix(r.URL.Path, "/batch") {
				body, err := io.ReadAll(r.Body)
				if err != nil {
					t.Error(err)
				}

				if strings.Contains(string(body), `"delete":{"ref":{"kind":"Config"`) {
					cancel.Do(func() {
						if err := tc.cancelDeletion("shop"); err != nil {
							t.Error(err)
						}
					})
				}

				r.Body = io.NopCloser(bytes.NewReader(body))
			}

			next.ServeHTTP(rw, r)
		})
	}
	runCluster(t, 0, wrap, func(tc *testCluster) {
		namespaces := client.Of(tc.client, api.Namespaces)
		configs := client.Of(tc.client, api.Configs)
		shop := &api.Namespace{Meta: api.Meta{Name: "shop"}, Spec: api.NamespaceSpec{ForceDestroy: new(true)}}
		if _, err := namespaces.Create(tc.ctx, shop); err != nil {
			t.Fatal(err)
		}

		_, err := configs.Create(tc.ctx, &api.Config{
			Meta: api.Meta{Name: "web", Namespace: "shop"},
			Spec: api.ConfigSpec{Data: map[string]string{"a": "1"}},
		})
		if err != nil {
			t.Fatal(err)
		}

		if err := namespaces.Delete(tc.ctx, "", "shop", ""); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("the deletion is cancelled", time.Minute, func() bool {
			ns, err := namespaces.Get(tc.ctx, "", "shop")
			return err == nil && !ns.Meta.IsDeleting()
		})
		time.Sleep(time.Minute)

		if _, err := configs.Get(tc.ctx, "shop", "web"); err != nil {
			t.Errorf("got error %v after the deletion was cancelled, want none", err)
		}
	})
}

// TestMostAgentsSilentMovesNothing checks that pods stay when most agents are disconnected while their
// machines answer.
func TestMostAgentsSilentMovesNothing(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":3}`, 20*time.Second)
		time.Sleep(health.StartupGrace)
		tc.signals.set("w1", health.GossipAlive, agentDisconnected)
		tc.signals.set("w2", health.GossipAlive, agentDisconnected)
		time.Sleep(time.Hour)

		if tc.getVerdict("w1") != api.VerdictAgentDown || tc.countReady("") != 3 {
			t.Fatalf("w1 is %s and %d pods are ready, want agent_down and 3", tc.getVerdict("w1"), tc.countReady(""))
		}

		tc.signals.set("w2", health.GossipAlive, agentConnected)
		tc.waitFor("only one agent is silent, and its pods are replaced", 2*time.Minute, func() bool {
			for _, p := range tc.listPods() {
				if p.Spec.Node == "w1" {
					return false
				}
			}

			return tc.countReady("") == 3
		})
	})
}

// TestThirdOfManyFreezesEvictions disconnects a third of 300 nodes, as when a switch fails: their
// connections end within half a second, and gossip notices them within two more. No pod may be
// evicted, and the health and events of the nodes must have the reason.
func TestThirdOfManyFreezesEvictions(t *testing.T) {
	testkit.SkipIfShort(t, "it simulates 300 nodes")
	testkit.SkipIfRacing(t, "smaller clusters run the same goroutines")

	const nodes, vanish = 300, 100
	runCluster(t, nodes, nil, func(tc *testCluster) {
		spec := fmt.Sprintf(`{"image":"good:1","replicas":%d,"placement":{"one_per":"node"}}`, nodes)
		tc.rollOut("web", spec, 2*time.Minute)
		time.Sleep(health.StartupGrace)

		before := tc.listUIDs()

		name := func(i int) string { return fmt.Sprintf("w%d", nodes-i) }
		for i := range vanish {
			tc.machine[name(i)].turnOff()
			go func() {
				_ = wait.Sleep(tc.ctx, time.Duration(i)*5*time.Millisecond)
				tc.signals.set(name(i), health.GossipAlive, agentDisconnected)
				_ = wait.Sleep(tc.ctx, time.Second+time.Duration(i)*20*time.Millisecond)
				tc.signals.set(name(i), health.GossipDead, agentDisconnected)
			}()
		}

		time.Sleep(10 * time.Minute)

		all, _, err := client.Of(tc.client, api.Nodes).List(tc.ctx, "", nil)
		if err != nil {
			t.Fatal(err)
		}

		frozenNodes := 0
		for _, n := range all {
			switch h := n.Status.Health; {
			case h.Verdict == api.VerdictPartitioned && h.Reason == api.ReasonMassFailure:
				frozenNodes++
			case h.Verdict != api.VerdictReady:
				t.Errorf("%s is %s, want ready or partitioned: %s", n.Meta.Name, h.Verdict, h.Message)
			}
		}

		if frozenNodes != vanish {
			t.Errorf("%d nodes have the reason mass_failure, want %d", frozenNodes, vanish)
		}

		events, _, err := client.Of(tc.client, api.EventRings).List(tc.ctx, "", nil)
		if err != nil {
			t.Fatal(err)
		}

		hasReason := func(ring *api.Events) bool {
			return slices.ContainsFunc(ring.Spec.Entries, func(e api.Event) bool {
				return strings.Contains(e.Message, fmt.Sprintf("%d of %d nodes became silent at once", vanish, nodes))
			})
		}
		if !slices.ContainsFunc(events, hasReason) {
			t.Error("no event has the reason")
		}

		for _, p := range tc.listPods() {
			if !before[p.Meta.UID] || p.Status.Phase != api.PhaseRunning || p.Meta.IsDeleting() {
				t.Fatalf("%s on %s is %s, want a pod that has kept running", p.Meta.Name, p.Spec.Node, p.Status.Phase)
			}
		}

		for i := range vanish {
			tc.machine[name(i)].turnOn()
			tc.signals.set(name(i), health.GossipAlive, agentConnected)
		}

		tc.waitForNodes()

		tc.requireReady("", nodes)
	})
}

// TestUnreachablePodsAreReplaced checks that a node whose pods cannot be reached gets no pods and no
// requests, that its pods are replaced, and that it is used again when the network works.
func TestUnreachablePodsAreReplaced(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":3,"ports":{"http":"80"}}`, 20*time.Second)

		svc := &api.Service{
			Meta: api.Meta{Name: "web", Namespace: tc.ns},
			Spec: api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 80}}},
		}
		if _, err := client.Of(tc.client, api.Services).Create(tc.ctx, svc); err != nil {
			t.Fatal(err)
		}

		tc.waitForNodes()
		time.Sleep(health.StartupGrace)
		tc.reportUnreachable("w1", "w3")
		tc.reportUnreachable("w2", "w3")
		synctest.Wait()

		if v := tc.getVerdict("w3"); v != api.VerdictNotReady {
			t.Fatalf("w3 is %s, want %s", v, api.VerdictNotReady)
		}

		endpoints, _, err := client.Of(tc.client, api.EndpointSlices).List(tc.ctx, tc.ns, client.By("service", "web"))
		if err != nil || len(endpoints) != 1 || len(endpoints[0].Spec.Addresses) != 2 ||
			slices.ContainsFunc(endpoints[0].Spec.Addresses, func(e api.Endpoint) bool { return e.Node == "w3" }) {
			t.Errorf("the service has endpoints %+v, want none on w3 (error: %v)", endpoints, err)
		}

		tc.waitFor("replaced", 30*time.Second, func() bool {
			return tc.countReady("") == 3 &&
				!slices.ContainsFunc(tc.listPods(), func(p *api.Pod) bool { return p.Spec.Node == "w3" })
		})
		tc.reportUnreachable("w1")
		tc.reportUnreachable("w2")
		tc.waitForNodes()
	})
}

// reportUnreachable sets the nodes whose pods cannot be reached from the pods of a node.
func (tc *testCluster) reportUnreachable(node string, peers ...string) {
	tc.t.Helper()
	nodes := client.Of(tc.client, api.Nodes)

	n, err := nodes.Get(tc.ctx, "", node)
	if err != nil {
		tc.t.Fatal(err)
	}

	n.Status.Unreachable = peers
	if _, err := nodes.PutStatus(tc.ctx, n); err != nil {
		tc.t.Fatal(err)
	}
}
