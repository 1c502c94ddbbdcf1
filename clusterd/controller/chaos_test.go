package controller

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
)

// TestChaos lets machines, agents, connections and leaders fail at random, with old snapshots.
// Everything is real except the containers: two API servers, all controllers, the scheduler and the agents.
// make chaos runs many seeds.
func TestChaos(t *testing.T) {
	skipIfRacing(t)

	runSeeds(t, 3, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 11))
		s := &faults{
			rng:       rand.New(rand.NewPCG(seed, 1)),
			delay:     time.Duration(rng.IntN(1500)) * time.Millisecond,
			cutEvery:  5 + rng.IntN(20),
			forgets:   true,
			loseEvery: 9 + rng.IntN(20),
			killEvery: 25 + rng.IntN(40),
		}

		// The load swings between idle and twice the target.
		measure := reportUsage(func(*api.Pod) int64 { return time.Now().Unix() / 45 % 3 * 50 })
		wrap := func(tc *testCluster, next http.Handler) http.Handler { return measure(tc, s.wrap(tc, next)) }

		runFaultyCluster(t, 0, s, wrap, func(tc *testCluster) { runChaos(tc, rng) })
	})
}

// simulatedNode is a machine with a real agent and simulated containers.
type simulatedNode struct {
	*hollow.Node
	tc   *testCluster
	name string
	cut  atomic.Bool // the node and the servers cannot reach each other
	stop func()      // stops the agent; nil if it does not run
}

// startNode creates a node and starts its agent.
func (tc *testCluster) startNode(name string, n int) *simulatedNode {
	meta := api.Meta{Name: name, Labels: map[string]string{"zone": fmt.Sprint("z", n%2)}}
	spec := api.NodeSpec{Subnet: fmt.Sprintf("10.244.%d.0/24", n)}

	if _, err := client.Of(tc.client, api.Nodes).Create(tc.ctx, &api.Node{Meta: meta, Spec: spec}); err != nil {
		tc.t.Fatal(err)
	}

	node := &simulatedNode{tc: tc, name: name}
	inner := tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleNode, Name: name})
	gate := http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		node.AgentPause.Wait(r.Context())

		if tc.leaderPause.IsActive() {
			http.Error(rw, `{"status":503,"detail":"the server does not answer"}`, http.StatusServiceUnavailable)
			return
		}

		if node.cut.Load() {
			http.Error(rw, `{"status":503,"detail":"cannot reach the server"}`, http.StatusServiceUnavailable)
			return
		}

		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		inner.ServeHTTP(&cuttable{rw, node, cancel}, r.WithContext(ctx))
	})
	node.Node = hollow.New(hollow.Config{
		Name:   name,
		Client: client.InProcess(gate),
		Subnet: netip.MustParsePrefix(spec.Subnet),
		Has:    api.Resources{CPU: "550m", Memory: "2Gi", Pods: 6},
		Lease:  filepath.Join(tc.t.TempDir(), "lease"),
	})
	node.start()

	return node
}

// cuttable ends responses to a node that was disconnected.
type cuttable struct {
	http.ResponseWriter
	node *simulatedNode
	stop func()
}

func (c *cuttable) Write(b []byte) (int, error) {
	if c.node.cut.Load() {
		c.stop()
		return 0, errors.New("disconnected")
	}

	return c.ResponseWriter.Write(b)
}

func (c *cuttable) Unwrap() http.ResponseWriter { return c.ResponseWriter }

func (node *simulatedNode) start() {
	ctx, cancel := context.WithCancel(node.tc.ctx)
	done := make(chan struct{})

	go func() {
		defer close(done)

		_ = node.Run(ctx) // it ends only with ctx
	}()

	node.stop = func() {
		cancel()
		<-done
	}
	node.updateSignals()
}

func (node *simulatedNode) kill() {
	if node.stop != nil {
		node.stop()
		node.stop = nil
	}

	node.updateSignals()
}

// repair repairs everything on the node.
func (node *simulatedNode) repair() {
	node.cut.Store(false)

	if node.stop == nil {
		node.start()
	}

	node.updateSignals()
}

// updateSignals updates the health signals of the node.
func (node *simulatedNode) updateSignals() {
	if node.cut.Load() {
		node.tc.signals.set(node.name, health.GossipDead, agentDisconnected)
	} else {
		node.tc.signals.set(node.name, health.GossipAlive, node.stop != nil)
	}
}

// runChaos runs a workload of each kind while failures happen. The nodes and the quota are too small
// for all workloads at the same time, and some images do not run.
func runChaos(tc *testCluster, rng *rand.Rand) {
	defer tc.startFollower()()

	var nodes []*simulatedNode
	for i := range 3 {
		nodes = append(nodes, tc.startNode(fmt.Sprintf("w%d", i+1), i+1))
	}

	defer func() {
		for _, node := range nodes {
			node.kill()
		}
	}()

	allow := &api.Allow{MaxPriority: new(80)}
	tc.setNamespace(api.NamespaceSpec{
		Quota: &api.Quota{CPU: "1150m", Memory: "16Gi", Replicas: new(10 + rng.IntN(4)), Storage: "3Gi"},
		Allow: allow,
	})

	// In a namespace with a quota, users cannot write pods.
	operators := &api.Namespace{Meta: api.Meta{Name: "operators"}}
	if _, err := client.Of(tc.client, api.Namespaces).Put(tc.ctx, operators); err != nil {
		tc.t.Fatal(err)
	}

	stopAudit := tc.startAudit(nodes)

	order := []string{"ordered", "parallel"}[rng.IntN(2)]
	canary := []string{``, `,"canary":1,"auto_promote":"20s"`, `,"canary":4,"auto_promote":"20s"`}[rng.IntN(3)]
	surge := []string{`1`, `"100%"`}[rng.IntN(2)]
	overlap := []string{"forbid", "allow", "replace"}[rng.IntN(3)]

	image := func(name string) string { // one of five fails
		if rng.IntN(5) == 0 {
			return "exit-1-after-2s"
		}

		return fmt.Sprintf("%s:%d", name, rng.IntN(3))
	}
	specs := map[string]func() string{
		"web": func() string {
			count := []string{`"replicas":%d`, `"scale":{"max":%d,"cpu_percent":50,"down_window":"15s"}`}[rng.IntN(2)]
			extra := []string{
				``,
				`,"placement":{"spread":"zone","max_skew":1}`,
				`,"placement":{"priority":80},"init":[{"name":"migrate","image":"migrate","cpu":"120m","memory":"16Mi"}]`,
			}[rng.IntN(3)]

			return fmt.Sprintf(
				`{"image":%q,%s,"cpu":"100m","memory":"64Mi","update":{"deadline":"2m","surge":%s%s}%s}`,
				image("web"), fmt.Sprintf(count, 1+rng.IntN(4)), surge, canary, extra,
			)
		},
		"db": func() string {
			return fmt.Sprintf(
				`{"image":%q,"replicas":%d,"stateful":{"order":%q},"cpu":"200m","memory":"64Mi",`+
					`"update":{"deadline":"2m"},"stop":{"grace_period":"5s"}}`,
				image("db"), 1+rng.IntN(3), order,
			)
		},
		"log": func() string {
			return fmt.Sprintf(`{"image":%q,"per_node":true,"cpu":"20m","memory":"16Mi","update":{"deadline":"2m"}}`,
				image("log"))
		},
	}

	names := slices.Sorted(maps.Keys(specs))
	declare := func(name string) {
		_, err := tc.tryApplyApp(name, specs[name]())
		if err != nil && !api.Is(err, api.Conflict) { // the quota has no room
			tc.t.Fatal(err)
		}
	}
	for _, name := range names {
		declare(name)
	}

	declareJob := func() {
		_, err := tc.tryApplyJob("tick", fmt.Sprintf(
			`{"image":"exit-0-after-%ds","schedule":"* * * * *","concurrency":%q,"completions":%d,"parallelism":2,`+
				`"cpu":"50m","memory":"16Mi"}`,
			1+rng.IntN(20), overlap, 2+rng.IntN(3),
		))
		if err != nil && !api.Is(err, api.Conflict) { // the quota has no room
			tc.t.Fatal(err)
		}
	}
	declareJob()

	var history []string
	began := time.Now()
	note := func(format string, args ...any) {
		history = append(history, fmt.Sprintf("%s ", time.Since(began))+fmt.Sprintf(format, args...))
	}
	defer func() {
		if tc.t.Failed() {
			tc.t.Logf("what happened: %s", strings.Join(history, "; "))
		}
	}()

	for step := range 25 {
		time.Sleep(time.Duration(500+rng.IntN(12000)) * time.Millisecond)

		node := nodes[rng.IntN(len(nodes))]
		pause := time.Duration(1+rng.IntN(30)) * time.Second

		if step%8 == 0 { // each of these takes more than half of the quota, or of the node
			tc.compete(api.Jobs.Info(), tc.ns, `{"image":"report:1","schedule":"0 0 1 6 *","cpu":"1m","memory":"9Gi"}`)
			tc.compete(api.Pods.Info(), operators.Meta.Name,
				fmt.Sprintf(`{"image":"debug:1","cpu":"1m","memory":"1100Mi","node":%q}`, node.name))
			note("two users compete for the quota, and for %s", node.name)
		}

		switch rng.IntN(12) {
		case 0, 1:
			node.cut.Store(true)
			node.updateSignals()
			note("%s is cut off", node.name)
		case 2, 3:
			node.repair()
			tc.changeNode(node.name, func(*api.Node) {})
			note("%s is back", node.name)
		case 4:
			node.kill()
			note("the agent of %s is killed", node.name)
		case 5:
			node.kill()
			node.Reboot()
			node.start()
			note("%s reboots", node.name)
		case 6:
			node.AgentPause.Begin(pause)
			note("the agent of %s is paused for %s", node.name, pause)
		case 7:
			node.RuntimePause.Begin(pause)
			note("the runtime of %s is paused for %s", node.name, pause)
		case 8:
			tc.changeNode(node.name, func(n *api.Node) { n.Spec.Drain = &api.Drain{Deadline: "20s"} })
			note("%s is drained", node.name)
		case 9:
			declareJob()
			note("tick changes")
		default:
			name := names[rng.IntN(len(names))]
			declare(name)
			note("%s changes", name)
		}

		if tc.t.Failed() {
			tc.dump()
			return
		}
	}

	for _, node := range nodes {
		node.repair()
		tc.changeNode(node.name, func(*api.Node) {})
	}

	// An app that the quota has refused would otherwise never get a pod, or one that replaces a failing image.
	tc.setNamespace(api.NamespaceSpec{
		Quota: &api.Quota{CPU: "3", Replicas: new(30), Storage: "3Gi"},
		Allow: allow,
	})

	tc.waitFor("all workloads are as declared", 15*time.Minute, func() bool {
		all := true
		for _, name := range names {
			a := tc.getApp(name)
			hasFailed := a != nil && a.Status.Rollout.Phase.Terminal() && strings.HasPrefix(a.Effective.Image, "exit")
			if a == nil || hasFailed || lacksRoomInZone(a) { // no quota, nothing to roll back to, or a full zone
				declare(name)
				all = false
				continue
			}

			all = all && a.Status.Rollout.Phase.Terminal() && a.Status.Ready == api.Desired(a)
		}

		return all
	})
	stopAudit()
}

// lacksRoomInZone reports whether the rollout of an app has failed because max_skew needs a zone that is full. One zone
// has a single node. If the app's previous pods fill it, min_available keeps them, and only a user can go on.
func lacksRoomInZone(a *api.App) bool {
	return a.Status.Rollout.Phase == api.RolloutFailed && a.Status.Reason == api.ReasonUnschedulable &&
		api.Deref(a.Effective.Placement).MaxSkew != nil
}
