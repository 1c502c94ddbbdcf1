package controller

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/dryrun"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
)

func TestMain(m *testing.M) { testkit.Main(m) }

// testCluster is a whole cluster in virtual time: the real API with a store in memory, the real
// controllers and scheduler, and simulated machines.
type testCluster struct {
	t       *testing.T
	ctx     context.Context
	client  *client.Client // of a user
	server  *apiserver.Server
	config  apiserver.Config // of server
	signals *fakeSignals
	// machine has the machine of each node.
	machine     map[string]*machine
	badVersions sync.Map // hashes of config and secret versions with which pods fail
	ns          string
	registry    *registry
	tunnels     *agentTunnels
	leaderPause hollow.Pause // see holdWhileLeaderIsPaused
	webhooks    receivers
	cache       atomic.Pointer[reconcile.Cache] // of the leader
}

// runCluster runs f with a cluster that has the given number of nodes. If wrap is not nil, it changes
// the API that the controllers see.
func runCluster(t *testing.T, nodes int, wrap func(*testCluster, http.Handler) http.Handler, f func(tc *testCluster)) {
	runFaultyCluster(t, nodes, &faults{}, wrap, f)
}

// runFaultyCluster does the same, and starts another leader when the faults have killed one.
func runFaultyCluster(
	t *testing.T,
	nodes int,
	s *faults,
	wrap func(*testCluster, http.Handler) http.Handler,
	f func(tc *testCluster),
) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		s.deaths = wait.NewSignal() // belongs to the bubble of this test
		images := new(registry)
		tunnels := &agentTunnels{agents: map[string]http.Handler{}}

		shared, err := keys.New("s1")
		if err != nil {
			t.Fatal(err)
		}

		planner := new(testPlanner)
		config := apiserver.Config{
			Store:     apiserver.NewMemoryStore(),
			Keys:      shared,
			PodsCIDR:  "10.128.0.0/9",
			Log:       hclog.NewNullLogger(),
			Registry:  images,
			Tunnels:   tunnels,
			Simulator: dryrun.Simulator{},
			Planner:   planner,
		}

		server, err := apiserver.Open(ctx, config)
		if err != nil {
			t.Fatal(err)
		}

		var serving, wg sync.WaitGroup
		serverCtx, stopServer := context.WithCancel(context.WithoutCancel(ctx))
		serving.Go(func() { _ = server.Run(serverCtx) }) // it ends only with its context

		defer func() {
			cancel()
			wg.Wait()
			stopServer()
			serving.Wait()
			server.Close()
			synctest.Wait()
		}()

		handler := server.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "loops"})
		user := client.InProcess(server.InProcess(apiserver.Identity{Role: apiserver.RoleUser, Name: "ada"}))

		tc := &testCluster{
			t:        t,
			ctx:      ctx,
			client:   user,
			server:   server,
			config:   config,
			signals:  newFakeSignals(),
			machine:  map[string]*machine{},
			ns:       api.DefaultNamespace,
			registry: images,
			tunnels:  tunnels,
		}
		planner.tc = tc

		for i := range nodes {
			tc.addNode(fmt.Sprintf("w%d", i+1), "2", "2Gi")
		}

		if wrap != nil {
			handler = wrap(tc, handler)
		}

		wg.Go(func() {
			for ctx.Err() == nil { // another leader follows
				term, end := context.WithCancel(ctx)
				go func() {
					select {
					case <-s.deaths:
						end()
					case <-term.Done():
					}
				}()
				tc.followLeadership(term, handler, s.wrapFeed(server.Feed()))
				end()
			}
		})

		for _, m := range tc.machine {
			wg.Go(func() { m.run(ctx) })
		}

		tc.waitForNodes()
		f(tc)
	})
}

// followLeadership runs the controllers while the server is the leader, with the fence of each term.
func (tc *testCluster) followLeadership(ctx context.Context, handler http.Handler, feed reconcile.Feed) {
	handler = plantest.ForbidWaiting(tc.t, handler)

	end := func() {}
	for fence := range tc.server.LeaderTerms(ctx) {
		end()
		end = func() {}

		if fence == 0 {
			continue
		}

		term, stop := context.WithCancel(ctx)
		done := make(chan struct{})
		go func() {
			defer close(done)
			tc.runLeader(term, client.InProcess(handler).WithFence(func() int64 { return fence }), feed)
		}()
		end = func() {
			stop()
			<-done
		}
	}

	end()
}

// runLeader runs the scheduler and the controllers until ctx ends.
func (tc *testCluster) runLeader(ctx context.Context, c *client.Client, feed reconcile.Feed) {
	log := hclog.NewNullLogger()
	if os.Getenv("CLUSTERD_TEST_LOG") != "" {
		log = hclog.New(&hclog.LoggerOptions{Level: hclog.Debug, Output: os.Stderr, TimeFormat: "05.000"})
	}

	ctx = stall.WithDependency(ctx, tc.leaderPause.Wait)
	cache := reconcile.NewCache(feed, log)
	pods := scheduler.New(scheduler.Config{Client: c, Cache: cache, Log: log})

	tc.cache.Store(cache)

	// All of these end only with ctx.
	var wg sync.WaitGroup
	wg.Go(func() { _ = cache.Run(ctx) })
	wg.Go(func() { _ = pods.Run(ctx) })
	wg.Go(func() {
		_ = Run(ctx, Config{
			Client:    c,
			Cache:     cache,
			Scheduler: pods,
			Signals:   tc.signals,
			Leases:    tc.server.Leases(),
			Vault:     tc.server.Vault(0),
			Drivers:   awaitedDrivers{tc},
			Healing:   tc.server.Effects(),
			Problems:  tc.server.CurrentProblems(),
			Log:       log,
			Webhooks:  &tc.webhooks,
		})
	})
	wg.Wait()
}

// addNode creates a ready node and its machine.
func (tc *testCluster) addNode(name, cpu, memory string) {
	nodes := client.Of(tc.client, api.Nodes)
	n := &api.Node{Meta: api.Meta{Name: name, Labels: map[string]string{"zone": "z" + name[1:]}}}

	n, err := nodes.Create(tc.ctx, n)
	if err != nil {
		tc.t.Fatal(err)
	}

	n.Status.Allocatable = api.Resources{CPU: api.CPU(cpu), Memory: api.Memory(memory), Pods: 20}
	if _, err := nodes.PutStatus(tc.ctx, n); err != nil {
		tc.t.Fatal(err)
	}

	system := client.InProcess(tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleNode, Name: name}))
	tc.machine[name] = &machine{
		name:        name,
		subnet:      netip.MustParsePrefix(n.Effective.Subnet),
		pods:        client.Of(system, api.Pods),
		started:     map[string]bool{},
		badVersions: &tc.badVersions,
	}
	tc.signals.set(name, health.GossipAlive, agentConnected)
}

// waitFor waits in virtual time until isDone returns true, and returns how long that took. It fails
// the test after the timeout.
func (tc *testCluster) waitFor(what string, within time.Duration, isDone func() bool) time.Duration {
	tc.t.Helper()

	start := time.Now()
	for time.Since(start) <= within {
		synctest.Wait()

		if isDone() {
			return time.Since(start)
		}

		time.Sleep(100 * time.Millisecond)
	}

	tc.dump()
	tc.t.Fatalf("timeout after %s: %s", within, what)

	return 0
}

// waitForStored is waitFor for a condition that depends only on stored objects. It does not read them again while
// nothing is written, which is most of the time.
func (tc *testCluster) waitForStored(what string, within time.Duration, isDone func() bool) {
	tc.t.Helper()

	checked := int64(-1)
	tc.waitFor(what, within, func() bool {
		revision := tc.server.Revision()
		if revision == checked {
			return false
		}

		checked = revision

		return isDone()
	})
}

func (tc *testCluster) dump() {
	apps, _, _ := client.Of(tc.client, api.Apps).List(tc.ctx, tc.ns, nil)
	for _, a := range apps {
		tc.t.Logf("app %s gen %d: %+v", a.Meta.Name, a.Meta.Generation, a.Status)
	}

	for _, p := range tc.listPods() {
		tc.t.Logf("pod %s on %q deleting=%v %+v", p.Meta.Name, p.Spec.Node, p.Meta.IsDeleting(), p.Status)
	}

	nodes, _, _ := client.Of(tc.client, api.Nodes).List(tc.ctx, "", nil)
	for _, n := range nodes {
		tc.t.Logf("node %s %+v", n.Meta.Name, n.Status.Health)
	}
}

func (tc *testCluster) listPods() []*api.Pod {
	pods, _, err := client.Of(tc.client, api.Pods).List(tc.ctx, tc.ns, nil)
	if err != nil {
		tc.t.Fatal(err)
	}

	return pods
}

func (tc *testCluster) getApp(name string) *api.App {
	a, err := client.Of(tc.client, api.Apps).Get(tc.ctx, tc.ns, name)
	if err != nil && !api.Is(err, api.NotFound) {
		tc.t.Fatal(err)
	}

	return a
}

// applyApp applies an app and returns its generation. The name of the image decides what its pods do:
// those of good:1 become ready. See machine for the others.
func (tc *testCluster) applyApp(name, spec string) int64 {
	tc.t.Helper()

	generation, err := tc.tryApplyApp(name, spec)
	if err != nil {
		tc.t.Fatal(err)
	}

	return generation
}

// tryApplyApp is applyApp for a spec that the API may refuse.
func (tc *testCluster) tryApplyApp(name, spec string) (generation int64, err error) {
	a := new(api.App)
	body := json.RawMessage(fmt.Sprintf(`{"spec":%s}`, spec))
	err = tc.client.Call(tc.ctx, http.MethodPut, client.Path(api.Apps.Info(), tc.ns, name), nil, body, a)

	return a.Meta.Generation, err
}

// setQuota sets the quota of the namespace.
func (tc *testCluster) setQuota(q api.Quota) {
	tc.t.Helper()
	tc.setNamespace(api.NamespaceSpec{Quota: &q})
}

// setNamespace replaces the spec of the namespace.
func (tc *testCluster) setNamespace(spec api.NamespaceSpec) {
	tc.t.Helper()

	ns := &api.Namespace{Meta: api.Meta{Name: tc.ns}, Spec: spec}
	if _, err := client.Of(tc.client, api.Namespaces).Put(tc.ctx, ns); err != nil {
		tc.t.Fatal(err)
	}
}

// waitForRollout waits until the rollout of a generation has ended, and returns it.
func (tc *testCluster) waitForRollout(name string, generation int64, within time.Duration) *api.Rollout {
	tc.t.Helper()
	var ro *api.Rollout
	tc.waitForStored(fmt.Sprintf("rollout of generation %d of %s ends", generation, name), within, func() bool {
		ro = tc.getApp(name).Status.RolloutOf(generation)
		return ro != nil && ro.Phase.Terminal()
	})

	return ro
}

// rollOut applies an app, waits until its rollout has ended, and returns that.
func (tc *testCluster) rollOut(name, spec string, within time.Duration) *api.Rollout {
	tc.t.Helper()

	generation := tc.applyApp(name, spec)

	return tc.waitForRollout(name, generation, within)
}

// requirePhase ends the test unless a rollout is in the phase.
func (tc *testCluster) requirePhase(ro *api.Rollout, want api.RolloutPhase) {
	tc.t.Helper()

	if ro.Phase != want {
		tc.t.Fatalf("phase of rollout %d = %s, want %s; cause: %+v", ro.Number, ro.Phase, want, ro.Cause)
	}
}

// requireFailure ends the test unless a rollout has ended in the phase, for the reason.
func (tc *testCluster) requireFailure(ro *api.Rollout, phase api.RolloutPhase, reason api.Reason) {
	tc.t.Helper()
	tc.requirePhase(ro, phase)

	if api.Deref(ro.Cause).Reason != reason {
		tc.t.Fatalf("cause of rollout %d = %+v, want the reason %s", ro.Number, ro.Cause, reason)
	}
}

// requireGeneration ends the test unless an app has the generation.
func (tc *testCluster) requireGeneration(name string, want int64) {
	tc.t.Helper()

	if got := tc.getApp(name).Meta.Generation; got != want {
		tc.t.Fatalf("generation of app %s = %d, want %d", name, got, want)
	}
}

// requireReady ends the test unless countReady returns want.
func (tc *testCluster) requireReady(revision string, want int) {
	tc.t.Helper()

	if got := tc.countReady(revision); got != want {
		tc.t.Fatalf("%d pods are ready, want %d", got, want)
	}
}

// countReady returns the number of ready pods of a revision, or of all if it is "".
func (tc *testCluster) countReady(revision string) (n int) {
	for _, p := range tc.listPods() {
		if p.Status.Ready && !p.Meta.IsDeleting() && (revision == "" || p.Spec.Revision == revision) {
			n++
		}
	}

	return n
}

// fakeSignals are health signals that a test sets.
type fakeSignals struct {
	mu       sync.Mutex
	gossip   map[string]health.Gossip
	machines map[string]health.Machine
	streams  map[string]time.Time
	changed  wait.Signal
}

func newFakeSignals() *fakeSignals {
	return &fakeSignals{
		gossip:   map[string]health.Gossip{},
		machines: map[string]health.Machine{},
		streams:  map[string]time.Time{},
		changed:  wait.NewSignal(),
	}
}

// Values for the last argument of fakeSignals.set.
const (
	agentConnected    = true
	agentDisconnected = false
)

func (h *fakeSignals) set(node string, state health.GossipState, connected bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.gossip[node] = health.Gossip{State: state, Since: time.Now()}
	if _, was := h.streams[node]; connected && !was {
		h.streams[node] = time.Now()
	} else if !connected {
		delete(h.streams, node)
	}

	h.changed.Notify()
}

func (h *fakeSignals) Gossip() map[string]health.Gossip {
	h.mu.Lock()
	defer h.mu.Unlock()

	return maps.Clone(h.gossip)
}

func (h *fakeSignals) Connections() map[string]time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()

	return maps.Clone(h.streams)
}

// Machines returns that a machine is off unless the test has called setMachine.
func (h *fakeSignals) Machines(silent map[string]string) map[string]health.Machine {
	h.mu.Lock()
	defer h.mu.Unlock()

	out := map[string]health.Machine{}
	for node := range silent {
		out[node] = health.Machine{State: health.MachineSilent}
		if m, ok := h.machines[node]; ok {
			out[node] = m
		}
	}

	return out
}

func (h *fakeSignals) setMachine(node string, state health.MachineState) {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.machines[node] = health.Machine{State: state, Since: time.Now()}
	h.changed.Notify()
}

func (h *fakeSignals) Changes() <-chan struct{} { return h.changed }

// machine simulates a node that runs pods. The image determines what a pod does:
//   - good is ready after a second, and stuck as well, but never stops
//   - bad has a fatal crash after three seconds
//   - absent is not in its registry
//   - never does not become ready
//   - dies fails after two seconds
//
// Pods of jobs end: good after two seconds, slow after ninety, and bad fails after one.
type machine struct {
	name   string
	subnet netip.Prefix
	pods   *client.Kind[*api.Pod]

	badVersions *sync.Map
	off         atomic.Bool

	mu       sync.Mutex
	started  map[string]bool // by pod UID; with the suffix /stop if it was stopped
	ip       int
	badImage string // new pods with this image fail on the machine
}

// breakImage lets new pods with an image crash on this machine.
func (m *machine) breakImage(image string) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.badImage = image
}

// turnOn and turnOff change whether the machine runs pods and reports their status.
func (m *machine) turnOn()  { m.off.Store(false) }
func (m *machine) turnOff() { m.off.Store(true) }

func (m *machine) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()

	for ctx.Err() == nil {
		for ev, err := range client.Watch(ctx, m.pods, "", client.By("node", m.name), 0) {
			if err != nil {
				break
			}

			if ev.Type != api.EventPut {
				continue
			}

			pod := ev.Object
			if m.startOnce(pod.Meta.UID) {
				wg.Go(func() { m.start(ctx, pod) })
			}

			if pod.Meta.IsDeleting() && m.startOnce(pod.Meta.UID+"/stop") {
				wg.Go(func() { m.stop(ctx, pod) })
			}
		}

		_ = wait.Sleep(ctx, time.Second)
	}
}

func (m *machine) startOnce(what string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.off.Load() || m.started[what] {
		return false
	}

	m.started[what] = true

	return true
}

func (m *machine) start(ctx context.Context, pod *api.Pod) {
	m.mu.Lock()
	m.ip++
	ip := m.subnet.Addr().As4()
	ip[3] = byte(m.ip)
	m.mu.Unlock()

	image, tag, _ := strings.Cut(strings.TrimPrefix(pod.Spec.Image, "images.test/"), ":")

	m.report(ctx, pod, func(st *api.PodStatus) {
		st.Phase = api.PhaseRunning
		if image == "absent" {
			st.Phase = api.PhaseStarting
		}

		st.IP = netip.AddrFrom4(ip).String()
		st.Reason = ""
		st.Message = ""
	})

	if strings.HasSuffix(tag, "@"+badDigest) {
		image = "bad"
	}

	for _, hash := range pod.Spec.Contents {
		if _, bad := m.badVersions.Load(hash); bad {
			image = "bad"
		}
	}

	m.mu.Lock()
	if image == m.badImage {
		image = "bad"
	}

	m.mu.Unlock()

	if pod.Spec.Once {
		m.finish(ctx, pod, image)
		return
	}

	switch image {
	case "good", "stuck":
		_ = wait.Sleep(ctx, time.Second)
		m.report(ctx, pod, func(st *api.PodStatus) {
			st.Ready = true
			st.ReadyAt = time.Now().UTC()
		})
	case "bad":
		_ = wait.Sleep(ctx, 3*time.Second)
		code := 7
		m.report(ctx, pod, func(st *api.PodStatus) {
			st.Reason = api.ReasonCrashLoop
			st.Fatal = &api.Cause{
				Reason:    api.ReasonCrashLoop,
				Message:   "main exited with code 7 three times",
				Container: "main",
				ExitCode:  &code,
				Log:       []string{"no such file"},
			}
		})
	case "absent":
		_ = wait.Sleep(ctx, time.Second)
		m.report(ctx, pod, func(st *api.PodStatus) {
			st.Fatal = &api.Cause{Reason: api.ReasonImageUnavailable, Message: "the registry does not have the image"}
		})
	case "dies":
		_ = wait.Sleep(ctx, 2*time.Second)
		m.report(ctx, pod, func(st *api.PodStatus) {
			st.Phase = api.PhaseFailed
			st.EndedAt = time.Now().UTC()
		})
	}
}

// finish is what a pod does that runs once.
func (m *machine) finish(ctx context.Context, pod *api.Pod, image string) {
	switch image {
	case "good":
		_ = wait.Sleep(ctx, 2*time.Second)
	case "slow":
		_ = wait.Sleep(ctx, 90*time.Second)
	case "bad":
		_ = wait.Sleep(ctx, time.Second)
		code := 7
		m.report(ctx, pod, func(st *api.PodStatus) {
			st.Phase = api.PhaseFailed
			st.EndedAt = time.Now().UTC()
			st.Fatal = &api.Cause{
				Reason:    api.ReasonExited,
				Message:   "main exited with code 7",
				Container: "main",
				ExitCode:  &code,
				Log:       []string{"no such table"},
			}
		})

		return
	default:
		return
	}

	m.report(ctx, pod, func(st *api.PodStatus) {
		st.Phase = api.PhaseSucceeded
		st.EndedAt = time.Now().UTC()
	})
}

func (m *machine) stop(ctx context.Context, pod *api.Pod) {
	m.report(ctx, pod, func(st *api.PodStatus) {
		st.Phase = api.PhaseStopping
		st.Ready = false
	})

	if strings.HasPrefix(pod.Spec.Image, "stuck:") {
		m.report(ctx, pod, func(st *api.PodStatus) { st.Message = "its volume is busy" })
		return
	}

	_ = wait.Sleep(ctx, time.Second)
	m.report(ctx, pod, func(st *api.PodStatus) {
		st.Phase = api.PhaseSucceeded
		st.EndedAt = time.Now().UTC()
	})
}

// report writes the status of a pod as an agent does, which has its own copy of the pod.
func (m *machine) report(ctx context.Context, pod *api.Pod, change func(*api.PodStatus)) {
	m.mu.Lock()
	defer m.mu.Unlock()

	isStoppingReady := pod.Status.Phase == api.PhaseStopping && pod.Status.Ready
	if m.off.Load() || pod.Status.Phase.HasEnded() || isStoppingReady {
		return
	}

	next := *pod
	now, err := m.pods.Get(ctx, pod.Meta.Namespace, pod.Meta.Name)
	if err != nil || now.Meta.UID != pod.Meta.UID {
		return
	}

	next.Status = now.Status
	stopping := next.Status.Phase == api.PhaseStopping
	change(&next.Status)

	if stopping {
		next.Status.Ready = false
		if !next.Status.Phase.HasEnded() {
			next.Status.Phase = api.PhaseStopping
		}
	}

	_, _ = m.pods.PutStatus(ctx, &next) // the pod may have been lost or removed
}
