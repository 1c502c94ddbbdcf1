package controller

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

func (tc *testCluster) getJob(name string) *api.Job {
	j, err := client.Of(tc.client, api.Jobs).Get(tc.ctx, tc.ns, name)
	if err != nil && !api.Is(err, api.NotFound) {
		tc.t.Fatal(err)
	}

	return j
}

// applyJob applies a job.
func (tc *testCluster) applyJob(name, spec string) *api.Job {
	tc.t.Helper()

	j, err := tc.tryApplyJob(name, spec)
	if err != nil {
		tc.t.Fatal(err)
	}

	return j
}

// tryApplyJob is applyJob for a write that the API may refuse.
func (tc *testCluster) tryApplyJob(name, spec string) (*api.Job, error) {
	j := new(api.Job)
	body := json.RawMessage(fmt.Sprintf(`{"spec":%s}`, spec))
	err := tc.client.Call(tc.ctx, http.MethodPut, client.Path(api.Jobs.Info(), tc.ns, name), nil, body, j)

	return j, err
}

// waitForRun waits until the latest run of a job has ended, and returns it.
func (tc *testCluster) waitForRun(name string, generation int64, within time.Duration) api.Run {
	tc.t.Helper()
	var run api.Run
	tc.waitForStored(fmt.Sprintf("a run of generation %d of %s ends", generation, name), within, func() bool {
		st := tc.getJob(name).Status
		if st.ObservedGeneration < generation || len(st.Runs) == 0 {
			return false
		}

		run = st.Runs[0]
		if run.Phase == api.RunSucceeded && !st.LastSuccess.Equal(run.EndedAt) {
			tc.t.Errorf("last success = %s, want the end of run %s at %s", st.LastSuccess, run.Name, run.EndedAt)
		}

		return run.Phase.HasEnded() && run.Active == 0
	})

	return run
}

// runJob applies a job, waits until its run has ended, and returns that.
func (tc *testCluster) runJob(name, spec string, within time.Duration) api.Run {
	tc.t.Helper()

	job := tc.applyJob(name, spec)

	return tc.waitForRun(name, job.Meta.Generation, within)
}

func (tc *testCluster) listPodsOfJob(job string) (out []*api.Pod) {
	for _, p := range tc.listPods() {
		if p.Spec.Job == job {
			out = append(out, p)
		}
	}

	return out
}

func TestJobLifecycle(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		run := tc.runJob("mend", `{"image":"good:1","completions":5,"parallelism":2}`, time.Minute)
		if run.Name != "mend-1" || run.Phase != api.RunSucceeded || run.Succeeded != 5 || run.Failed != 0 ||
			len(run.Pods) != 5 {
			t.Fatalf("run = %+v, want mend-1 succeeded with 5 pods and no failure", run)
		}

		for _, p := range tc.listPodsOfJob("mend") {
			if !p.Spec.Once || p.Spec.Env[api.IndexEnv] == "" || p.Status.Phase != api.PhaseSucceeded {
				t.Errorf("%s is %s with spec %+v, want it to run once with an index, and succeed",
					p.Meta.Name, p.Status.Phase, p.Spec)
			}
		}

		// Only a changed template or trigger starts another run.
		tc.applyJob("mend", `{"image":"good:1","completions":5,"parallelism":2,"keep":1}`)
		time.Sleep(time.Hour)

		if st := tc.getJob("mend").Status; len(st.Runs) != 1 || st.ObservedGeneration != 2 {
			t.Fatalf("status = %+v, want one run at generation 2", st)
		}

		run = tc.runJob("mend", `{"image":"good:1","triggers":{"schema":"2"},"keep":1}`, time.Minute)
		if run.Name != "mend-3" || run.Phase != api.RunSucceeded {
			t.Fatalf("run %s is %s, want mend-3 succeeded", run.Name, run.Phase)
		}

		tc.waitForStored("only the pods of the last run are kept", time.Minute, func() bool {
			return len(tc.listPodsOfJob("mend")) == 1
		})

		if err := client.Of(tc.client, api.Jobs).Delete(tc.ctx, tc.ns, "mend", ""); err != nil {
			t.Fatal(err)
		}

		tc.waitForStored("gone", 10*time.Second, func() bool {
			return tc.getJob("mend") == nil && len(tc.listPods()) == 0
		})
	})
}

// TestFailedJob checks that a failed run has a cause and used its retries, and that the next change
// starts another run.
func TestFailedJob(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.applyJob("mend", `{"image":"bad:1"}`)

		run := tc.waitForRun("mend", 1, 20*time.Second)
		if run.Phase != api.RunFailed || run.Failed != 3 {
			t.Fatalf("run is %s with %d failed pods, want failed with 3", run.Phase, run.Failed)
		}

		if c := api.Deref(run.Cause); c.Pod != "mend-1-0-0" || c.Node == "" || *c.ExitCode != 7 || len(c.Log) != 1 {
			t.Fatalf("cause = %+v, want the first pod, a node, exit code 7 and one log line", c)
		}

		if len(tc.listPodsOfJob("mend")) != 3 {
			t.Error("the pods of a failed run were removed with their logs")
		}

		run = tc.runJob("mend", `{"image":"bad:1","retries":0}`, 20*time.Second)
		if run.Name != "mend-2" || run.Failed != 1 {
			t.Fatalf("run %s has %d failed pods, want mend-2 with 1", run.Name, run.Failed)
		}

		if !hasEvent(tc, "Job", "mend", api.ReasonRunFailed) || !hasEvent(tc, "Job", "mend", api.ReasonPodFailed) {
			t.Error("event run_failed or pod_failed is missing")
		}
	})
}

// TestJobOutlivesItsNode checks that a dead node does not count as a retry, and that a job without retries does not
// run its program twice.
func TestJobOutlivesItsNode(t *testing.T) {
	for retries, want := range map[int]api.Run{
		0: {Phase: api.RunFailed, Failed: 1, Pods: []string{"mend-1-0-0"}},
		1: {Phase: api.RunSucceeded, Pods: []string{"mend-1-0-0", "mend-1-0-1"}},
	} {
		t.Run(fmt.Sprint("retries=", retries), func(t *testing.T) { testNodeOfJobDies(t, retries, want) })
	}
}

func testNodeOfJobDies(t *testing.T, retries int, want api.Run) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.applyJob("mend", fmt.Sprintf(`{"image":"slow:1","retries":%d}`, retries))
		var node string
		tc.waitForStored("it runs", 10*time.Second, func() bool {
			for _, p := range tc.listPodsOfJob("mend") {
				node = p.Spec.Node
				return p.Status.Phase == api.PhaseRunning
			}

			return false
		})
		tc.machine[node].turnOff()
		tc.signals.set(node, health.GossipDead, agentDisconnected)

		run := tc.waitForRun("mend", 1, 5*time.Minute)
		if run.Phase != want.Phase || run.Failed != want.Failed || !slices.Equal(run.Pods, want.Pods) {
			t.Fatalf("the run is %+v, want %+v", run, want)
		}
	})
}

// TestDeletedJobPodIsReplaced checks that a deleted pod of a job is replaced, as in a drain.
func TestDeletedJobPodIsReplaced(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.applyJob("mend", `{"image":"slow:1","retries":1}`)
		tc.waitForStored("it runs", 10*time.Second, func() bool {
			return len(tc.listPodsOfJob("mend")) == 1 && tc.listPods()[0].Status.Phase == api.PhaseRunning
		})

		if err := client.Of(tc.client, api.Pods).Delete(tc.ctx, tc.ns, "mend-1-0-0", ""); err != nil {
			t.Fatal(err)
		}

		run := tc.waitForRun("mend", 1, 5*time.Minute)
		if run.Phase != api.RunSucceeded || run.Failed != 0 || len(run.Pods) != 2 {
			t.Fatalf("run = %+v, want it succeeded with 2 pods and no failure", run)
		}
	})
}

func TestManualJobRun(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		jobs := client.Of(tc.client, api.Jobs)
		tc.applyJob("mend", `{"image":"good:1","schedule":"0 0 1 1 *"}`)
		ask := func(suffix string) {
			t.Helper()

			j := tc.getJob("mend")
			j.Status.Intent = api.JobIntent{Run: suffix, At: api.Now()}
			if _, err := jobs.PutPart(tc.ctx, j, "intent"); err != nil {
				t.Fatal(err)
			}
		}
		ask("now")

		if run := tc.waitForRun("mend", 1, time.Minute); run.Name != "mend-now" || run.Phase != api.RunSucceeded {
			t.Fatalf("run %s is %s, want mend-now succeeded", run.Name, run.Phase)
		}

		ask("now") // the same suffix requests no other run
		time.Sleep(time.Minute)
		ask("NOT A NAME")
		time.Sleep(time.Minute)

		if st := tc.getJob("mend").Status; len(st.Runs) != 1 || st.LastIntent != "NOT A NAME" {
			t.Fatalf("status = %+v, want one run, and the invalid request as the last one", st)
		}
	})
}

// runJobScenario runs, fails, replaces and deletes a job.
func runJobScenario(tc *testCluster) {
	run := tc.runJob("mend", `{"image":"good:1","completions":4,"parallelism":2}`, 10*time.Minute)
	if run.Phase != api.RunSucceeded || run.Succeeded != 4 {
		tc.t.Fatalf("run is %s with %d succeeded pods, want succeeded with 4", run.Phase, run.Succeeded)
	}

	run = tc.runJob("mend", `{"image":"bad:1","retries":1}`, 10*time.Minute)
	if run.Phase != api.RunFailed || run.Failed != 2 || run.Cause == nil {
		tc.t.Fatalf("run = %+v, want it failed with 2 failed pods and a cause", run)
	}

	tc.applyJob("mend", `{"image":"slow:1"}`)
	time.Sleep(20 * time.Second)

	run = tc.runJob("mend", `{"image":"good:2","keep":2}`, 10*time.Minute)
	if run.Phase != api.RunSucceeded || run.Generation != 4 {
		tc.t.Fatalf("run of generation %d is %s, want that of 4 succeeded", run.Generation, run.Phase)
	}

	tc.waitForStored("two runs and their pods are kept", 5*time.Minute, func() bool {
		runs := map[string]bool{}
		for _, p := range tc.listPodsOfJob("mend") {
			runs[p.Spec.Run] = true
		}

		return len(tc.getJob("mend").Status.Runs) <= 2 && len(runs) <= 2
	})

	if err := client.Of(tc.client, api.Jobs).Delete(tc.ctx, tc.ns, "mend", ""); err != nil {
		tc.t.Fatal(err)
	}

	tc.waitForStored("gone", 5*time.Minute, func() bool { return tc.getJob("mend") == nil && len(tc.listPods()) == 0 })
}

// TestEachTickOnce runs a job with a schedule while leaders are killed and their clocks jump. Each
// tick must have exactly one run with one pod, or a reason why it was skipped. It sets the clock of the process, so it
// cannot be parallel.
func TestEachTickOnce(t *testing.T) {
	skipIfRacing(t)
	defer clock.SetOffset(0)

	for seed := range uint64(chooseCount(t, 12, 1)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 7))
			s := &faults{
				rng:       rand.New(rand.NewPCG(seed, 8)),
				killEvery: 3 + int(seed%5),
				delay:     time.Duration(seed%3) * 300 * time.Millisecond,
			}
			concurrency := []string{"forbid", "allow", "replace"}[seed%3]
			runFaultyCluster(t, 3, s, s.wrap, func(tc *testCluster) { checkEachTick(tc, rng, concurrency) })
		})
	}
}

func checkEachTick(tc *testCluster, rng *rand.Rand, concurrency string) {
	t := tc.t
	image := []string{"good:1", "slow:1", "bad:1"}[rng.IntN(3)]
	job := tc.applyJob("tick", fmt.Sprintf(
		`{"image":%q,"schedule":"* * * * *","concurrency":%q,"keep":100,"retries":0,"catch_up":"90s"}`,
		image, concurrency,
	))

	created := map[string]int{} // how often each pod was created
	uids := map[string]string{}
	stop := make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)

		pods := client.Of(tc.client, api.Pods)
		for ev, err := range client.Watch(tc.ctx, pods, tc.ns, client.By("job", "tick"), 0) {
			if err != nil {
				return
			}

			if p := ev.Object; ev.Type == api.EventPut && p.Meta.Generation == 1 && uids[p.Meta.Name] != p.Meta.UID {
				uids[p.Meta.Name] = p.Meta.UID
				created[p.Meta.Name]++
			}

			select {
			case <-stop:
				return
			default:
			}
		}
	}()

	for range 25 {
		time.Sleep(time.Duration(20+rng.IntN(60)) * time.Second)

		switch rng.IntN(6) {
		case 0: // ahead
			clock.SetOffset(time.Duration(rng.IntN(600)) * time.Second)
		case 1: // behind
			clock.SetOffset(-time.Duration(rng.IntN(300)) * time.Second)
		case 2:
			clock.SetOffset(0)
		}
	}

	clock.SetOffset(0)
	// After the largest difference between the clocks, all ticks are decided normally again.
	time.Sleep(15 * time.Minute)
	close(stop)

	tc.applyJob("tick", fmt.Sprintf(
		`{"image":%q,"schedule":"* * * * *","concurrency":%q,"keep":100,"retries":0,"catch_up":"90s","suspend":true}`,
		image, concurrency,
	))
	<-ended

	st := tc.getJob("tick").Status
	ticks := map[time.Time]string{}

	skipped := 0
	ran := 0
	for _, run := range st.Runs {
		if run.Phase == api.RunSkipped {
			at := run.ScheduledFor
			for range run.Ticks {
				ticks[at] = cmp.Or(ticks[at], "skipped") // it may also have run, if the clock has come to it twice
				at = at.Add(time.Minute)
				skipped++
			}

			if run.Reason == "" || !at.Add(-time.Minute).Equal(run.Until) {
				t.Errorf("skipped run = %+v, want a reason, and its last tick as until", run)
			}

			continue
		}

		if ticks[run.ScheduledFor] == run.Name {
			t.Errorf("tick %s has run twice", run.ScheduledFor.Format(time.TimeOnly))
		}

		ticks[run.ScheduledFor] = run.Name
		ran++

		if want := "tick-" + run.ScheduledFor.Format("200601021504"); run.Name != want {
			t.Errorf("run of tick %s is named %s, want %s", run.ScheduledFor, run.Name, want)
		}
	}

	first := job.Meta.WrittenAt.Truncate(time.Minute).Add(time.Minute)
	for at := first; !at.After(st.ScheduledUntil); at = at.Add(time.Minute) {
		if ticks[at] == "" {
			t.Errorf("tick %s has no result", at.Format(time.TimeOnly))
		}

		delete(ticks, at)
	}

	for at, what := range ticks {
		if !at.Before(first) { // a slow clock shows earlier times
			t.Errorf("%s is not a tick, but has the result %s", at, what)
		}
	}

	for pod, n := range created {
		if n > 1 {
			t.Errorf("pod %s was created %d times", pod, n)
		}

		if !strings.HasSuffix(pod, "-0-0") {
			t.Errorf("a tick ran twice: %s", pod)
		}
	}

	if st.ScheduledUntil.Before(time.Now().Add(-2*time.Minute)) || ran == 0 {
		t.Errorf("ticks are decided up to %s only: %d ran, %d were skipped", st.ScheduledUntil, ran, skipped)
	}
}

func TestChangeWaitsForRun(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.applyJob("mend", `{"image":"never:1"}`)
		time.Sleep(10 * time.Second)

		next := tc.getJob("mend")
		next.Spec.Image = "good:1"

		jobs := client.Edit(tc.client, api.Jobs)

		awaitsRun := func(w api.PlanWarning) bool { return w.Reason == api.WarnAwaitsRun }

		plan, err := jobs.Plan(tc.ctx, next, nil)
		if err != nil || !slices.ContainsFunc(plan.Warnings, awaitsRun) {
			t.Errorf("got the warnings %+v (error: %v), want one about the run", plan.Warnings, err)
		}

		tc.applyJob("mend", `{"image":"good:1"}`)
		time.Sleep(time.Hour)

		job := tc.getJob("mend")
		if st := job.Status; len(st.Runs) != 1 || !strings.Contains(st.Message, "clusterd job cancel mend") {
			t.Fatalf("got the status %+v, want only the first run, and how to cancel it", st)
		}

		job.Status.Intent.Cancel = []string{"mend-1"}
		if _, err := jobs.PutPart(tc.ctx, job, "intent"); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("the run of the change", time.Minute, func() bool {
			return api.Deref(tc.getJob("mend").Status.RunOf("mend-2")).Phase == api.RunSucceeded
		})
	})
}
