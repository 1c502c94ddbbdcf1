package job

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile/logstream"
	"github.com/clusterd/terraform-provider-clusterd/internal/depends"
)

// givenRun describes a run in a golden file. All times are in seconds before plantest.Now.
type givenRun struct {
	Name       string
	Tick       *float64
	Phase      api.RunPhase
	Reason     api.Reason
	Started    float64
	Ended      *float64
	Generation int64
	Active     int
	FailedPods []string
	RetryIn    float64
}

// givenJob describes a job in a golden file. All times are in seconds before plantest.Now.
type givenJob struct {
	Spec           json.RawMessage
	Generation     int64
	Written        float64
	ScheduledUntil *float64 `json:"scheduled_until"` // last tick that was decided, or nil if there was none
	StartedSince   *float64 `json:"started_since"`   // first of the ticks up to ScheduledUntil that have all run
	Revision       string   // of the last run; "current" is that of the spec
	Intent         string
	Runs           []givenRun
	Deleting       bool
	Passive        *float64           // when a passive cluster was restored
	Resumed        *float64           // when the control plane came back, or nil if it was never away
	Pods           []plantest.Pod     // Of is the run
	Drains         map[string]float64 // by node: when its drain started
	IsRefreshed    bool               `json:"is_refreshed"` // its copy has new data
	IsGentle       bool               `json:"is_gentle"`    // the drains are not forced
}

func (g givenJob) build() *api.Job {
	job := &api.Job{
		Kind: "Job",
		Meta: api.Meta{
			Name:       "mend",
			Namespace:  "default",
			UID:        "uid-mend",
			Generation: max(g.Generation, 1),
			CreatedAt:  plantest.Ago(g.Written),
			WrittenAt:  plantest.Ago(g.Written),
		},
	}
	if err := json.Unmarshal(g.Spec, &job.Spec); err != nil {
		panic(err)
	}

	if err := job.Spec.Validate(); err != nil {
		panic(err)
	}

	job.Effective = api.Clone(job.Spec).WithDefaults()

	st := &job.Status
	st.Intent.Run = g.Intent
	st.Revision = g.Revision
	if g.Revision == "current" {
		st.Revision = job.Effective.Revision()
	}

	if g.ScheduledUntil != nil {
		st.Schedule = job.Effective.Schedule + " " + job.Effective.TimeZone
		st.ScheduledUntil = plantest.Ago(*g.ScheduledUntil)
	}

	if g.StartedSince != nil {
		st.Started = []api.Period{{From: plantest.Ago(*g.StartedSince), Until: st.ScheduledUntil}}
	}

	for _, r := range g.Runs {
		run := r.build()
		run.Completions = *job.Effective.Completions
		st.Runs = append(st.Runs, run)
	}

	if g.Deleting {
		at := plantest.Ago(5)
		job.Meta.DeletedAt = &at
	}

	return job
}

func (g givenRun) build() api.Run {
	run := api.Run{
		Name:       g.Name,
		Generation: max(g.Generation, 1),
		Phase:      g.Phase,
		Reason:     g.Reason,
		StartedAt:  plantest.Ago(g.Started),
		Active:     g.Active,
		FailedPods: g.FailedPods,
		Failed:     len(g.FailedPods),
	}
	if g.Tick != nil {
		run.ScheduledFor = plantest.Ago(*g.Tick)
		run.Until = plantest.Ago(*g.Tick)
	}

	if g.Phase == api.RunSkipped {
		run.Ticks = 1
	}

	if g.Ended != nil {
		run.EndedAt = plantest.Ago(*g.Ended)
	}

	if g.RetryIn > 0 {
		run.RetryAt = plantest.Ago(-g.RetryIn)
	}

	if run.Failed > 0 {
		run.Cause = &api.Cause{Reason: "exited", Message: "main exited with code 7"}
	}

	return run
}

func TestPlanGolden(t *testing.T) {
	plantest.Golden(t, "job", func(t *testing.T, g givenJob) fmt.Stringer {
		job := g.build()
		s := workload.State{Nodes: map[string]*api.Node{}, Now: plantest.Now}
		if g.Resumed != nil {
			s.ResumedAt = plantest.Ago(*g.Resumed)
		}

		if g.IsRefreshed {
			s.RefreshedCopy = &api.Volume{}
		}

		if g.Passive != nil {
			s.PassiveSince = plantest.Ago(*g.Passive)
		}

		for _, p := range g.Pods {
			pod := p.Build("", job.Effective.Revision())
			pod.Spec.Job = "mend"
			pod.Spec.Run = p.Of
			pod.Spec.Once = true
			s.Pods = append(s.Pods, pod)
		}

		for name, since := range g.Drains {
			n := &api.Node{Meta: api.Meta{Name: name, WrittenAt: plantest.Ago(since)}}
			n.Effective.Drain = &api.Drain{Deadline: "10m", Force: new(!g.IsGentle)}
			s.Nodes[name] = n
		}

		return computePlan(job, s)
	})
}

// TestPodNamesHaveIndex checks that the index can be read from the name of a pod, even if the name of the
// job had to be shortened.
func TestPodNamesHaveIndex(t *testing.T) {
	long := "a-job-with-a-name-that-is-as-long-as-a-name-may-be-and-no-longer"[:63]
	for _, name := range []string{"mend", long} {
		job := &api.Job{Meta: api.Meta{Name: name, Namespace: "default"}, Effective: api.JobSpec{}.WithDefaults()}
		p := newPlanner(job, workload.State{})
		for _, run := range []string{p.nameRun("1"), p.nameRunOfTick(plantest.Now), p.nameRun("abcdefghijklmnopqrst")} {
			pod := p.newPod(&api.Run{Name: run}, 999, map[string]bool{run + "-999-0": true})
			err := api.CheckName(pod.Meta.Name)
			if err != nil || indexOf(pod) != 999 || pod.Spec.Env[api.IndexEnv] != "999" {
				t.Errorf("pod %s has index %d and %s=%s, want 999 (name is valid: %v)",
					pod.Meta.Name, indexOf(pod), api.IndexEnv, pod.Spec.Env[api.IndexEnv], err)
			}
		}
	}
}

// TestPodNamesBeginWithTheirJob checks the prefix by which nodes find the logs of a job.
func TestPodNamesBeginWithTheirJob(t *testing.T) {
	name := strings.Repeat("j", 63)
	job := &api.Job{Meta: api.Meta{Name: name, Namespace: "default"}, Effective: api.JobSpec{}.WithDefaults()}
	p := newPlanner(job, workload.State{})

	for _, run := range []string{
		p.nameRun(strings.Repeat("r", maxSuffix)),
		p.nameRun(depends.NameRerun(&api.Volume{})),
		p.nameRunOfTick(plantest.Now),
	} {
		got := p.newPod(&api.Run{Name: run}, 999, nil).Meta.Name
		if want := name[:logstream.KeptOfName]; !strings.HasPrefix(got, want) {
			t.Errorf("got the pod %s, want the prefix %s", got, want)
		}
	}
}

func TestPodsOfSeveralCompletionsHaveTheirIndexAsHostname(t *testing.T) {
	for _, name := range []string{"mend", strings.Repeat("a", 63)} {
		job := &api.Job{Meta: api.Meta{Name: name, Namespace: "default"}, Effective: api.JobSpec{}.WithDefaults()}
		pod := newPlanner(job, workload.State{}).newPod(&api.Run{Name: "run", Completions: 1000}, 999, nil)

		got := pod.Spec.Hostname
		if api.CheckName(got) != nil || !strings.HasPrefix(got, name[:4]) || !strings.HasSuffix(got, "-999") {
			t.Errorf("got the host name %s, want a valid one of the job's name and 999", got)
		}
	}
}

func TestStoppedInitContainerWasTheOnlyAttempt(t *testing.T) {
	for _, last := range []*api.Exit{nil, {Code: 143}} {
		pod := &api.Pod{
			Spec: api.PodSpec{PodTemplate: api.PodTemplate{Init: []api.Init{{Name: "charge"}}}},
			Status: api.PodStatus{
				Phase:      api.PhaseFailed,
				Containers: map[string]api.ContainerStatus{"charge": {Last: last}},
			},
		}

		if got, want := wasItsOnlyAttempt(pod, 0), last != nil; got != want {
			t.Errorf("after the exit %+v: got %t, want %t", last, got, want)
		}
	}
}

// TestAllPodsOfACancelledRunStop checks that a run with more pods than one plan can stop leaves none running.
func TestAllPodsOfACancelledRunStop(t *testing.T) {
	job := givenJob{
		Spec:     json.RawMessage(`{"image": "mend:1", "completions": 250, "parallelism": 250}`),
		Revision: "current",
		Runs:     []givenRun{{Name: "mend-1", Phase: api.RunRunning}},
	}.build()
	job.Status.Intent.Cancel = []string{"mend-1"}

	s := workload.State{Now: plantest.Now}
	for i := range 250 {
		pod := plantest.Pod{Name: fmt.Sprintf("mend-1-%d-0", i), Node: "w1", Phase: api.PhaseRunning}.Build("", "")
		pod.Spec.Run = "mend-1"
		s.Pods = append(s.Pods, pod)
	}

	stopped := 0
	for range 5 {
		p := computePlan(job, s)
		job.Status = p.status

		for _, stop := range p.stop {
			stop.Pod.Meta.DeletedAt = &plantest.Now
			stopped++
		}
	}

	if stopped != len(s.Pods) {
		t.Errorf("%d pods were stopped, want %d", stopped, len(s.Pods))
	}
}

func TestStoredDefaultOfCatchUpLosesNoRun(t *testing.T) {
	job := givenJob{
		Spec:           json.RawMessage(`{"image": "mend:1", "schedule": "0 2 * * *"}`),
		Written:        400000,
		ScheduledUntil: new(86400.0),
	}.build()
	job.Effective.CatchUp = "1m"

	if p := computePlan(job, workload.State{Now: plantest.Now}); len(p.create) != 1 {
		t.Errorf("got the plan\n%swant the missed run", p)
	}
}

// TestSucceededPodsCostNoWork counts allocations. A run has several plans for each pod, so whatever a plan does for
// each pod that has succeeded makes the run quadratic.
func TestSucceededPodsCostNoWork(t *testing.T) {
	measure := func(succeeded int) float64 {
		job := givenJob{
			Spec: json.RawMessage(`{"image": "mend:1", "completions": 1000}`),
			Runs: []givenRun{{Name: "mend-1", Phase: api.RunRunning, Generation: 1}},
		}.build()
		state := workload.State{Now: plantest.Now}

		for i := range succeeded {
			state.Pods = append(state.Pods, &api.Pod{
				Meta:   api.Meta{Name: fmt.Sprintf("mend-1-%d-0", i), CreatedAt: plantest.Ago(float64(succeeded - i))},
				Spec:   api.PodSpec{Run: "mend-1", Node: "w1"},
				Status: api.PodStatus{Phase: api.PhaseSucceeded},
			})
		}

		p := computePlan(job, state)
		if want := fmt.Sprintf("mend-1-%d-0", succeeded); len(p.create) != 1 || p.create[0].Meta.Name != want {
			t.Fatalf("plan after %d pods:\n%swant it to create %s", succeeded, p, want)
		}

		listed := p.status.RunOf("mend-1").Pods
		if want := state.Pods[succeeded-maxListedPods].Meta.Name; len(listed) != maxListedPods || listed[0] != want {
			t.Errorf("the run lists %q, want the %d pods from %s", listed, maxListedPods, want)
		}

		return testing.AllocsPerRun(3, func() { computePlan(job, state) })
	}

	if few, many := measure(90), measure(900); many > few+50 {
		t.Errorf("a plan allocates %.0f times after 900 pods, want about the %.0f after 90", many, few)
	}
}
