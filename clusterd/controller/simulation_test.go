package controller

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/app"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/node"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
)

// The simulation runs a small cluster through partitions, power cuts, frozen agents, hung disks, old streams, slow
// probes, and leaders that stall, change or miss a node. The plans of apps, nodes and pods and the table of leases are the real ones.
// The store, the machines and the clock are values. After every step it checks what must always be true.

// chooseCount returns how many seeds a campaign runs: few with -short.
func chooseCount(t *testing.T, full, short int) int {
	if testkit.IsShort(t) {
		return short
	}

	return full
}

// runSeeds runs a subtest for each seed of getSeeds, until several have failed.
func runSeeds(t *testing.T, count int, run func(t *testing.T, seed uint64)) {
	t.Helper()
	testkit.SkipIfShort(t, "it simulates random accidents of a whole cluster")

	const maxFailures = 5 // one long run shows several faults, without a report for each seed

	failures := 0

	first, n := getSeeds(t, count)
	for seed := first; seed < first+n && failures < maxFailures; seed++ {
		ok := t.Run(fmt.Sprint(seed), func(t *testing.T) { run(t, seed) })
		if !ok {
			failures++

			t.Errorf("replay: CLUSTERD_SEED=%d go test ./clusterd/controller -run %s", seed, t.Name())
		}
	}
}

// getSeeds returns the seeds to run: as many as CLUSTERD_SEEDS or count, or only CLUSTERD_SEED.
func getSeeds(t *testing.T, count int) (first, n uint64) {
	number := func(name string, otherwise uint64) uint64 {
		v := os.Getenv(name)
		if v == "" {
			return otherwise
		}

		n, err := strconv.ParseUint(v, 10, 64)
		if err != nil {
			t.Fatalf("%s must be a number, got %q", name, v)
		}

		return n
	}
	if os.Getenv("CLUSTERD_SEED") != "" {
		return number("CLUSTERD_SEED", 0), 1
	}

	return 0, number("CLUSTERD_SEEDS", uint64(count))
}

func TestSimulation(t *testing.T) {
	skipIfRacing(t)
	t.Parallel()

	first, n := getSeeds(t, chooseCount(t, 500, 50))
	for seed := first; seed < first+n; seed++ {
		if simulate(simConfig{seed: seed, margin: apiserver.LeaseMargin}).broken != "" {
			s := simulate(simConfig{seed: seed, margin: apiserver.LeaseMargin, hasTrace: true})
			t.Fatalf("seed %d: %s\n%s\nreplay: CLUSTERD_SEED=%d go test ./clusterd/controller -run TestSimulation",
				seed, s.broken, strings.Join(s.trace, "\n"), seed)
		}
	}
}

// skipIfRacing skips tests that simulate thousands of hours under the race detector.
func skipIfRacing(t *testing.T) {
	t.Helper()
	testkit.SkipIfRacing(t, "such simulations take too long with the race detector")
}

// TestSimulationFindsBrokenLease checks that the simulation finds two pods of one ordinal if the
// leader does not wait until a lease has ended.
func TestSimulationFindsBrokenLease(t *testing.T) {
	for seed := range uint64(3000) {
		s := simulate(simConfig{seed: seed, margin: -12 * time.Second})
		if strings.Contains(s.broken, "two pods of ordinal") {
			t.Logf("seed %d: %s", seed, s.broken)
			return
		}
	}

	t.Fatal("no run has two pods of one ordinal")
}

// sim is one run of the simulation. Stores, nodes and the clock are values.
type sim struct {
	rng      *rand.Rand
	now      time.Time
	hasTrace bool // records a trace
	trace    []string
	broken   string

	// The store. Objects are replaced, and never changed.
	revision  int64
	app       *api.App
	pods      map[string]*api.Pod
	nodes     []*api.Node
	uid       int
	ends      map[int64]api.RolloutPhase
	epochs    map[int]int64
	stalePods []*api.Pod // previous result of listPods

	// The leader.
	fence        int64
	leases       apiserver.LeaseTable
	started      time.Time
	signals      map[string]health.Signals
	stalledUntil time.Time

	machines []*simMachine
	features *simFeatures // nil in most runs
}

// simMachine is the real state of a node, which the cluster may not know.
type simMachine struct {
	name      string
	power     bool
	linked    bool
	agent     bool // false if the agent is frozen or has crashed
	isStopped bool // nodeagent is stopped, so that only the kernel answers
	halfAlive halfAliveFault
	since     time.Time
	leaseTerm int64
	until     time.Time
	models    map[string]*podModel // by UID
	pods      map[string]*api.Pod
	shown     map[string]*api.Pod // previous pods from the API, which the machine may get again
}

// halfAliveFault is a fault of a machine whose agent answers.
type halfAliveFault string

const (
	hungDisk   halfAliveFault = "hung disk"   // it renews its lease, but starts and stops nothing
	oldStream  halfAliveFault = "old stream"  // its server is cut off, so it gets no changes, but can still write
	lostLeader halfAliveFault = "lost leader" // it reaches the other servers, but gets no lease and counts as silent
)

const (
	simNodes    = 3
	simRoom     = 3 // pods per node
	simReplicas = 3
)

// simConfig selects one run of the simulation.
type simConfig struct {
	seed     uint64
	margin   time.Duration // that the leader waits after the end of a lease
	hasTrace bool
}

func simulate(cfg simConfig) *sim {
	s := &sim{
		hasTrace: cfg.hasTrace,
		rng:      rand.New(rand.NewPCG(cfg.seed, 7)),
		now:      plantest.Now,
		pods:     map[string]*api.Pod{},
		ends:     map[int64]api.RolloutPhase{},
		epochs:   map[int]int64{},
		signals:  map[string]health.Signals{},
	}
	s.leases = apiserver.LeaseTable{Length: apiserver.LeaseDefault, Margin: cfg.margin}
	for i := range simNodes {
		name := fmt.Sprintf("w%d", i+1)
		s.machines = append(s.machines, &simMachine{
			name:   name,
			power:  true,
			linked: true,
			agent:  true,
			since:  plantest.Now,
			models: map[string]*podModel{},
			pods:   map[string]*api.Pod{},
		})
		s.nodes = append(s.nodes, &api.Node{
			Meta:   api.Meta{Name: name},
			Status: api.NodeStatus{Health: api.NodeHealth{Verdict: api.VerdictReady, Since: plantest.Now}},
		})
	}

	s.app = &api.App{Kind: "App", Meta: api.Meta{Name: "db", Namespace: "default", UID: "u"}}
	s.features = newSimFeatures(cfg.seed)
	s.startTerm()
	s.declare()

	for range 90 {
		if s.broken != "" {
			break
		}

		s.step()
	}

	return s
}

func (s *sim) log(format string, args ...any) {
	if !s.hasTrace {
		return
	}

	for i, a := range args {
		if plan, ok := a.(fmt.Stringer); ok {
			args[i] = strings.ReplaceAll(strings.TrimSpace(plan.String()), "\n", " | ")
		}
	}

	s.trace = append(s.trace, fmt.Sprintf("%6.1fs ", s.now.Sub(plantest.Now).Seconds())+fmt.Sprintf(format, args...))
}

func (s *sim) fail(format string, args ...any) {
	if s.broken == "" {
		s.broken = fmt.Sprintf(format, args...)
	}
}

// chance returns true in one of n cases.
func (s *sim) chance(n int) bool { return s.rng.IntN(n) == 0 }

func (s *sim) declare() {
	spec := api.AppSpec{Replicas: new(1 + s.rng.IntN(simReplicas)), Update: &api.Update{Deadline: "1m"}}
	spec.Image = fmt.Sprintf("db:%d", s.rng.IntN(3))
	spec.Stateful = s.app.Spec.Stateful
	if s.app.Meta.Generation == 0 && !s.chance(5) {
		spec.Stateful = &api.Stateful{
			Order:       []string{"ordered", "parallel"}[s.rng.IntN(2)],
			OnIsolation: []string{"stop", "stop", "stop", "keep"}[s.rng.IntN(4)],
		}
	}

	replicas := *spec.Replicas
	s.addFeatures(&spec)

	app := *s.app
	app.Spec = spec
	app.Effective = api.Clone(spec).WithDefaults()
	app.Meta.Generation++
	s.commit(&app)
	s.log("declare generation %d: %d of %s", app.Meta.Generation, replicas, spec.Image)
}

func (s *sim) commit(app *api.App) {
	s.revision++
	if app != nil {
		app.Meta.Revision = s.revision
		s.app = app
	}
}

// startTerm starts the term of a new leader, which has no history.
func (s *sim) startTerm() {
	s.fence++
	s.leases.BeginTerm(s.fence, 0, s.now)
	s.started = s.now
	clear(s.signals)
	s.log("leader %d", s.fence)
}

// step lets some time pass, and runs all parts in a random order.
func (s *sim) step() {
	s.now = s.now.Add(time.Duration(100+s.rng.IntN(3000)) * time.Millisecond)
	for _, m := range s.machines {
		m.enforceLease(s.now)
	}

	s.injectFault()
	s.changeFeatures()

	for _, do := range s.rng.Perm(7) {
		switch {
		case do < simNodes:
			if s.rng.IntN(8) > 0 {
				s.runAgent(s.machines[do])
			}
		case s.isLeaderStalled():
			s.started = s.stalledUntil
		case do == 3 || do == 4:
			s.planApp()
		case do == 5:
			s.planNodes()
		case do == 6:
			s.bind()
		}

		s.check()
	}
}

func (s *sim) isLeaderStalled() bool { return s.now.Before(s.stalledUntil) }

// injectFault breaks or repairs something.
func (s *sim) injectFault() {
	m := s.machines[s.rng.IntN(simNodes)]
	well := m.power && m.linked && m.agent && m.halfAlive == ""
	switch s.rng.IntN(27) {
	case 0, 1:
		if m.linked && s.chance(2) {
			m.linked = false
			m.since = s.now
			s.log("%s is cut off", m.name)
		}
	case 2:
		if m.power {
			m.cutPower(s.now)
			s.log("%s loses power", m.name)
		}
	case 3:
		if well {
			m.agent = false
			m.isStopped = s.chance(2)
			m.since = s.now
			s.log("the agent of %s freezes; nodeagent is stopped: %t", m.name, m.isStopped)
		}
	case 4:
		if well {
			for _, model := range m.models {
				model.RestartAgent()
			}

			s.log("the agent of %s restarts", m.name)
		}
	case 5:
		s.startTerm()
	case 6:
		if s.chance(3) {
			s.declare()
		}
	case 7, 8:
		if !well && s.now.Sub(m.since) > 5*time.Second {
			m.power = true
			m.linked = true
			m.agent = true
			m.isStopped = false
			m.halfAlive = ""
			m.since = s.now
			s.log("%s is back", m.name)
		}
	case 9:
		if s.chance(4) {
			s.stalledUntil = s.now.Add(time.Duration(3+s.rng.IntN(30)) * time.Second)
			s.log("the leader stalls for %s", s.stalledUntil.Sub(s.now))
		}
	case 10:
		if well {
			m.halfAlive = []halfAliveFault{hungDisk, oldStream, lostLeader}[s.rng.IntN(3)]
			m.since = s.now
			s.log("%s has a %s", m.name, m.halfAlive)
		}
	}
}

// cutPower turns off the machine: all containers end, and the lease is lost.
func (m *simMachine) cutPower(now time.Time) {
	m.power = false
	m.agent = false
	m.since = now
	m.until = time.Time{}

	for _, model := range m.models {
		model.KillContainers(now)
		model.RestartAgent()
	}
}

// enforceLease does what the shims of the pods do: half a second after the lease has ended, they kill the
// containers that need it.
func (m *simMachine) enforceLease(now time.Time) {
	if now.Before(m.until.Add(500 * time.Millisecond)) {
		return
	}

	for uid, model := range m.models {
		if m.pods[uid].Spec.OnIsolation == api.StopIsolated {
			model.KillContainers(now)
		}
	}
}

// runAgent does what an agent does: it renews the lease, reads its pods, and applies their plans.
func (s *sim) runAgent(m *simMachine) {
	if !m.power || !m.agent {
		return
	}

	hasServer := m.linked && !s.isLeaderStalled()

	if hasServer && m.halfAlive != lostLeader && !s.chance(4) {
		// The lease counts from the time of the request.
		asked := s.now.Add(-time.Duration(s.rng.IntN(1500)) * time.Millisecond)
		if s.leases.Grant(m.name, s.fence, s.now) == nil {
			if !m.until.After(s.now) {
				m.leaseTerm = s.now.UnixNano()
			}

			if until := asked.Add(s.leases.Length); until.After(m.until) {
				m.until = until
			}
		}
	}

	if m.halfAlive == hungDisk {
		return
	}

	if hasServer && m.halfAlive != oldStream && !s.chance(3) {
		s.readPods(m)
	}

	for _, uid := range slices.Sorted(maps.Keys(m.models)) {
		for range 2 { // an accepted status may allow the next step
			st, done := m.models[uid].Step(s.now, plan.LeaseState{
				Term:      m.leaseTerm,
				Remaining: max(0, m.until.Sub(s.now)),
			})
			s.checkOrdinals() // before the API can refuse the status

			if hasServer {
				s.writeStatus(m, uid, st)
			}

			if done {
				delete(m.models, uid)
				delete(m.pods, uid)
				break
			}
		}
	}
}

// readPods passes the pods of the API to the machine. They may be outdated, and a pod that is new to
// the machine may have ended.
func (s *sim) readPods(m *simMachine) {
	all := map[string]*api.Pod{}
	for _, p := range s.pods {
		if p.Spec.Node == m.name {
			all[p.Meta.UID] = p
		}
	}

	stale := m.shown != nil && s.chance(3)
	if !stale {
		m.shown = all
	}

	for uid, p := range m.shown {
		if m.models[uid] == nil && !p.Status.Phase.HasEnded() {
			m.models[uid] = newPodModel(*p)
			m.pods[uid] = p
		}

		if !stale {
			m.pods[uid] = p
		}
	}

	for uid, model := range m.models {
		if !stale {
			model.Observe(all[uid])
		}
	}
}

// writeStatus writes the status of a pod, as the API does.
func (s *sim) writeStatus(m *simMachine, uid string, st api.PodStatus) {
	p := s.pods[m.pods[uid].Meta.Name]
	if p == nil || p.Meta.UID != uid || !p.Status.Phase.MayBecome(st.Phase) {
		m.models[uid].AckStatus(nil)
		return
	}

	next := *p
	next.Status = st
	s.commit(nil)
	s.pods[p.Meta.Name] = &next
	m.models[uid].AckStatus(&next)
}

// listPods returns the current pods, and remembers them for listStalePods.
func (s *sim) listPods() []*api.Pod {
	s.stalePods = slices.SortedFunc(maps.Values(s.pods), func(a, b *api.Pod) int {
		return strings.Compare(a.Meta.Name, b.Meta.Name)
	})

	return s.stalePods
}

// listStalePods returns the pods that a cache shows, which may be outdated.
func (s *sim) listStalePods() []*api.Pod {
	if s.stalePods != nil && s.chance(3) {
		return s.stalePods
	}

	return s.listPods()
}

func (s *sim) planApp() {
	a := s.app // a plan for another revision of the app would fail
	pods := s.listPods()

	p := app.ComputePlan(a, s.withFeatures(workload.State{Pods: pods, Now: s.now}))
	s.checkFeatures(p)

	if !hasWrites(p, a) {
		return
	}

	for _, x := range p.Finalize {
		delete(s.pods, x.Meta.Name)
	}

	for _, r := range p.Stop {
		next := *s.pods[r.Pod.Meta.Name]
		at := s.now
		next.Meta.DeletedAt = &at
		s.pods[next.Meta.Name] = &next
	}

	for _, x := range p.Create {
		if s.pods[x.Meta.Name] != nil {
			s.fail("pod %s was created twice", x.Meta.Name)
		}

		s.uid++
		next := *x
		next.Meta.UID = fmt.Sprint("uid-", s.uid)
		next.Meta.CreatedAt = s.now
		s.pods[x.Meta.Name] = &next

		if n := x.Spec.Ordinal; n != nil {
			if x.Spec.Epoch <= s.epochs[*n] {
				s.fail("epoch %d of ordinal %d after %d", x.Spec.Epoch, *n, s.epochs[*n])
			}

			s.epochs[*n] = x.Spec.Epoch
		}
	}

	next := *a
	if p.StartsRollout {
		p.Status.Rollout.Spec, _ = json.Marshal(a.Spec)
	}

	next.Status = p.Status
	if p.Rollback != nil {
		var spec api.AppSpec
		if err := json.Unmarshal(p.Rollback, &spec); err != nil {
			s.fail("rollback: %s", err)
		}

		next.Spec = spec
		next.Effective = api.Clone(spec).WithDefaults()
		next.Meta.Generation++
	}

	s.commit(&next)
	s.stalePods = nil
	s.log("app: %s", p)
}

// hasWrites reports whether a plan changes anything. Plan.Writes would encode all objects, which takes an
// eighth of the time of the simulation.
func hasWrites(p app.Plan, a *api.App) bool {
	changes := len(p.Finalize) + len(p.Stop) + len(p.Create) + len(p.Volumes)
	return changes > 0 || p.StartsRollout || p.Rollback != nil || !reflect.DeepEqual(p.Status, a.Status)
}

// probe returns what the leader knows about a machine. The first result may take several steps.
func (s *sim) probe(m *simMachine, signals health.Signals) health.Machine {
	verdict := s.nodes[slices.Index(s.machines, m)].Status.Health.Verdict
	isPending := signals.Machine.State == health.MachineUnknown && s.chance(2)

	switch {
	case isPending || !health.ShouldProbe(verdict, signals, s.started, s.now):
		return health.Machine{}
	case m.power && m.linked:
		return health.Machine{State: health.MachineRefused, Since: m.since}
	}

	return health.Machine{State: health.MachineSilent, Since: m.since}
}

func (s *sim) planNodes() {
	for i, m := range s.machines {
		reported := *s.nodes[i]
		reported.Status.Problems = nil
		s.nodes[i] = &reported

		if m.halfAlive == hungDisk && s.now.Sub(m.since) > 10*time.Second {
			reported.Status.Problems = []api.NodeProblem{{Reason: api.ReasonDiskUnwritable}}
		}

		t, known := s.signals[m.name]
		connected := m.power && m.linked && m.agent && m.halfAlive != lostLeader
		switch {
		case !known:
			t = health.Signals{Since: s.started, Connected: connected}
		case t.Connected != connected:
			t.Connected = connected
			t.Since = s.now
		}

		t.Gossip = health.Gossip{State: health.GossipAlive, Since: m.since}

		isSilent := !m.power || !m.linked || m.isStopped
		if isSilent && s.now.Sub(m.since) > 3*time.Second {
			t.Gossip = health.Gossip{State: health.GossipDead, Since: m.since}
		}

		t.Machine = s.probe(m, t)
		s.signals[m.name] = t
	}

	podsOf := map[string][]*api.Pod{}
	pods := s.listStalePods()
	for _, p := range pods {
		podsOf[p.Spec.Node] = append(podsOf[p.Spec.Node], p)
	}

	left := map[string]time.Duration{}
	for _, n := range s.nodes {
		if node.MayBeIsolated(n.Status.Health) && slices.ContainsFunc(podsOf[n.Meta.Name], node.DependsOnLease) {
			left[n.Meta.Name] = s.leases.DenyLeases(n.Meta.Name, s.now)
		} else {
			s.leases.AllowLeases(n.Meta.Name)
		}
	}

	p := node.ComputePlan(node.State{
		Nodes:     s.nodes,
		PodsOf:    func(n string) []*api.Pod { return podsOf[n] },
		VolumeOf:  func(string, string) *api.Volume { return nil },
		AppOf:     func(string, string) *api.App { return s.app },
		Signals:   s.signals,
		Leases:    left,
		StartedAt: s.started,
		Now:       s.now,
	})
	if p.IsEmpty() {
		return
	}

	for _, v := range p.Verdicts {
		i := slices.Index(s.nodes, v.Node)
		if m := s.machines[i]; v.Health.Verdict == api.VerdictDead && m.power && m.linked {
			s.fail("%s is declared dead, but its machine answers", m.name)
		}

		n := *v.Node
		n.Status.Health = v.Health
		s.nodes[i] = &n
	}

	for _, x := range slices.Concat(p.Waiting, p.Lost) {
		now := s.pods[x.Pod.Meta.Name]
		if now == nil || now.Meta.UID != x.Pod.Meta.UID || now.Status.Phase.HasEnded() {
			continue
		}

		next := *now

		next.Status.Ready = false
		next.Status.Reason = x.Reason
		next.Status.Message = x.Message
		if slices.Contains(p.Lost, x) {
			next.Status.Phase = api.PhaseLost
		}

		s.pods[next.Meta.Name] = &next
	}

	s.commit(nil)
	s.log("nodes: %s", p)
}

// bind gives pending pods a node with room.
func (s *sim) bind() {
	on := map[string]int{}
	for _, p := range s.pods {
		if !p.Status.Phase.HasEnded() {
			on[p.Spec.Node]++
		}
	}

	for _, name := range slices.Sorted(maps.Keys(s.pods)) {
		p := s.pods[name]
		if p.Spec.Node != "" || p.Meta.IsDeleting() {
			continue
		}

		for _, i := range s.rng.Perm(simNodes) {
			n := s.nodes[i]
			if n.Status.Health.Schedulable() && n.Spec.Drain == nil && on[n.Meta.Name] < simRoom {
				next := *p
				next.Spec.Node = n.Meta.Name
				on[n.Meta.Name]++
				s.pods[name] = &next
				s.commit(nil)
				s.log("%s to %s", name, n.Meta.Name)
				break
			}
		}
	}
}

// check checks what must always be true.
func (s *sim) check() {
	s.checkOrdinals()

	dead := map[string]bool{}
	for _, n := range s.nodes {
		dead[n.Meta.Name] = n.Status.Health.Gone()
	}

	on := map[string]int{}
	alive := 0
	for _, p := range s.pods {
		if workload.HasEnded(p) {
			continue
		}

		on[p.Spec.Node]++
		if !dead[p.Spec.Node] {
			alive++
		}
	}

	for n, count := range on {
		if n != "" && count > simRoom {
			s.fail("%d pods on %s, which has room for %d", count, n, simRoom)
		}
	}

	if most := simReplicas + s.countExtraPods(); alive > most {
		s.fail("%d pods run on nodes that are not dead, want at most %d", alive, most)
	}

	st := s.app.Status
	for _, r := range append(slices.Clone(st.History), st.Rollout) {
		if was, ended := s.ends[r.Number]; ended && was != r.Phase {
			s.fail("rollout %d ended as %s, and is %s later", r.Number, was, r.Phase)
		}

		if r.Phase.Terminal() {
			s.ends[r.Number] = r.Phase
		}
	}
}

// checkOrdinals checks that at most one pod of each ordinal runs.
func (s *sim) checkOrdinals() {
	var running [simReplicas]*api.Pod // by ordinal
	for _, m := range s.machines {
		for uid, model := range m.models {
			p := m.pods[uid]
			if p.Spec.Ordinal == nil || !model.IsRunning() {
				continue
			}

			ordinal := *p.Spec.Ordinal
			if other := running[ordinal]; other != nil {
				s.fail("two pods of ordinal %d run: %s on %s and %s on %s",
					ordinal, other.Meta.Name, other.Spec.Node, p.Meta.Name, p.Spec.Node)
			}

			running[ordinal] = p
		}
	}
}
