package controller

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// testCluster is a whole cluster in virtual time: the real API with a store in memory, the real
// controllers and scheduler, and simulated machines.
type testCluster struct {
	t       *testing.T
	ctx     context.Context
	client  *client.Client // of a user
	server  *apiserver.Server
	signals *fakeSignals
	// machine has the machine of each node.
	machine     map[string]*machine
	badVersions sync.Map // hashes of config and secret versions with which pods fail
	ns          string
	clockSkew   atomic.Int64 // nanoseconds by which the clock of the leader is ahead
	registry    *registry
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
		var wg sync.WaitGroup
		s.deaths = make(chan struct{}, 1) // belongs to the bubble of this test
		images := new(registry)

		server, err := apiserver.Open(ctx, apiserver.Config{
			PodsCIDR: "10.128.0.0/9",
			Log:      hclog.NewNullLogger(),
			Registry: images,
		})
		if err != nil {
			t.Fatal(err)
		}

		serverEnded := make(chan struct{})
		serverCtx, stopServer := context.WithCancel(context.WithoutCancel(ctx))
		go func() { server.Run(serverCtx); close(serverEnded) }()
		defer func() {
			cancel()
			wg.Wait()
			stopServer()
			<-serverEnded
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
			signals:  newFakeSignals(),
			machine:  map[string]*machine{},
			ns:       api.DefaultNamespace,
			registry: images,
		}
		for i := range nodes {
			tc.addNode(fmt.Sprintf("w%d", i+1), "2", "2Gi")
		}

		if wrap != nil {
			handler = wrap(tc, handler)
		}

		wg.Go(func() {
			for ctx.Err() == nil { // another leader follows
				term, end := context.WithCancel(ctx)
				stop := context.AfterFunc(ctx, end)
				go func() {
					select {
					case <-s.deaths:
						end()
					case <-term.Done():
					}
				}()
				tc.followLeadership(term, handler)
				stop()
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
func (tc *testCluster) followLeadership(ctx context.Context, handler http.Handler) {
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
			tc.runLeader(term, client.InProcess(handler).WithFence(func() int64 { return fence }))
		}()
		end = func() { stop(); <-done }
	}

	end()
}

// runLeader runs the scheduler and the controllers until ctx ends.
func (tc *testCluster) runLeader(ctx context.Context, c *client.Client) {
	log := hclog.NewNullLogger()
	if os.Getenv("CLUSTERD_TEST_LOG") != "" {
		log = hclog.New(&hclog.LoggerOptions{Level: hclog.Debug, Output: os.Stderr, TimeFormat: "05.000"})
	}

	caches := reconcile.NewCaches(c, log)
	var wg sync.WaitGroup
	wg.Go(func() { caches.Run(ctx) })
	pods := scheduler.New(scheduler.Config{Client: c, Caches: caches, Log: log})
	wg.Go(func() { pods.Run(ctx) })
	wg.Go(func() {
		Run(ctx, Config{
			Client:    c,
			Caches:    caches,
			Scheduler: pods,
			Signals:   tc.signals,
			Leases:    tc.server.Leases(),
			Vault:     tc.server.Vault(0),
			Now:       tc.now,
			Log:       log,
		})
	})
	wg.Wait()
}

// now returns the time on the clock of the leader.
func (tc *testCluster) now() time.Time { return api.Now().Add(time.Duration(tc.clockSkew.Load())) }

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
		pods:        client.Of(system, api.Pods),
		started:     map[string]bool{},
		badVersions: &tc.badVersions,
	}
	tc.signals.set(name, health.GossipAlive, true)
}

// waitFor waits in virtual time until isDone returns true, and returns how long that took. It fails
// the test after the timeout.
func (tc *testCluster) waitFor(what string, within time.Duration, ok func() bool) time.Duration {
	tc.t.Helper()

	start := time.Now()
	for time.Since(start) <= within {
		synctest.Wait()

		if ok() {
			return time.Since(start)
		}

		time.Sleep(100 * time.Millisecond)
	}

	tc.dump()
	tc.t.Fatalf("timeout after %s: %s", within, what)

	return 0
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

	ns := &api.Namespace{Meta: api.Meta{Name: tc.ns}, Spec: api.NamespaceSpec{Quota: &q}}
	if _, err := client.Of(tc.client, api.Namespaces).Put(tc.ctx, ns); err != nil {
		tc.t.Fatal(err)
	}
}

// waitForRollout waits until the rollout of a generation has ended, and returns it.
func (tc *testCluster) waitForRollout(name string, generation int64, within time.Duration) *api.Rollout {
	tc.t.Helper()
	var ro *api.Rollout
	tc.waitFor(fmt.Sprintf("rollout of generation %d of %s ends", generation, name), within, func() bool {
		ro = tc.getApp(name).Status.RolloutOf(generation)
		return ro != nil && ro.Phase.Terminal()
	})

	return ro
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
	changed  chan struct{}
}

func newFakeSignals() *fakeSignals {
	return &fakeSignals{
		gossip:   map[string]health.Gossip{},
		machines: map[string]health.Machine{},
		streams:  map[string]time.Time{},
		changed:  make(chan struct{}, 1),
	}
}

func (h *fakeSignals) set(node string, state health.GossipState, connected bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.gossip[node] = health.Gossip{State: state, Since: time.Now()}
	if _, was := h.streams[node]; connected && !was {
		h.streams[node] = time.Now()
	} else if !connected {
		delete(h.streams, node)
	}

	h.signal()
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
	h.signal()
}

func (h *fakeSignals) signal() {
	select {
	case h.changed <- struct{}{}:
	default:
	}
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
	name string
	pods *client.Kind[*api.Pod]

	badVersions *sync.Map

	mu       sync.Mutex
	off      bool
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

func (m *machine) setPower(on bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.off = !on
}

func (m *machine) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()

	for ctx.Err() == nil {
		for ev, err := range m.pods.Watch(ctx, "", client.By("node", m.name), 0) {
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

		sleep(ctx, time.Second)
	}
}

func (m *machine) startOnce(what string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.off || m.started[what] {
		return false
	}

	m.started[what] = true

	return true
}

func (m *machine) start(ctx context.Context, pod *api.Pod) {
	m.mu.Lock()
	m.ip++
	node, _ := strconv.Atoi(m.name[1:])
	ip := fmt.Sprintf("10.%d.%d.%d", 244+node>>8, node&255, m.ip)
	m.mu.Unlock()
	m.report(ctx, pod, func(st *api.PodStatus) {
		st.Phase = api.PhaseRunning
		st.IP = ip
		st.Reason = ""
		st.Message = ""
	})

	image, tag, _ := strings.Cut(pod.Spec.Image, ":")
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
		sleep(ctx, time.Second)
		m.report(ctx, pod, func(st *api.PodStatus) { st.Ready, st.ReadyAt = true, time.Now().UTC() })
	case "bad":
		sleep(ctx, 3*time.Second)
		code := 7
		m.report(ctx, pod, func(st *api.PodStatus) {
			st.Reason = "crash_loop"
			st.Fatal = &api.Cause{
				Reason:    "crash_loop",
				Message:   "main exited with code 7 three times",
				Container: "main",
				ExitCode:  &code,
				Log:       []string{"no such file"},
			}
		})
	case "absent":
		sleep(ctx, time.Second)
		m.report(ctx, pod, func(st *api.PodStatus) {
			st.Fatal = &api.Cause{Reason: api.ReasonImageUnavailable, Message: "the registry does not have the image"}
		})
	case "dies":
		sleep(ctx, 2*time.Second)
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
		sleep(ctx, 2*time.Second)
	case "slow":
		sleep(ctx, 90*time.Second)
	case "bad":
		sleep(ctx, time.Second)
		code := 7
		m.report(ctx, pod, func(st *api.PodStatus) {
			st.Phase = api.PhaseFailed
			st.EndedAt = time.Now().UTC()
			st.Fatal = &api.Cause{
				Reason:    "exited",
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

	sleep(ctx, time.Second)
	m.report(ctx, pod, func(st *api.PodStatus) {
		st.Phase = api.PhaseSucceeded
		st.EndedAt = time.Now().UTC()
	})
}

// report writes the status of a pod as an agent does, which has its own copy of the pod.
func (m *machine) report(ctx context.Context, pod *api.Pod, change func(*api.PodStatus)) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.off || pod.Status.Phase.HasEnded() || pod.Status.Phase == api.PhaseStopping && pod.Status.Ready {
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

	m.pods.PutStatus(ctx, &next)
}

func sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()

	select {
	case <-ctx.Done():
	case <-t.C:
	}
}
