package controller

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
)

// holdWhileLeaderIsPaused makes the requests of the controllers wait while the leader is paused.
func holdWhileLeaderIsPaused(tc *testCluster, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tc.leaderPause.Wait(r.Context())
		next.ServeHTTP(w, r)
	})
}

// TestStalls pauses and slows down agents, runtimes and the leader at random, and cuts nodes off. All containers
// are healthy, so none may restart or fail a check, and pods that can run nowhere else must stay.
// make chaos runs many seeds.
func TestStalls(t *testing.T) {
	skipIfRacing(t)

	runSeeds(t, 2, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 13))
		runCluster(t, 0, holdWhileLeaderIsPaused, func(tc *testCluster) { runStalls(tc, rng) })
	})
}

// stalledApps are the workloads of TestStalls. Those with the prefix pinned can run on one node only.
var stalledApps = map[string]string{
	"web":            `"replicas":2`,
	"queue":          `"stateful":{}`,
	"pinned-db":      `"stateful":{},"mounts":{"/data":{"volume":"data","size":"64Mi"}}`,
	"pinned-license": `"stateful":{},"placement":{"require":{"dongle":"yes"}}`,
	"pinned-printer": `"placement":{"require":{"dongle":"yes"}}`,
	"pinned-log":     `"per_node":true`,
}

func runStalls(tc *testCluster, rng *rand.Rand) {
	var nodes []*simulatedNode
	for i := range 3 {
		node := tc.startNode(fmt.Sprintf("w%d", i+1), i+1)
		defer node.kill()

		nodes = append(nodes, node)
	}

	labelled := &api.Node{Meta: api.Meta{Name: "w1", Labels: map[string]string{"dongle": "yes"}}}
	if _, err := client.Of(tc.client, api.Nodes).Put(tc.ctx, labelled); err != nil {
		tc.t.Fatal(err)
	}

	stopAudit := tc.startAudit(nodes)

	for i, name := range slices.Sorted(maps.Keys(stalledApps)) {
		const format = `{"image":"app:1","cpu":"10m","memory":"16Mi","ports":{"http":"80"},` +
			`"health":{%s,"interval":"3s","timeout":"1s","threshold":1},%s}`

		check := []string{`"http":"/"`, `"exec":["true"]`}[i%2]
		tc.requirePhase(
			tc.rollOut(name, fmt.Sprintf(format, check, stalledApps[name]), time.Minute),
			api.RolloutComplete,
		)
	}

	before := tc.listPods()
	defer tc.watchHealthyPods()()

	for _, fault := range rng.Perm(len(stallFaults)) {
		node := nodes[rng.IntN(len(nodes))]
		length := time.Duration(2+rng.IntN(100)) * time.Second
		tc.t.Logf("%s: node %s, %s", stallFaults[fault].name, node.name, length)

		stallFaults[fault].inject(node, length)
		time.Sleep(time.Duration(rng.IntN(20_000)) * time.Millisecond)
	}

	tc.waitFor("all pods are ready", 2*time.Minute, func() bool { return tc.countReady("") == len(before) })
	stopAudit()

	after := tc.listUIDs()
	for _, pod := range before {
		if strings.HasPrefix(pod.Spec.App, "pinned") && !after[pod.Meta.UID] {
			tc.t.Errorf("%s on %s was replaced, although it can run nowhere else", pod.Meta.Name, pod.Spec.Node)
		}
	}
}

// stallFaults are the faults of TestStalls. Each returns when it is over.
var stallFaults = []struct {
	name   string
	inject func(node *simulatedNode, length time.Duration)
}{
	{"the agent is paused", func(node *simulatedNode, length time.Duration) {
		node.AgentPause.Begin(length)
		node.disconnectFor(length)
	}},
	{"the agent is slow", func(node *simulatedNode, length time.Duration) {
		slowDown(&node.AgentPause, length)
	}},
	{"the runtime is paused", func(node *simulatedNode, length time.Duration) {
		node.RuntimePause.Begin(length)
		time.Sleep(length)
	}},
	{"the runtime is slow", func(node *simulatedNode, length time.Duration) {
		slowDown(&node.RuntimePause, length)
	}},
	{"the agent restarts while the runtime is paused", func(node *simulatedNode, length time.Duration) {
		node.RuntimePause.Begin(length)
		node.kill()
		node.start()
		time.Sleep(length)
	}},
	{"the leader is paused", func(node *simulatedNode, length time.Duration) {
		node.tc.leaderPause.Begin(length)
		node.disconnectFor(length + time.Second)
	}},
	{"the leader is slow", func(node *simulatedNode, length time.Duration) {
		slowDown(&node.tc.leaderPause, length)
	}},
	{"the node is cut off", func(node *simulatedNode, length time.Duration) {
		node.cut.Store(true)
		node.updateSignals()
		time.Sleep(length)
		node.repair()
	}},
}

// disconnectFor ends the connection of the agent for a time, as heartbeats without an answer do.
func (node *simulatedNode) disconnectFor(length time.Duration) {
	node.tc.signals.set(node.name, health.GossipAlive, agentDisconnected)
	time.Sleep(length)
	node.updateSignals()
}

// slowDown lets a process run only for moments, as a CPU limit does.
func slowDown(process *hollow.Pause, length time.Duration) {
	const paused, running = 1700 * time.Millisecond, 20 * time.Millisecond

	for range length / paused {
		process.Begin(paused)
		time.Sleep(paused + running)
	}
}

// watchHealthyPods fails the test if a node restarts a container or reports that a ready one is not, until the
// returned function is called. It leaves out pods that end, and those that depend on the run lease.
func (tc *testCluster) watchHealthyPods() (stop func()) {
	ctx, cancel := context.WithCancel(tc.ctx)

	var wg sync.WaitGroup
	wg.Go(func() {
		wasReady := map[string]bool{}

		for event, err := range client.Watch(ctx, client.Of(tc.client, api.Pods), tc.ns, nil, 0) {
			if err != nil {
				if ctx.Err() == nil {
					tc.t.Errorf("watch the pods: %v", err)
				}

				return
			}

			pod := event.Object
			if event.Type != api.EventPut || pod.Status.Phase != api.PhaseRunning {
				continue
			}

			isReady := pod.Status.Containers[api.MainContainer].Ready
			isDisturbed := pod.Status.Restarts() > 0 || (wasReady[pod.Meta.UID] && !isReady)
			wasReady[pod.Meta.UID] = isReady

			if isDisturbed && pod.Spec.OnIsolation != api.StopIsolated {
				tc.t.Errorf("%s has the status %+v, want it ready without a restart", pod.Meta.Name, pod.Status)
				return
			}
		}
	})

	return func() {
		cancel()
		wg.Wait()
	}
}

// TestResumedLeaderWaitsForAgents pauses the leader while the minute of a node without its agent passes.
func TestResumedLeaderWaitsForAgents(t *testing.T) {
	runCluster(t, 3, holdWhileLeaderIsPaused, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":3}`, 20*time.Second)
		before := tc.listUIDs()

		tc.signals.set("w1", health.GossipAlive, agentDisconnected)
		tc.waitFor("agent_down", time.Minute, func() bool { return tc.getVerdict("w1") == api.VerdictAgentDown })

		tc.leaderPause.Begin(5 * time.Minute)
		time.Sleep(5*time.Minute + 2*time.Second)
		tc.signals.set("w1", health.GossipAlive, agentConnected)
		time.Sleep(time.Minute)

		if after := tc.listUIDs(); !maps.Equal(before, after) {
			t.Errorf("the pods are %v, want them unchanged: %v", after, before)
		}
	})
}

// TestNewLeaderKeepsPinnedPods changes the leader while a node is dead.
func TestNewLeaderKeepsPinnedPods(t *testing.T) {
	s := &faults{}
	runFaultyCluster(t, 3, s, nil, func(tc *testCluster) {
		tc.rollOut("log", `{"image":"good:1","per_node":true}`, time.Minute)
		before := tc.listUIDs()

		tc.cutPower("w1")
		tc.waitFor("dead", time.Minute, func() bool { return tc.getVerdict("w1") == api.VerdictDead })

		s.deaths.Notify()
		time.Sleep(time.Minute)

		if len(s.deaths) > 0 {
			tc.t.Fatal("the leader has not changed")
		}

		if after := tc.listUIDs(); !maps.Equal(before, after) {
			t.Errorf("the pods are %v, want them unchanged: %v", after, before)
		}
	})
}

// TestDeadlinesOutlastAPausedLeader pauses the leader for longer than the deadlines of a rollout and of a run.
func TestDeadlinesOutlastAPausedLeader(t *testing.T) {
	runCluster(t, 0, holdWhileLeaderIsPaused, func(tc *testCluster) {
		defer tc.startNode("w1", 1).kill()

		generation := tc.applyApp("web", `{"image":"ready-after-20s","cpu":"10m","ports":{"http":"80"},`+
			`"health":{"http":"/"},"update":{"deadline":"1m"}}`)
		tc.applyJob("load", `{"image":"exit-0-after-20s","cpu":"10m","deadline":"1m"}`)
		time.Sleep(10 * time.Second)

		tc.leaderPause.Begin(5 * time.Minute)
		time.Sleep(6 * time.Minute)
		tc.requirePhase(tc.waitForRollout("web", generation, time.Minute), api.RolloutComplete)

		job, err := client.Of(tc.client, api.Jobs).Get(tc.ctx, tc.ns, "load")
		if err != nil {
			t.Fatal(err)
		}

		if runs := job.Status.Runs; len(runs) != 1 || runs[0].Phase != api.RunSucceeded {
			t.Errorf("the runs are %+v, want one that has succeeded", runs)
		}
	})
}

// TestDeletedNodeMayStillRunItsOrdinal deletes a node that is cut off. Nothing stops its pod, so the ordinal must
// not get another one.
func TestDeletedNodeMayStillRunItsOrdinal(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.rollOut(
			"db",
			`{"image":"good:1","stateful":{},"mounts":{"/data":{"volume":"data","size":"1Gi"}}}`,
			time.Minute,
		)
		pod := tc.listPods()[0]
		tc.cutPower(pod.Spec.Node)
		time.Sleep(time.Minute)

		if err := client.Of(tc.client, api.Nodes).Delete(tc.ctx, "", pod.Spec.Node, ""); err != nil {
			t.Fatal(err)
		}

		time.Sleep(10 * time.Minute)

		pods := tc.listPods()
		if len(pods) != 1 || pods[0].Meta.UID != pod.Meta.UID {
			t.Fatalf("the pods are %+v, want only %s", pods, pod.Meta.Name)
		}

		if st := pods[0].Status; st.Ready || !strings.Contains(st.Message, "confirm-off "+pod.Spec.Node) {
			t.Errorf("status is %+v, want it not ready, with the way out", st)
		}
	})
}
