package membership_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/objectlist"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/shutdown"
)

// cloud has the machines of the pool "spot", each with 8 cores.
type cloud struct {
	*cluster

	token   pki.JoinToken
	running []*machine
	edge    fakeEdge
}

func runCloud(t *testing.T, maxNodes int, f func(c *cloud)) {
	t.Parallel()

	runCluster(t, func(base *cluster) {
		c := &cloud{cluster: base}
		c.mayRunTwice = true

		pool := &api.NodePool{Meta: api.Meta{Name: "spot"}}
		pool.Spec = api.NodePoolSpec{MaxNodes: maxNodes, RemoveAfter: "1m", ScaleDownAfter: "20s"}
		must(client.Of(c.user(), api.NodePools).Create(c.t.Context(), pool))

		c.rotateToken()
		f(c)
	})
}

func (c *cloud) user() *client.Client {
	return client.InProcess(c.leader.Load().api.InProcess(apiserver.Identity{Role: apiserver.RoleUser, Name: "ada"}))
}

func list[O api.Any](c *cloud, kind *api.Kind[O]) []O {
	all, _, err := client.Of(c.user(), kind).List(c.t.Context(), "", nil)
	return must(all, err)
}

func (c *cloud) rotateToken() {
	c.token = pki.NewJoinToken(c.leader.Load().ca.Pin())

	must(client.Of(c.user(), api.Tokens).Create(c.t.Context(), &api.Token{
		Meta: api.Meta{Name: c.token.ID},
		Spec: api.TokenSpec{Role: api.RoleNode, Hash: c.token.Hash(), Pool: "spot"},
	}))
}

func (c *cloud) getPool() *api.NodePool { return list(c, api.NodePools)[0] }

// launch starts machines at the lowest free addresses, and waits until they are ready.
func (c *cloud) launch(count int) {
	for range count {
		m := c.newMachine(fmt.Sprint("spot-", c.boots))
		m.self.Address = fmt.Sprint("10.1.0.", len(c.running)+1)
		seed := pki.NewSeed()

		c.waitFor(m.node+" has joined", 30*time.Second, func() bool { return m.join(c.token, seed) == nil })
		m.boot()
		c.running = append(c.running, m)
	}

	c.pass(5 * time.Second)
}

// kill cuts the power of the last machines.
func (c *cloud) kill(count int) {
	left := len(c.running) - count
	for _, m := range c.running[left:] {
		m.turnOff()
	}

	c.running = c.running[:left]
}

// fakeEdge is the edge of a machine that shuts down.
type fakeEdge struct {
	lacksServices bool
	usedUntil     time.Time
}

func (fakeEdge) SetNodeShutdown(bool)           {}
func (e fakeEdge) IsInUse(context.Context) bool { return time.Now().Before(e.usedUntil) }
func (e fakeEdge) HasService(_, _ string) bool  { return !e.lacksServices }

// terminate shuts the last machines down at once, as systemd does. It returns the lowest number of ready pods.
func (c *cloud) terminate(count int) (fewest int) {
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()

	var dirs []string

	for _, m := range c.running[len(c.running)-count:] {
		responder := shutdown.NewResponder(m.dir, m.agent, c.edge, hclog.NewNullLogger())
		responder.HandsOver = true
		dirs = append(dirs, must(m.dir, shutdown.Request(m.dir)))

		go func() { _ = responder.Run(ctx) }()
	}

	fewest = c.countReady()
	c.waitFor("the pods have stopped", 90*time.Second, func() bool {
		fewest = min(fewest, c.countReady())

		return !slices.ContainsFunc(dirs, func(dir string) bool {
			progress, _, ok := shutdown.ReadProgress(dir)
			return !ok || len(progress.Running)+progress.Unreported > 0
		})
	})
	c.kill(count)

	return fewest
}

// putApp declares an app of which two pods fit a machine.
func (c *cloud) putApp(replicas int, more string) {
	spec := fmt.Sprintf(`{"spec":{"image":"web:1","cpu":"3","replicas":%d%s}}`, replicas, more)
	path := client.Path(api.Apps.Info(), api.DefaultNamespace, "web")

	must(0, c.user().Call(c.t.Context(), http.MethodPut, path, nil, json.RawMessage(spec), nil))
}

func (c *cloud) countReady() int {
	return len(slices.DeleteFunc(list(c, api.Pods), func(p *api.Pod) bool { return !p.Status.Ready }))
}

func (c *cloud) listProblems() []api.Finding {
	all := []api.Any{c.getPool()}
	for _, n := range list(c, api.Nodes) {
		all = append(all, n)
	}

	cluster := explain.Cluster{Objects: objectlist.New(all...), Now: time.Now()}

	return cluster.Report().Problems
}

func (c *cloud) requireNodes(want int) {
	c.t.Helper()

	if got := len(list(c, api.Nodes)); got != want {
		c.t.Fatalf("got %d nodes, want %d; problems: %+v", got, want, c.listProblems())
	}
}

func TestPoolFollowsItsPods(t *testing.T) {
	runCloud(t, 10, func(c *cloud) {
		var sizes []int

		for _, replicas := range []int{8, 1, 0} {
			c.putApp(replicas, "")

			for range 5 {
				c.pass(30 * time.Second) // longer than a rollout waits for pods that fit no node

				st := c.getPool().Status
				sizes = append(sizes, st.Needed)

				for _, address := range st.Removable {
					i := slices.IndexFunc(c.running, func(m *machine) bool { return m.self.Address == address })
					if pods := c.running[i].listRunning(); len(pods) > 0 {
						t.Errorf("machine %s is removable, but runs %v", address, pods)
					}

					c.running = append(slices.Delete(slices.Clone(c.running), i, i+1), c.running[i])
					c.terminate(1)
				}

				c.launch(st.Needed - len(c.running))

				if problems := c.listProblems(); len(problems) > 0 {
					t.Errorf("got the problems %+v, want none", problems)
				}
			}

			if st := list(c, api.Apps)[0].Status; st.Ready != replicas || st.Rollout.Phase != api.RolloutComplete {
				t.Errorf("got %d ready pods and a rollout that is %s, want %d", st.Ready, st.Rollout.Phase, replicas)
			}
		}

		if got, want := slices.Compact(sizes), []int{1, 4, 1, 0}; !slices.Equal(got, want) {
			t.Errorf("got the sizes %v, want %v", got, want)
		}

		c.requireNodes(0)
	})
}

func TestShutdownOfABusyMachineLosesNoPod(t *testing.T) {
	runCloud(t, 2, func(c *cloud) {
		c.launch(2)
		c.putApp(2, "")
		c.pass(15 * time.Second)

		if fewest := c.terminate(1); fewest < 2 {
			t.Errorf("got %d ready pods during a shutdown, want 2", fewest)
		}
	})
}

func TestShutdownStopsPodsWithoutAServiceAtOnce(t *testing.T) {
	runCloud(t, 1, func(c *cloud) {
		c.launch(1)
		c.putApp(1, "")
		c.pass(15 * time.Second)

		start := time.Now()
		c.edge.lacksServices = true
		c.terminate(1)

		if took := time.Since(start); took > 5*time.Second {
			t.Errorf("the pod stopped after %s, want at once", took)
		}
	})
}

func TestShutdownWaitsForLoadBalancers(t *testing.T) {
	runCloud(t, 1, func(c *cloud) {
		c.launch(1)
		c.edge.usedUntil = time.Now().Add(30 * time.Second)
		c.terminate(1)

		if left := time.Until(c.edge.usedUntil); left > 0 {
			t.Errorf("the machine went off %s too early", left)
		}
	})
}

func TestSmallerPoolBreaksItsApps(t *testing.T) {
	runCloud(t, 2, func(c *cloud) {
		c.launch(2)
		c.putApp(4, "")
		c.pass(15 * time.Second)

		pool := c.getPool()
		resize := func(nodes int) api.ProposedChange {
			return must(api.ProposePut(pool.Ref(), nil, api.NodePoolSpec{MaxNodes: nodes}))
		}

		for want, change := range map[string]api.ProposedChange{
			"left with 0 of 4": {Delete: new(pool.Ref())},
			"left with 2 of 4": resize(1),
			"[]":               resize(3),
		} {
			got := must(c.user().ComputeEffects(c.t.Context(), api.Proposal{Changes: []api.ProposedChange{change}}))
			if !strings.Contains(fmt.Sprint(got.Items), want) {
				t.Errorf("got the effects %v, want %q", got.Items, want)
			}
		}
	})
}

func TestOnlyAPoolWithMachinesReplacesAnother(t *testing.T) {
	runCloud(t, 2, func(c *cloud) {
		c.launch(2)
		c.putApp(4, "")
		c.pass(15 * time.Second)

		spot := c.getPool()
		pools := client.Of(c.user(), api.NodePools)
		other := &api.NodePool{Meta: api.Meta{Name: "zone-b"}, Spec: api.NodePoolSpec{MaxNodes: 5}}
		other = must(pools.Create(c.t.Context(), other))

		wantBroken := func(when string, want int, change *api.NodePool, given ...api.ProposedChange) {
			proposal := api.Proposal{Changes: []api.ProposedChange{{Delete: new(change.Ref())}}, Given: given}
			if got := must(c.user().ComputeEffects(c.t.Context(), proposal)); got.Count() != want {
				t.Errorf("deleting %s %s: got the effects %v, want %d", change.Ref(), when, got.Items, want)
			}
		}
		setStatus := func(status api.NodePoolStatus) {
			other.Status = status
			must(pools.PutStatus(c.t.Context(), other))
		}

		wantBroken("beside a pool that has never had a machine", 1, spot)

		setStatus(api.NodePoolStatus{Template: spot.Status.Template, PassedOverAt: api.Now()})
		wantBroken("beside a pool that gets none", 1, spot)

		setStatus(api.NodePoolStatus{Template: spot.Status.Template})
		wantBroken("beside a pool that can grow", 0, spot)
		wantBroken("after the other", 1, spot, api.ProposedChange{Delete: new(other.Ref())})
		wantBroken("after the other", 1, other, api.ProposedChange{Delete: new(spot.Ref())})
	})
}

func TestPoolHandoverHasADeadline(t *testing.T) {
	runCloud(t, 1, func(c *cloud) {
		c.launch(1)
		c.putApp(1, "")
		c.pass(20 * time.Second)

		start := time.Now()
		c.terminate(1)

		if took := time.Since(start); took < time.Minute {
			t.Errorf("the pod without a replacement stopped after %s, want a minute", took)
		}

		time.Sleep(3 * time.Minute)

		if got := c.listProblems(); len(got) != 1 || got[0].Reason != api.ReasonPoolTooSmall {
			t.Errorf("got the problems %+v, want that the pool gets no machine", got)
		}
	})
}

func TestPoolTokenIsLimited(t *testing.T) {
	runCloud(t, 2, func(c *cloud) {
		must(client.Of(c.user(), api.Nodes).Create(c.t.Context(), &api.Node{Meta: api.Meta{Name: "spot-declared"}}))
		c.launch(2)
		c.rotateToken()

		requireRefusal := func(name, want string) {
			if err := c.newMachine(name).join(c.token, ""); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("join as %s: got %v, want an error with %q", name, err, want)
			}
		}

		requireRefusal("db", "must begin with")
		requireRefusal("spot-declared", "no existing name")
		requireRefusal(c.running[0].node, "no existing name")
		requireRefusal("spot-new", "is full")

		// Hostile machines only claim to shut down.
		for _, launched := range []int{2, 0} {
			for _, m := range c.running {
				m.agent.AnnounceShutdown()
			}

			c.launch(launched)
		}

		requireRefusal("spot-new", "0 running and 4 other nodes")
	})
}

func TestPoolSetsLabelsAndTaints(t *testing.T) {
	runCloud(t, 2, func(c *cloud) {
		c.launch(1)
		c.putApp(1, "")
		c.pass(20 * time.Second)

		pool := c.getPool()
		pool.Meta.Labels = map[string]string{"zone": "b"}
		pool.Spec.Taints = map[string]string{"spot": "yes"}

		changes := []api.ProposedChange{must(api.ProposePut(pool.Ref(), pool.Meta.Labels, pool.Spec))}
		if got := must(c.user().ComputeEffects(c.t.Context(), api.Proposal{Changes: changes})); got.Count() != 1 {
			t.Errorf("got the effects %+v, want that the taint breaks the app", got)
		}

		must(client.Of(c.user(), api.NodePools).Put(c.t.Context(), pool))

		mislabelled := *pool
		mislabelled.Meta.Labels = map[string]string{api.PoolLabel: "other"}

		if _, err := client.Of(c.user(), api.NodePools).Put(c.t.Context(), &mislabelled); !api.Is(err, api.Invalid) {
			t.Errorf("got %v for another value of the label pool, want a rejection", err)
		}

		c.pass(time.Second)

		for name, change := range map[string]func(*api.Node){
			"cordon": func(n *api.Node) { n.Spec.Cordoned = true },
			"label":  func(n *api.Node) { delete(n.Meta.Labels, "zone") },
			"taint":  func(n *api.Node) { delete(n.Spec.Taints, "spot") },
		} {
			n := list(c, api.Nodes)[0]
			change(n)

			if _, err := client.Of(c.user(), api.Nodes).Put(c.t.Context(), n); (err == nil) != (name == "cordon") {
				t.Errorf("%s: got %v, want that only a cordon is accepted", name, err)
			}
		}
	})
}

func TestPoolOutlastsOutages(t *testing.T) {
	runCloud(t, 3, func(c *cloud) {
		c.launch(3)
		c.putApp(6, "")
		c.pass(30 * time.Second)

		c.stopServer()
		c.pass(2 * time.Minute)
		c.startServer()
		c.pass(30 * time.Second)
		c.requireNodes(3)

		// This looks like a partition, until new machines arrive.
		c.kill(3)
		c.pass(3 * time.Minute)
		c.requireNodes(3)

		c.launch(1)
		c.pass(2 * time.Minute)
		c.requireNodes(1)
	})
}

func TestPoolKeepsNodeWithData(t *testing.T) {
	runCloud(t, 3, func(c *cloud) {
		c.launch(1)

		v := &api.Volume{Meta: api.Meta{Namespace: api.DefaultNamespace, Name: "data"}}
		v.Spec.Size = "1Gi"
		must(client.Of(c.user(), api.Volumes).Create(c.t.Context(), v))
		c.putApp(1, `,"placement":{"require":{"pool":"spot"}},"mounts":{"/d":{"volume":"data"}}`)
		c.pass(20 * time.Second)

		m := c.running[0]
		c.terminate(1)
		c.pass(3 * time.Minute)

		if got := c.listProblems(); len(got) != 1 || !strings.Contains(got[0].Detail, "volume/default/data") {
			t.Errorf("got the problems %+v, want one that names the volume", got)
		}

		m.turnOn()
		c.waitFor("the node is back", time.Minute, func() bool { return list(c, api.Nodes)[0].Status.Kept == "" })
	})
}

// Machines die faster than remove_after, and all at once. There are more of them than subnets.
func TestPoolLeavesNothingInTheStore(t *testing.T) {
	testkit.SkipIfShort(t, "300 machines join")
	testkit.SkipIfRacing(t, "smaller pools run the same goroutines")

	runCloud(t, 10, func(c *cloud) {
		for range 30 {
			c.launch(10)
			c.kill(10)
		}

		c.pass(2 * time.Minute)
		c.requireNodes(0)

		for _, entry := range must(c.store.List(c.t.Context(), store.Range{Prefix: state.Root})).Entries {
			if strings.Contains(entry.Key+string(entry.Value), "spot-") {
				t.Fatalf("the store still has %s: %s", entry.Key, entry.Value)
			}
		}

		if got := c.listProblems(); len(got) > 0 {
			t.Errorf("got the problems %+v, want none", got)
		}
	})
}
