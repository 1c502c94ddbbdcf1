package app

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// model is an app with its pods and a clock. It applies every plan as the API would, and checks the
// invariants of the package after each.
type model struct {
	t      *rapid.T
	app    *api.App
	pods   []*api.Pod
	now    time.Time
	uid    int
	ended  map[int64]api.RolloutPhase // phases in which rollouts ended, by number
	epochs map[int]int64              // last epoch by ordinal

	nodes  map[string]*api.Node
	served map[string]bool // by node: whether a pod of another workload runs there
	quota  int             // pods that the API accepts, or 0 for any number
	room   int             // pods that fit the nodes, or 0 for any number
	scaled int             // result of the autoscaler that no plan has stored yet

	resumedAt time.Time // when the control plane has come back
}

func newModel(t *rapid.T) *model {
	return &model{
		t:      t,
		app:    &api.App{Kind: "App", Meta: api.Meta{Name: "web", Namespace: "default", UID: "u"}},
		now:    plantest.Now,
		ended:  map[int64]api.RolloutPhase{},
		epochs: map[int]int64{},
		nodes:  newNodes(),
		served: map[string]bool{},
	}
}

func (m *model) declare(spec api.AppSpec) {
	raw, err := json.Marshal(spec)
	if err != nil {
		m.t.Fatal(err)
	}

	if previous, _ := json.Marshal(m.app.Spec); string(previous) == string(raw) {
		return
	}

	m.app.Spec = api.AppSpec{}
	if err := json.Unmarshal(raw, &m.app.Spec); err != nil {
		m.t.Fatal(err)
	}

	m.app.Effective = api.Clone(m.app.Spec).WithDefaults()
	m.app.Meta.Generation++
}

func (m *model) state() workload.State {
	return workload.State{
		Pods:       m.pods,
		Nodes:      m.nodes,
		ListServed: m.listServed,
		Scaled:     m.scaled,
		Refused:    batch.Refusals{},
		ResumedAt:  m.resumedAt,
		Now:        m.now,
	}
}

// countServing returns the number of ready pods. Of a per_node app, only one on each node counts.
// Pods that have to stop because of a drain, whatever that costs, do not count.
func (m *model) countServing() (n int) {
	hasPod := map[string]bool{}
	for _, pod := range m.pods {
		isDuplicate := api.Deref(m.app.Effective.PerNode) && hasPod[nodeOf(pod)]
		if !pod.Status.Ready || pod.Meta.IsDeleting() || pod.Status.Phase.HasEnded() || isDuplicate {
			continue
		}

		if (m.isOverdue(pod) && pod.Spec.Ordinal != nil) || m.isDrainedPerNode(pod) {
			continue
		}

		hasPod[nodeOf(pod)] = true
		n++
	}

	return n
}

// applyPlan computes a plan, applies it and checks the invariants. It returns whether the plan changed
// anything.
func (m *model) applyPlan() bool {
	servingBefore := m.countServing()
	p, state := m.planWithinQuota()
	other := ComputePlan(plantest.ReplaceMessages(m.app), plantest.ReplacePodMessages(state))
	if other.String() != p.String() {
		m.t.Fatalf("the plan depends on messages:\n%s\nwithout them:\n%s", p, other)
	}

	writes := p.Writes(m.app.Ref(), m.app)
	evicted, _ := findEvictions(m.app, m.listRunning(), state)
	hasEvictions := len(evicted) > 0
	m.checkSpread(p)
	m.checkStopOrder(p)
	m.checkPromotion(p)
	m.checkProof(p)
	m.applyPods(p)
	m.checkPods(p, servingBefore, hasEvictions)
	m.checkOrdinals(p)

	if p.StartsRollout {
		p.Status.Rollout.Spec, _ = json.Marshal(m.app.Spec)
	}

	m.scaled = 0
	m.app.Status = p.Status
	if p.Rollback != nil {
		var s api.AppSpec
		if err := json.Unmarshal(p.Rollback, &s); err != nil {
			m.t.Fatal(err)
		}

		m.declare(s)
	}

	m.checkRollouts()

	return len(writes) > 0
}

func (m *model) applyPods(p Plan) {
	for _, pod := range p.Finalize {
		if !workload.HasEnded(pod) {
			m.t.Fatalf("pod %s is removed before it has ended", pod.Meta.Name)
		}

		m.pods = slices.DeleteFunc(m.pods, func(other *api.Pod) bool { return other == pod })
	}

	for _, s := range p.Stop {
		i := slices.Index(m.pods, s.Pod)
		if i < 0 {
			m.t.Fatalf("pod %s is stopped twice:\n%s", s.Pod.Meta.Name, p)
		}

		c := *s.Pod
		c.Meta.DeletedAt = new(m.now)
		m.pods[i] = &c
	}

	for _, pod := range p.Create {
		if slices.ContainsFunc(m.pods, func(other *api.Pod) bool { return other.Meta.Name == pod.Meta.Name }) {
			m.t.Fatalf("pod %s already exists", pod.Meta.Name)
		}

		m.uid++
		c := *pod
		c.Meta.UID = formatUID(m.uid)
		c.Meta.CreatedAt = m.now
		m.pods = append(m.pods, &c)
	}
}

func formatUID(n int) string { return fmt.Sprint("uid-", n) }

// checkPods checks the limits on the number of pods after a plan was applied.
func (m *model) checkPods(p Plan, servingBefore int, hasEvictions bool) {
	update := *m.app.Effective.Update

	running := 0
	revisions := map[string]bool{}
	onNode := map[string]int{}
	for _, pod := range m.pods {
		if !pod.Status.Phase.HasEnded() {
			running++
			onNode[nodeOf(pod)]++
		}

		if !workload.HasEnded(pod) {
			revisions[pod.Spec.Revision] = true
		}
	}

	declared := update.Surge.Of(p.Status.Desired)

	surge := max(declared, api.Deref(update.Canary))
	if hasEvictions { // an evicted pod is replaced before it stops, also beside a canary
		surge = max(declared, 1) + api.Deref(update.Canary)
	}

	if api.Deref(m.app.Effective.PerNode) {
		for _, pod := range p.Create {
			if node := nodeOf(pod); node == "" || onNode[node] > 1 {
				m.t.Fatalf("%d pods are on node %q, want 1:\n%s", onNode[node], node, p)
			}
		}
	} else if len(p.Create) > 0 && running > p.Status.Desired+surge {
		m.t.Fatalf("%d pods exist, want at most %d desired and %d surge:\n%s", running, p.Status.Desired, surge, p)
	}

	current := *m.app
	current.Status = p.Status

	// A member that the quorum needs stays after the deadline of a drain, and serves.
	isKept := func(pod *api.Pod) bool { return pod.Spec.Ordinal != nil && m.isOverdue(pod) && !pod.Meta.IsDeleting() }

	n := m.countServing() + len(workload.Filter(workload.Ready(m.pods), isKept))
	if update.Strategy != "recreate" && n < min(servingBefore, api.MinAvailable(&current)) {
		m.t.Fatalf("%d pods are ready after %d, want at least %d:\n%s", n, servingBefore, api.MinAvailable(&current), p)
	}

	if update.Strategy == "recreate" && p.Status.Rollout.Phase == api.RolloutInProgress && len(p.Create) > 0 &&
		len(revisions) > 1 {
		m.t.Fatalf("new pods start while pods of other revisions run:\n%s", p)
	}
}

// checkOrdinals checks that an ordinal has at most one pod that has not ended, and that epochs increase.
func (m *model) checkOrdinals(p Plan) {
	podOf := map[int]*api.Pod{}
	for _, pod := range m.pods {
		if pod.Spec.Ordinal == nil || workload.HasEnded(pod) {
			continue
		}

		n := *pod.Spec.Ordinal
		if other := podOf[n]; other != nil {
			m.t.Fatalf("pods %s and %s both have ordinal %d:\n%s", other.Meta.Name, pod.Meta.Name, n, p)
		}

		podOf[n] = pod
	}

	for _, pod := range p.Create {
		if pod.Spec.Ordinal == nil {
			continue
		}

		n := *pod.Spec.Ordinal
		if last := m.epochs[n]; pod.Spec.Epoch <= last {
			m.t.Fatalf("pod %s has epoch %d, want more than %d", pod.Meta.Name, pod.Spec.Epoch, last)
		}

		m.epochs[n] = pod.Spec.Epoch
	}
}

// checkRollouts checks that ended rollouts do not change, and that the last healthy one is kept.
func (m *model) checkRollouts() {
	st := m.app.Status
	if len(st.History) > maxHistory {
		m.t.Fatalf("the history has %d rollouts, want at most %d", len(st.History), maxHistory)
	}

	for _, r := range append(slices.Clone(st.History), st.Rollout) {
		if phase, hasEnded := m.ended[r.Number]; hasEnded && phase != r.Phase {
			m.t.Fatalf("rollout %d is %s after it had ended as %s", r.Number, r.Phase, phase)
		}

		if r.Phase.Terminal() {
			m.ended[r.Number] = r.Phase
		}

		needsCause := r.Phase == api.RolloutRolledBack || r.Phase == api.RolloutPaused || r.Phase == api.RolloutFailed
		if needsCause != (r.Cause != nil) {
			m.t.Fatalf("generation %d is %s with cause %v", r.Generation, r.Phase, r.Cause)
		}
	}

	for _, phase := range m.ended {
		if phase == api.RolloutComplete && st.LastHealthy() == nil {
			m.t.Fatal("the last complete rollout is missing in the status")
		}
	}
}

// settle applies plans until there is nothing left to do at this moment.
func (m *model) settle() {
	for range 8 {
		if !m.applyPlan() {
			m.checkDrains()
			return
		}
	}

	m.t.Fatalf("plans keep changing the app at the same moment:\n%s", ComputePlan(m.app, m.state()))
}

// Faults that a pod may have in a step.
const (
	noFault = iota
	unschedulable
	lost
	failed
	fatal
	preempted // by a pod with a higher priority
	unready
)

// stepPod changes the status of a pod as its node would, or according to the fault.
func (m *model) stepPod(i, fault int) {
	pod := *m.pods[i]
	m.pods[i] = &pod

	st := &pod.Status
	crash := &api.Cause{Reason: "crash_loop", Message: "exits"}

	isBarred := fault == unschedulable || m.isDrained(pod.Spec.Target)

	hasRoom := m.hasRoomFor(&pod)
	if pod.Spec.Node == "" && !isBarred && !hasRoom && !workload.HasEnded(&pod) {
		hasRoom = m.tryBorrow(&pod)
	}

	switch {
	case workload.HasEnded(&pod):
	case pod.Spec.Node == "" && (isBarred || !hasRoom):
		st.Reason = "unschedulable"
		st.Message = "no node fits: 1 is cordoned"
		st.AwaitsCapacity = true
	case pod.Spec.Node == "":
		pod.Spec.Node = cmp.Or(pod.Spec.Target, m.chooseNode(i))
		st.Reason = ""
		st.Message = ""
		st.AwaitsCapacity = false
	case pod.Meta.IsDeleting():
		st.Phase = api.PhaseSucceeded
		st.Ready = false
	case fault == lost:
		st.Phase = api.PhaseLost
		st.Ready = false
	case fault == failed:
		st.Phase = api.PhaseFailed
		st.Ready = false
	case fault == fatal:
		st.Ready = false
		st.Fatal = crash
	case fault == preempted:
		pod.Meta.DeletedAt = new(m.now)
	case fault == unready:
		st.Ready = false
	case pod.Spec.Image == "bad":
		st.Phase = api.PhaseRunning
		st.Fatal = crash
	case !st.Ready && st.Fatal == nil:
		st.Phase = api.PhaseRunning
		st.Ready = true
		st.ReadyAt = m.now
	}
}

func TestPlansKeepInvariants(t *testing.T) { checkInvariants(t, nil) }

func TestPlansOfStatefulAppsKeepInvariants(t *testing.T) {
	checkInvariants(t, func(t *rapid.T) *api.Stateful {
		return &api.Stateful{Order: rapid.SampledFrom([]string{"ordered", "parallel"}).Draw(t, "order")}
	})
}

func drawCount(t *rapid.T, label string, counts ...api.Count) api.Count {
	return rapid.SampledFrom(counts).Draw(t, label)
}

// drawSpec returns a valid spec. The app is stateful if stateful is not nil.
func drawSpec(t *rapid.T, stateful func(*rapid.T) *api.Stateful) api.AppSpec {
	draw := func(label string, low, high int) *int { return new(rapid.IntRange(low, high).Draw(t, label)) }

	s := api.AppSpec{Replicas: draw("replicas", 0, 5)}
	s.Image = rapid.SampledFrom([]string{"a", "b", "c", "bad"}).Draw(t, "image")
	s.Update = &api.Update{
		MaxParallel: drawCount(t, "max_parallel", "", "1", "2", "3", "50%"),
		Surge:       drawCount(t, "surge", "", "0", "1", "2", "50%"),
		HealthyFor:  rapid.SampledFrom([]api.Duration{"", "", "0s", "5s"}).Draw(t, "healthy_for"),
		Deadline:    "1m",
		OnFailure:   rapid.SampledFrom([]string{"rollback", "pause"}).Draw(t, "on_failure"),
	}
	if rapid.Bool().Draw(t, "has min_available") {
		s.Update.MinAvailable = draw("min_available", 0, *s.Replicas)
	}

	switch rapid.IntRange(0, 3).Draw(t, "strategy") {
	case 1, 2:
		s.Update.Canary = draw("canary", 1, 5) // blue/green if it is at least replicas
	case 3:
		s.Update.Strategy = "recreate"
	}

	switch rapid.IntRange(0, 4).Draw(t, "number of pods") {
	case 1, 2:
		s.Scale = &api.Scale{
			Min:        draw("min", 1, 3),
			Max:        *draw("max", 3, 6),
			CPUPercent: new(targetUsage),
			UpWindow:   "0s",
			DownWindow: "0s",
		}
		s.Replicas = nil
	case 3:
		if stateful == nil {
			s.Replicas = nil
			s.PerNode = new(true)
			s.Update.Surge = ""
			s.Update.Canary = nil
			s.Update.MinAvailable = nil
		}
	}

	if rapid.Bool().Draw(t, "has spread") {
		s.Placement = &api.Placement{Spread: "zone", MaxSkew: new(1)}
	}

	if rapid.IntRange(0, 3).Draw(t, "has init") == 1 {
		s.Init = []api.Init{{Name: "migrate", CPU: "2"}}
	}

	if stateful != nil {
		s.Stateful = stateful(t)
		s.Update.Surge = ""
	}

	if s.Validate() != nil { // min_available leaves no pod that an update may stop
		s.Update.MinAvailable = nil
	}

	return s
}

// checkInvariants changes random apps, pods and clocks, and then lets everything work. The last rollout
// must end, and all pods must be ready if it is complete.
func checkInvariants(t *testing.T, stateful func(*rapid.T) *api.Stateful) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(t)
		m.declare(drawSpec(t, stateful))
		m.settle()

		if rapid.IntRange(0, 3).Draw(t, "starts healthy") < 3 {
			m.letPodsWork()
			m.settle()
		}

		for range rapid.IntRange(0, 60).Draw(t, "steps") {
			m.takeRandomStep(stateful)
			m.settle()
		}

		m.runToEnd()

		st := m.app.Status
		switch st.Rollout.Phase {
		case api.RolloutComplete:
			want := api.Desired(m.app)
			if m.app.Spec.Image != "bad" && (len(m.pods) != want || m.countServing() != want || st.Updated != want) {
				t.Fatalf("the rollout is complete with %d pods, of which %d are ready, want %d:\n%s",
					len(m.pods), m.countServing(), want, ComputePlan(m.app, m.state()))
			}
		case api.RolloutFailed, api.RolloutPaused:
		default:
			t.Fatalf("the last rollout ended as %s:\n%s", st.Rollout.Phase, ComputePlan(m.app, m.state()))
		}
	})
}

// takeRandomStep changes the app, its intent, its load, the cluster, the clock or pods.
func (m *model) takeRandomStep(stateful func(*rapid.T) *api.Stateful) {
	t := m.t

	switch action := rapid.IntRange(0, 15).Draw(t, "action"); {
	case action == 0:
		m.declare(drawSpec(t, stateful))
	case action == 10:
		m.changeCluster()
	case action == 11:
		m.measure(rapid.SampledFrom([]int64{0, 42, targetUsage, 120}).Draw(t, "usage"))
	case action == 12:
		m.passPeak()
	case action > 12:
		m.letPodsWork()
	case action == 9:
		intent := &m.app.Status.Intent
		switch rapid.IntRange(0, 2).Draw(t, "intent") {
		case 0:
			intent.Promote = m.app.Status.Rollout.Number
		case 1:
			intent.Abort = m.app.Status.Rollout.Number
		case 2:
			intent.Restart = m.now
		}
	case action < 4:
		m.now = m.now.Add(time.Duration(rapid.IntRange(1, 40).Draw(t, "seconds")) * time.Second)
	case len(m.pods) > 0:
		i := rapid.IntRange(0, len(m.pods)-1).Draw(t, "pod")

		fault := noFault
		if rapid.IntRange(0, 3).Draw(t, "has fault") == 0 {
			fault = rapid.IntRange(unschedulable, unready).Draw(t, "fault")
		}

		m.stepPod(i, fault)
	}
}

// runToEnd continues without faults until nothing has changed for longer than any backoff lasts.
func (m *model) runToEnd() {
	m.quota = 0
	clear(m.served)

	for n, unchanged := 0, 0; unchanged < 50; n++ {
		if n == 2000 {
			m.t.Fatalf("the app still changes after 2000 steps without faults:\n%s", ComputePlan(m.app, m.state()))
		}

		m.now = m.now.Add(15 * time.Second)
		for i := range m.pods {
			m.stepPod(i, noFault)
		}

		if ro := m.app.Status.Rollout; !ro.HeldSince.IsZero() {
			m.app.Status.Intent.Promote = ro.Number
		}

		generation := m.app.Meta.Generation
		pods := len(m.pods)
		m.settle()

		unchanged++
		if !m.app.Status.Rollout.Phase.Terminal() || generation != m.app.Meta.Generation || pods != len(m.pods) {
			unchanged = 0
		}

		if m.app.Spec.Image == "bad" && m.app.Status.Rollout.Phase.Terminal() {
			return // its pods fail and are replaced forever
		}
	}
}

// TestHealthyFor checks that a pod is healthy if it has been ready for healthy_for and no container has
// exited in that time, and that the app is requeued for that moment.
func TestHealthyFor(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		seconds := rapid.IntRange(0, 20)

		want := time.Duration(seconds.Draw(t, "healthy_for")) * time.Second
		pod := &api.Pod{
			Status: api.PodStatus{
				Ready:      true,
				ReadyAt:    plantest.Ago(float64(seconds.Draw(t, "ready"))),
				Containers: map[string]api.ContainerStatus{},
			},
		}
		stable := plantest.Now.Sub(pod.Status.ReadyAt)
		for i, since := range rapid.SliceOfN(seconds, 0, 3).Draw(t, "exits") {
			pod.Status.Containers[fmt.Sprint(i)] = api.ContainerStatus{
				Last: &api.Exit{At: plantest.Ago(float64(since))},
			}
			stable = min(stable, time.Duration(since)*time.Second)
		}

		s := situation{
			now:    plantest.Now,
			limits: limits{healthLimits: healthLimits{healthyFor: want, stableFor: want}},
		}
		if len(pod.Status.Containers) == 0 {
			s.healthyFor = time.Hour // only matters after an exit
		}

		if got := s.isHealthy(pod); got != (stable >= want) {
			t.Fatalf("isHealthy = %v after %v, healthy_for is %v", got, stable, want)
		}

		if got := s.untilNextHealthy([]*api.Pod{pod}); stable < want && got != want-stable {
			t.Fatalf("the app is requeued after %v, want %v", got, want-stable)
		}
	})
}
