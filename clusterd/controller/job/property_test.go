package job

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// model is a job with its pods and a clock. It applies every plan as the API would, and checks the
// invariants of the package after each.
type model struct {
	t     *rapid.T
	job   *api.Job
	pods  []*api.Pod
	now   time.Time
	uid   int
	ended map[string]api.RunPhase // phases in which runs ended, by name

	began   map[string]api.JobSpec // effective spec with which each run in progress began, by name
	version map[string]string      // of the config that the pods of each run in progress use, by name
	config  string                 // current version of the config
	quota   int                    // active pods that the API accepts, or 0 for any number
	drained time.Time              // when the drain of the node started, or zero
}

func (m *model) declare(spec api.JobSpec) {
	m.job.Spec = spec
	m.job.Effective = api.Clone(spec).WithDefaults()
	m.job.Meta.Generation++
	m.job.Meta.WrittenAt = m.now
}

func (m *model) state() workload.State {
	nodes := map[string]*api.Node{"w1": {Meta: api.Meta{Name: "w1"}}}
	nodes["w1"].Status.Health.Verdict = api.VerdictReady

	if !m.drained.IsZero() {
		nodes["w1"].Meta.WrittenAt = m.drained
		nodes["w1"].Effective.Drain = &api.Drain{Deadline: "30s", Force: new(true)}
	}

	resolve := func(api.PodTemplate) api.ResolvedContents {
		return api.ResolvedContents{Contents: map[string]string{"config/mend": m.config}}
	}

	return workload.State{Pods: m.pods, Nodes: nodes, Resolve: resolve, Refused: batch.Refusals{}, Now: m.now}
}

// planWithinQuota plans again, as the controller does, until the API would accept all new pods. It returns the plan
// and the state from which it was computed.
func (m *model) planWithinQuota() (plan, workload.State) {
	state := m.state()
	free := m.quota - len(workload.Filter(m.pods, func(pod *api.Pod) bool { return !workload.HasEnded(pod) }))

	for {
		p := computePlan(m.job, state)
		if m.quota == 0 || len(p.create) <= max(free, 0) {
			return p, state
		}

		refused := p.create[len(p.create)-1].Meta
		state.Refused[api.Pods.Ref(refused.Namespace, refused.Name)] = &api.Cause{Reason: api.ReasonQuota}
	}
}

// applyPlan computes a plan, applies it and checks the invariants. It returns whether the plan changed
// anything.
func (m *model) applyPlan() bool {
	p, state := m.planWithinQuota()
	other := computePlan(plantest.ReplaceMessages(m.job), plantest.ReplacePodMessages(state))
	if other.String() != p.String() {
		m.t.Fatalf("the plan depends on messages:\n%s\nwithout them:\n%s", p, other)
	}

	writes := p.writes(m.job.Ref(), m.job)
	for _, pod := range p.finalize {
		if !workload.HasEnded(pod) {
			m.t.Fatalf("pod %s is removed before it has ended", pod.Meta.Name)
		}

		m.pods = slices.DeleteFunc(m.pods, func(other *api.Pod) bool { return other == pod })
	}

	for _, s := range p.stop {
		i := slices.Index(m.pods, s.Pod)
		c := *s.Pod
		c.Meta.DeletedAt = new(m.now)
		m.pods[i] = &c
	}

	hasNewPods := map[string]bool{} // by run
	for _, pod := range p.create {
		if slices.ContainsFunc(m.pods, func(other *api.Pod) bool { return other.Meta.Name == pod.Meta.Name }) {
			m.t.Fatalf("pod %s already exists", pod.Meta.Name)
		}

		m.uid++
		c := *pod
		c.Meta.UID = fmt.Sprint("uid-", m.uid)
		c.Meta.CreatedAt = m.now
		m.pods = append(m.pods, &c)
		hasNewPods[pod.Spec.Run] = true
	}

	m.checkSpecs(p)
	m.checkPods(p, hasNewPods)
	m.checkHistory(p.status)
	m.job.Status = p.status

	return len(writes) > 0
}

// checkSpecs checks that each run gets its pods, and ends, by the spec that it began with.
func (m *model) checkSpecs(p plan) {
	for _, r := range p.status.Runs {
		if m.job.Status.RunOf(r.Name) == nil && r.Phase == api.RunRunning {
			m.began[r.Name] = m.job.Effective
		}

		spec, wasRunning := m.began[r.Name]
		if !wasRunning || r.Phase == api.RunRunning {
			continue
		}

		lacksPods := r.Phase == api.RunSucceeded && r.Succeeded != *spec.Completions
		endsEarly := r.Phase == api.RunFailed && r.Failed <= *spec.Retries && spec.Deadline == ""
		if lacksPods || endsEarly {
			m.t.Fatalf("run %s began with completions = %d and retries = %d:\n%s",
				r.Name, *spec.Completions, *spec.Retries, p)
		}
	}

	for name := range m.began {
		if api.Deref(p.status.RunOf(name)).Phase != api.RunRunning {
			delete(m.began, name)
			delete(m.version, name)
		}
	}

	for _, pod := range p.create {
		spec := m.began[pod.Spec.Run]
		version := cmp.Or(m.version[pod.Spec.Run], m.config)
		m.version[pod.Spec.Run] = version

		isSame := pod.Spec.Image == spec.Image && len(pod.Spec.Init) == len(spec.Init)
		if !isSame || pod.Spec.Contents["config/mend"] != version {
			m.t.Fatalf("pod %s has image %s and %v, but its run began with %s and version %s",
				pod.Meta.Name, pod.Spec.Image, pod.Spec.Contents, spec.Image, version)
		}
	}

	if len(p.status.Specs) > len(m.began) {
		m.t.Fatalf("the status has %d specs for %d runs in progress", len(p.status.Specs), len(m.began))
	}
}

// cancelRuns cancels all runs in progress, and checks that nothing takes their place but a change that has waited.
func (m *model) cancelRuns() {
	cancel := func() {
		m.job.Status.Intent = api.JobIntent{Cancel: slices.Sorted(maps.Keys(m.began))}
		m.settle()
	}

	if api.DescribeWaitingChange(m.job) != "" {
		cancel()
	}

	cancel()

	isLeft := func(pod *api.Pod) bool { return !workload.HasEnded(pod) && !pod.Meta.IsDeleting() }
	if len(m.began) > 0 || slices.ContainsFunc(m.pods, isLeft) {
		m.t.Fatalf("runs or pods are left after all runs were cancelled:\n%s", computePlan(m.job, m.state()))
	}
}

// changeCluster changes the config, the quota, or whether the node is drained.
func (m *model) changeCluster() {
	switch rapid.IntRange(0, 3).Draw(m.t, "change") {
	case 0:
		m.config += "+"
	case 1:
		m.quota = rapid.IntRange(0, 2).Draw(m.t, "quota")
	case 2:
		m.drained = m.now
	case 3:
		m.drained = time.Time{}
	}
}

// checkPods checks the limits on the pods of runs that have just got new ones.
func (m *model) checkPods(p plan, hasNewPods map[string]bool) {
	active := map[string]int{}
	isUsed := map[string]map[int]bool{}
	for _, pod := range m.pods {
		if workload.HasEnded(pod) {
			continue
		}

		run := pod.Spec.Run
		i := indexOf(pod)

		active[run]++
		if isUsed[run] == nil {
			isUsed[run] = map[int]bool{}
		}

		if hasNewPods[run] && isUsed[run][i] {
			m.t.Fatalf("two pods of run %s have index %d:\n%s", run, i, p)
		}

		isUsed[run][i] = true
	}

	for run := range hasNewPods {
		if limit := api.Deref(m.began[run].Parallelism); active[run] > limit {
			m.t.Fatalf("run %s has %d active pods, want at most %d:\n%s", run, active[run], limit, p)
		}

		if r := p.status.RunOf(run); r == nil || r.Phase != api.RunRunning {
			m.t.Fatalf("run %s gets pods after it has ended:\n%s", run, p)
		}

		for other, n := range active {
			if other != run && n > 0 && m.job.Effective.Concurrency != api.ConcurrencyAllow {
				m.t.Fatalf("runs %s and %s are active at the same time:\n%s", run, other, p)
			}
		}
	}
}

// checkHistory checks that ended runs neither change nor run again. A skipped tick may get another chance, if the clock
// is set back.
func (m *model) checkHistory(st api.JobStatus) {
	exists := map[string]bool{}
	ended := map[bool]int{} // by whether the run was skipped
	for _, r := range st.Runs {
		if exists[r.Name] {
			m.t.Fatalf("run %s is in the history twice", r.Name)
		}

		exists[r.Name] = true
		if phase, hasEnded := m.ended[r.Name]; hasEnded && phase != r.Phase && r.Phase != api.RunSkipped {
			m.t.Fatalf("run %s is %s after it had ended as %s", r.Name, r.Phase, phase)
		}

		if !r.Phase.HasEnded() {
			continue
		}

		if r.Phase != api.RunSkipped {
			m.ended[r.Name] = r.Phase
		}

		if r.Active == 0 {
			ended[r.Phase == api.RunSkipped]++
		}

		switch {
		case r.Phase == api.RunSkipped && r.Reason == "":
			m.t.Fatalf("run %s was skipped without a reason", r.Name)
		case r.Phase == api.RunFailed && r.Cause == nil:
			m.t.Fatalf("run %s failed without a cause", r.Name)
		}
	}

	if keep := *m.job.Effective.Keep; ended[true] > keep || ended[false] > keep+1 {
		m.t.Fatalf("the history has %d ended and %d skipped runs, keep is %d", ended[false], ended[true], keep)
	}

	// the name may be used again
	maps.DeleteFunc(m.ended, func(name string, _ api.RunPhase) bool { return !exists[name] })
}

// settle applies plans until there is nothing left to do at this moment.
func (m *model) settle() {
	for range 12 {
		if !m.applyPlan() {
			return
		}
	}

	m.t.Fatalf("plans keep changing the job at the same moment:\n%s", computePlan(m.job, m.state()))
}

// Faults that a pod may have in a step.
const (
	noFault = iota
	unschedulable
	lost
	failed
	preempted // by a pod with a higher priority
	fatal
)

// stepPod changes the status of a pod as its node would, or according to the fault.
func (m *model) stepPod(i, fault int) {
	pod := *m.pods[i]
	st := &pod.Status
	m.pods[i] = &pod
	switch {
	case st.Phase.HasEnded():
	case pod.Spec.Node == "":
		if !pod.Meta.IsDeleting() && fault != unschedulable {
			pod.Spec.Node = "w1"
		}
	case pod.Meta.IsDeleting():
		st.Phase = api.PhaseFailed
		st.EndedAt = m.now
	case fault == lost:
		st.Phase = api.PhaseLost
		st.EndedAt = m.now
	case fault == failed || pod.Spec.Image == "bad":
		st.Phase = api.PhaseFailed
		st.Reason = "exited"
		st.EndedAt = m.now
	case fault == preempted:
		pod.Meta.DeletedAt = new(m.now)
	case fault == fatal:
		st.Fatal = &api.Cause{Reason: "image_unavailable", Message: "no such image"}
	case st.Phase != api.PhaseRunning:
		st.Phase = api.PhaseRunning
	default:
		st.Phase = api.PhaseSucceeded
		st.EndedAt = m.now
	}
}

func drawSpec(t *rapid.T) (s api.JobSpec) {
	draw := func(label string, low, high int) *int { return new(rapid.IntRange(low, high).Draw(t, label)) }

	s.Image = rapid.SampledFrom([]string{"a", "b", "bad"}).Draw(t, "image")
	s.Completions = draw("completions", 1, 4)
	s.Parallelism = draw("parallelism", 1, 3)

	s.Retries = draw("retries", 0, 3)
	s.Keep = draw("keep", 1, 3)
	s.Concurrency = rapid.SampledFrom([]string{"allow", "forbid", "replace"}).Draw(t, "concurrency")
	if rapid.Bool().Draw(t, "has schedule") {
		s.Schedule = "* * * * *"
	}

	if rapid.Bool().Draw(t, "has init") {
		s.Init = []api.Init{{Name: "fetch"}}
	}

	if rapid.IntRange(0, 3).Draw(t, "has deadline") == 0 {
		s.Deadline = "2m"
	}

	if rapid.IntRange(0, 5).Draw(t, "suspend") == 0 {
		s.Suspend = new(true)
	}

	return s
}

// TestPlansKeepInvariants changes random jobs, pods and clocks, and then lets everything work. The last
// run must end as its image determines.
func TestPlansKeepInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &model{
			t:       t,
			job:     &api.Job{Kind: "Job", Meta: api.Meta{Name: "mend", Namespace: "default", UID: "u"}},
			now:     plantest.Now,
			ended:   map[string]api.RunPhase{},
			began:   map[string]api.JobSpec{},
			version: map[string]string{},
			config:  "1",
		}
		m.declare(drawSpec(t))
		m.settle()

		for range rapid.IntRange(0, 60).Draw(t, "steps") {
			switch action := rapid.IntRange(0, 12).Draw(t, "action"); {
			case action == 0:
				m.declare(drawSpec(t))
			case action == 1:
				m.job.Status.Intent = api.JobIntent{Run: fmt.Sprint("ask", rapid.IntRange(0, 9).Draw(t, "intent"))}
			case action == 9:
				m.cancelRuns()
			case action == 7 || action == 8:
				m.changeCluster()
			case action < 5:
				m.now = m.now.Add(time.Duration(rapid.IntRange(-90, 90).Draw(t, "seconds")) * time.Second)
			case len(m.pods) > 0:
				fault := noFault
				if rapid.IntRange(0, 3).Draw(t, "has fault") == 0 {
					fault = rapid.IntRange(unschedulable, fatal).Draw(t, "fault")
				}

				m.stepPod(rapid.IntRange(0, len(m.pods)-1).Draw(t, "pod"), fault)
			}

			m.settle()
		}

		last := m.job.Spec
		last.Schedule = ""

		last.Suspend = nil
		last.Deadline = ""
		last.Triggers = map[string]string{"end": "yes"}
		if last.Image != "bad" {
			last.Image = "c"
		}

		m.declare(last)
		m.runToEnd()
		run := m.job.Status.RunOf(fmt.Sprintf("mend-%d", m.job.Meta.Generation))

		want := api.RunSucceeded
		if last.Image == "bad" {
			want = api.RunFailed
		}

		lacksPods := want == api.RunSucceeded && api.Deref(run).Succeeded != *m.job.Effective.Completions
		if run == nil || run.Phase != want || lacksPods {
			b, _ := json.Marshal(run)
			t.Fatalf("the last run is %s, want it %s:\n%s", b, want, computePlan(m.job, m.state()))
		}
	})
}

// runToEnd continues without faults until all runs and their pods have ended.
func (m *model) runToEnd() {
	m.quota = 0
	m.drained = time.Time{}

	isActive := func(r api.Run) bool { return !r.Phase.HasEnded() || r.Active > 0 }

	for n := 0; ; n++ {
		m.settle()

		if n > 0 && !slices.ContainsFunc(m.job.Status.Runs, isActive) {
			return
		}

		if n == 1000 {
			m.t.Fatalf("runs have not ended after 1000 steps without faults:\n%s", computePlan(m.job, m.state()))
		}

		m.now = m.now.Add(5 * time.Second)
		for i := range m.pods {
			m.stepPod(i, noFault)
		}
	}
}
