package plan

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/golden"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// simulation is a node with one pod. It carries out plans, in part or completely, and
// random events happen between them.
type simulation struct {
	*rapid.T
	pod      *api.Pod
	rec      Record
	observed Observed
	now      time.Time
	draws    int

	failedAt  map[string]time.Time // last failure, by container
	completed map[string]bool      // init containers that succeeded in the current sandbox
	started   map[string]int       // number of starts in the current sandbox
	hasRun    map[string]bool      // containers that have started, in any sandbox
	fresh     bool                 // CreateSandbox creates a new one
	done      bool
}

func newSimulation(t *rapid.T) *simulation {
	p := testPod()
	if rapid.Bool().Draw(t, "sidecar") {
		p.Spec.Sidecars = map[string]api.Container{"log": {Image: "vector:1"}}
		if rapid.Bool().Draw(t, "sidecar has a health check") {
			p.Spec.Sidecars["log"] = api.Container{Image: "vector:1", Health: p.Spec.Health}
		}
	}

	for _, name := range []string{"a", "b"}[:rapid.IntRange(0, 2).Draw(t, "inits")] {
		p.Spec.Init = append(p.Spec.Init, api.Init{Name: name, Image: "nginx:1"})
	}

	p.Spec.Once = rapid.Bool().Draw(t, "once")
	if rapid.Bool().Draw(t, "pre_stop") {
		p.Spec.Stop.PreStop = []string{"prepare"}
	}

	if n := rapid.IntRange(0, 6).Draw(t, "attempts"); n > 0 {
		p.Spec.Restart = &api.Restart{Attempts: &n}
	}

	three := 3

	check := &api.Check{HTTP: "/", Interval: "1s", Threshold: &three}
	switch rapid.IntRange(0, 3).Draw(t, "health") {
	case 0:
		p.Spec.Health = nil
	case 1:
		p.Spec.Health.Start = check
	case 2:
		p.Spec.Health = &api.Health{Ready: check, Live: check, Start: check}
	}

	return &simulation{
		T:         t,
		pod:       p,
		now:       noon,
		fresh:     true,
		failedAt:  map[string]time.Time{},
		completed: map[string]bool{},
		started:   map[string]int{},
		hasRun:    map[string]bool{},
		observed: Observed{
			Runs:        map[string]runtime.Status{},
			Images:      map[string]ImageState{},
			StartErrors: map[string]StartError{},
			LogTails:    map[string][]string{},
			Checks:      map[string]CheckState{},
		},
	}
}

// plan computes a plan, checks the invariants, and carries out the first n steps.
func (w *simulation) plan(n int) {
	before := api.Clone(w.rec)
	p := Compute(w.pod, w.rec, w.observed, w.now)
	if !reflect.DeepEqual(before, w.rec) {
		w.Fatal("Compute changed its input")
	}

	golden.ReplaceMessages(&before)

	if again := Compute(w.pod, before, w.observed, w.now); again.String() != p.String() {
		w.Fatalf("the plan differs if messages are replaced by their reasons:\n%s\n%s", p, again)
	}

	w.check(p)
	w.rec = p.Record

	w.observed.SandboxRecreated = w.observed.SandboxRecreated && w.observed.Unknown
	w.done = p.Finished
	n = min(n, len(p.Steps))
	for i, s := range p.Steps[:n] {
		w.apply(s)

		if w.observed.SandboxRecreated {
			n = i + 1
			break
		}
	}

	w.rec.Undo(p.Steps[n:])
}

func (w *simulation) check(p Plan) {
	was := w.rec.Status
	is := p.Record.Status
	if !was.Phase.MayBecome(is.Phase) {
		w.Fatalf("phase went from %s to %s", was.Phase, is.Phase)
	}

	if is.Ready && is.Phase != api.PhaseRunning {
		w.Fatalf("ready while %s", is.Phase)
	}

	if is.Restarts() < was.Restarts() {
		w.Fatalf("restarts went from %d to %d", was.Restarts(), is.Restarts())
	}

	if !p.RequeueAt.IsZero() && !p.RequeueAt.After(w.now) {
		w.Fatalf("requeued in the past:\n%s", p)
	}

	for _, s := range p.Steps {
		switch s.Action {
		case CreateContainer:
			if w.observed.Unknown || w.observed.HoldStarts || w.observed.Orphaned || w.pod.Meta.IsDeleting() {
				w.Fatalf("creates a container although nothing may start:\n%s", p)
			}

			if bad, ok := w.failedAt[s.Container]; ok && w.now.Before(bad.Add(750*time.Millisecond)) {
				w.Fatalf("creates a container %s after its failure:\n%s", w.now.Sub(bad), p)
			}

			w.checkOrder(s.Container, p)
		case SignalContainer:
			isGraceful := p.Record.Status.Phase == api.PhaseStopping && !w.observed.Orphaned
			awaitsPreStop := len(w.pod.Spec.Stop.PreStop) > 0 && !w.observed.Orphaned && !w.isPreStopOver(p)

			if awaitsPreStop && s.Container == api.MainContainer && s.Arg != sigkill {
				w.Fatalf("signals before pre_stop:\n%s", p)
			}

			mayHaveClients := p.Record.WasReady && p.Record.Outcome == "" && !w.observed.Drain.Done
			canDrain := !w.observed.APIUnreachable && w.now.Before(p.Record.Stop.DrainDeadline(w.pod))

			if isGraceful && mayHaveClients && canDrain {
				w.Fatalf("signals before connections are drained:\n%s", p)
			}
		}
	}

	for name, l := range p.Record.Containers {
		_, sidecar := w.pod.Spec.Sidecars[name]
		if !sidecar && l.Failures >= *w.pod.Spec.Restart.OrDefault().Attempts && p.Record.Outcome == "" {
			w.Fatalf("%s failed %d times and the pod continues:\n%s", name, l.Failures, p)
		}
	}

	if is.Phase.HasEnded() && p.Record.Outcome != "" && is.Phase != p.Record.Outcome {
		w.Fatalf("phase is %s, want %s", is.Phase, p.Record.Outcome)
	}

	if p.Finished && (len(w.observed.Runs) > 0 || !w.observed.SandboxRemoved) {
		w.Fatalf("finished, but containers are left: %v", w.observed.Runs)
	}
}

// isPreStopOver reports whether pre_stop has ended or timed out for the current run of the main container.
func (w *simulation) isPreStopOver(p Plan) bool {
	t := p.Record.Containers[api.MainContainer].Termination
	hasEnded := w.observed.PreStop.Done && w.observed.PreStop.StartedAt.Equal(t.PreStopAt)
	isRetry := w.rec.Containers[api.MainContainer].Termination.Stage == StageSignal

	return !t.PreStopAt.IsZero() && (hasEnded || isRetry || w.now.Sub(t.PreStopAt) >= PreStopTimeout(w.pod))
}

// checkOrder requires that all containers that must start before this one have done so.
func (w *simulation) checkOrder(name string, p Plan) {
	if w.completed[name] {
		w.Fatalf("%s has completed and starts again:\n%s", name, p)
	}

	if _, isSidecar := w.pod.Spec.Sidecars[name]; !isSidecar && w.pod.Spec.Once && w.hasRun[name] {
		w.Fatalf("%s starts a second time in the pod of a job:\n%s", name, p)
	}

	if w.started[api.MainContainer] > 0 {
		return
	}

	for _, init := range w.pod.Spec.InitNames() {
		if init < name && !w.completed[init] {
			w.Fatalf("%s starts before init container %s has completed:\n%s", name, init, p)
		}
	}

	if name == api.MainContainer {
		for sidecar, spec := range w.pod.Spec.Sidecars {
			l := p.Record.Containers[sidecar]
			isStarting := api.Deref(spec.Health).Start != nil && !l.Start.Passed

			if w.observed.Runs[RunID("u1", sidecar, l.Attempt)].State != runtime.Running || isStarting {
				w.Fatalf("main starts before sidecar %s has started:\n%s", sidecar, p)
			}
		}
	}
}

func (w *simulation) apply(s Step) {
	id := RunID("u1", s.Container, s.Attempt)
	switch s.Action {
	case CreateSandbox:
		w.observed.SandboxReady = true

		w.observed.IP = "10.244.0.2"
		w.observed.SandboxRecreated = w.fresh && (len(w.observed.Runs) > 0 || len(w.rec.Containers) > 0)
		w.fresh = false
		if w.observed.SandboxRecreated {
			clear(w.completed)
			clear(w.started)
		}
	case RemoveSandbox:
		w.observed.SandboxReady = false
		w.observed.SandboxRemoved = true
	case PullImage:
		f := w.observed.Images[s.Arg]
		f.Pulling = true
		f.FirstTry = orTime(f.FirstTry, w.now)
		w.observed.Images[s.Arg] = f
	case CreateContainer:
		if !w.observed.SandboxReady {
			w.Fatalf("%s without a sandbox", s)
		}

		for other, r := range w.observed.Runs {
			if r.Labels[LabelContainer] == s.Container && r.State == runtime.Running {
				w.Fatalf("%s while %s runs", s, other)
			}
		}

		if _, ok := w.observed.Runs[id]; !ok {
			w.observed.Runs[id] = runtime.Status{
				ID:    id,
				State: runtime.Created,
				Labels: map[string]string{
					LabelContainer: s.Container, LabelAttempt: fmt.Sprint(s.Attempt), LabelUID: "u1",
				},
			}
		}
	case StartContainer:
		if r := w.observed.Runs[id]; r.State == runtime.Created {
			r.State = runtime.Running
			r.StartedAt = w.now
			r.PID = 1
			w.started[s.Container]++
			w.hasRun[s.Container] = true
			w.observed.Runs[id] = r
		}
	case SignalContainer:
		if s.Arg == "SIGKILL" || w.chance("obeys") {
			w.exit(id, 143, false)
		}
	case RemoveContainer:
		delete(w.observed.Runs, id)
	case RunCheck:
		f := w.observed.Checks[CheckKey(s.Container, s.Arg)]
		if f.Attempt != s.Attempt {
			f = CheckState{Attempt: s.Attempt}
		}

		f.Running = true
		w.observed.Checks[CheckKey(s.Container, s.Arg)] = f
	case RunPreStop:
		w.observed.PreStop = PreStopState{
			StartedAt: w.rec.Containers[api.MainContainer].Termination.PreStopAt,
			Running:   true,
			Done:      w.chance("prepares"),
		}
	case DrainConnections:
		w.observed.Drain = DrainState{Running: true, Done: w.chance("drains")}
	}
}

func (w *simulation) chance(what string) bool {
	w.draws++
	return rapid.Bool().Draw(w.T, fmt.Sprintf("%s %d", what, w.draws))
}

func (w *simulation) exit(id string, code int, unseen bool) {
	r, ok := w.observed.Runs[id]
	if !ok || r.State != runtime.Running {
		return
	}

	r.State = runtime.Exited
	r.PID = 0

	r.Exit = runtime.Exit{Code: code, At: w.now, Unknown: unseen}
	w.observed.Runs[id] = r
	name := r.Labels[LabelContainer]
	if w.pod.Spec.IsInit(name) && code == 0 && !unseen {
		w.completed[name] = true
	} else if !unseen {
		w.failedAt[r.Labels[LabelContainer]] = w.now
	} else {
		delete(w.failedAt, r.Labels[LabelContainer])
	}
}

// finishChecks ends all running health checks. fails decides whether one fails.
func (w *simulation) finishChecks(fails func() bool) {
	for _, key := range slices.Sorted(maps.Keys(w.observed.Checks)) {
		f := w.observed.Checks[key]
		name, kind, _ := strings.Cut(key, " ")
		l := w.rec.Containers[name]

		if !f.Running {
			continue
		}

		f.Running = false

		f.LastAt = w.now
		f.FirstAt = orTime(f.FirstAt, w.now)
		w.observed.Checks[key] = f
		if f.Attempt != l.Attempt {
			continue
		}

		var err error
		if fails() {
			err = errRefused
		}

		l.AddCheckResult(w.pod.Spec.All()[name].Health, kind, err, w.now, w.now.Add(-time.Hour))
		w.rec.Containers[name] = l
	}
}

// reboot ends all containers and restarts the agent, which continues with its record.
func (w *simulation) reboot() {
	for id := range w.observed.Runs {
		w.exit(id, 0, true)
	}

	w.observed.SandboxReady = false
	w.fresh = true
	w.observed.Checks = map[string]CheckState{}
	w.observed.PreStop = PreStopState{}
}

// happen simulates one random event.
func (w *simulation) happen() {
	running := slices.Sorted(maps.Keys(w.observed.Runs))
	w.draws++

	switch rapid.IntRange(0, 15).Draw(w.T, fmt.Sprintf("happens %d", w.draws)) {
	case 0, 1:
		ms := rapid.IntRange(1, 5000).Draw(w.T, fmt.Sprintf("ms %d", w.draws))
		w.now = w.now.Add(time.Duration(ms) * time.Millisecond)
	case 2:
		w.now = w.now.Add(11 * time.Minute)
	case 3, 4:
		if len(running) > 0 {
			code := rapid.IntRange(0, 1).Draw(w.T, fmt.Sprintf("code %d", w.draws))
			w.exit(rapid.SampledFrom(running).Draw(w.T, fmt.Sprintf("exits %d", w.draws)), code, w.chance("unseen"))
		}
	case 5, 6:
		for ref, f := range w.observed.Images {
			if f.Pulling {
				w.observed.Images[ref] = ImageState{Present: true}
				break
			}
		}
	case 7:
		for ref, f := range w.observed.Images {
			if f.Pulling {
				f.Pulling = false
				f.LastFailure = w.now
				f.Error = "no such host"
				f.Failures++
				w.observed.Images[ref] = f
			}
		}
	case 8, 9:
		w.finishChecks(func() bool { return w.chance("fails") })
	case 10:
		w.observed.Unknown = !w.observed.Unknown
	case 11:
		w.observed.HoldStarts = !w.observed.HoldStarts && !w.observed.Orphaned
	case 12:
		w.observed.APIUnreachable = !w.observed.APIUnreachable
	case 13:
		w.observed.AckedPhase = w.rec.Status.Phase
	case 14:
		w.reboot()
	case 15:
		w.observed.PreStop.Done = w.observed.PreStop.Running
	}
}

// TestPlanIsSafe checks the invariants for random events, and for plans that are only
// carried out in part.
func TestPlanIsSafe(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newSimulation(t)
		for range 60 {
			w.happen()
			w.draws++
			w.plan(rapid.IntRange(0, 6).Draw(t, fmt.Sprintf("steps %d", w.draws)))
		}
	})
}

// TestStopConverges requires that a deleted pod is removed within its grace period and the
// drain timeout, whatever happened before.
func TestStopConverges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newSimulation(t)
		for range 30 {
			w.happen()
			w.plan(10)
		}

		deleted := w.now

		w.pod.Meta.DeletedAt = &deleted
		w.observed.Unknown = false
		w.observed.HoldStarts = false
		for i := range 100 {
			w.plan(rapid.IntRange(i%2, 10).Draw(t, fmt.Sprintf("steps of stop %d", i)))

			w.observed.AckedPhase = w.rec.Status.Phase
			if w.done {
				break
			}

			w.now = w.now.Add(500 * time.Millisecond)
		}

		if most := DrainTimeout + 16*time.Second; !w.done || w.now.Sub(deleted) > most {
			t.Fatalf("after %s the pod is still %s with %v", w.now.Sub(deleted), w.rec.Status.Phase, w.observed.Runs)
		}

		if !w.rec.Status.Phase.HasEnded() {
			t.Fatalf("removed in phase %s", w.rec.Status.Phase)
		}
	})
}

// TestRunConverges requires that a pod becomes ready once nothing fails any more, unless an
// earlier event has ended it.
func TestRunConverges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newSimulation(t)
		for range 30 {
			w.happen()
			w.plan(10)
		}

		w.observed.Unknown = false
		w.observed.HoldStarts = false
		for range 1000 {
			w.plan(10)

			for ref := range w.observed.Images {
				w.observed.Images[ref] = ImageState{Present: true}
			}

			for id, r := range w.observed.Runs {
				if w.pod.Spec.IsInit(r.Labels[LabelContainer]) {
					w.exit(id, 0, false)
				}
			}

			w.finishChecks(func() bool { return false })

			if w.rec.Status.Ready || w.rec.Outcome != "" {
				return
			}

			w.now = w.now.Add(250 * time.Millisecond)
		}

		t.Fatalf("status is %+v, want a ready pod", w.rec.Status)
	})
}
