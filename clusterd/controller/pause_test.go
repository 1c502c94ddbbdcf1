package controller

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

func (tc *testCluster) getPause() api.NamespacePause {
	tc.t.Helper()

	ns, err := client.Of(tc.client, api.Namespaces).Get(tc.ctx, "", tc.ns)
	if err != nil {
		tc.t.Fatal(err)
	}

	return ns.Status.Pause
}

func (tc *testCluster) requestPause(isPaused bool) {
	tc.t.Helper()

	ns := &api.Namespace{Meta: api.Meta{Name: tc.ns}}
	ns.Status.Intent.Paused = isPaused

	if _, err := client.Of(tc.client, api.Namespaces).PutPart(tc.ctx, ns, "intent"); err != nil {
		tc.t.Fatal(err)
	}
}

func (tc *testCluster) pause() {
	tc.t.Helper()
	tc.requestPause(true)
	tc.waitFor("the namespace is paused", time.Minute, func() bool { return tc.getPause().Phase == api.Paused })
}

// resume returns the failure of the resume, or "".
func (tc *testCluster) resume() string {
	tc.t.Helper()
	tc.requestPause(false)
	tc.waitFor("the namespace is resumed", time.Minute, func() bool { return tc.getPause().Phase == "" })

	return tc.getPause().Failure
}

func (tc *testCluster) requireNoProblems() api.ClusterStatus {
	tc.t.Helper()

	var status api.ClusterStatus
	if err := tc.client.Call(tc.ctx, http.MethodGet, "/v1/status", nil, nil, &status); err != nil {
		tc.t.Fatal(err)
	}

	for _, p := range status.Problems {
		if p.Object.Namespace == tc.ns {
			tc.t.Fatalf("got the problem %+v, want none", p)
		}
	}

	return status
}

func TestClientsRunOnlyWhileTheirServersAreReady(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		apps := []struct{ name, spec string }{ // each needs the previous one
			{"logs", `"per_node":true`},
			{"db", `"replicas":3,"stateful":{},"mounts":{"/data":{"volume":"data","size":"1Gi"}}`},
			{"cache", `"replicas":1`},
			{"api", `"scale":{"min":2,"max":4,"requests":10},"env":{"CACHE":"redis://cache"}`},
			{"web", `"replicas":2`},
		}

		for _, app := range apps {
			tc.completeApp(app.name, `{"image":"good:1","ports":{"http":"8080"},`+app.spec+"}")
			tc.putSpec(api.Services.Info(), app.name, `{"app":"`+app.name+`","ports":{"http":{"port":80}}}`)
		}

		tc.putSpec(api.Routes.Info(), "web", `{"service":"web","hosts":["web.test"],"http":"only"}`)

		before := map[string]*api.App{}
		for _, app := range apps {
			before[app.name] = tc.getApp(app.name)
		}

		awaitPhase := func(want api.PausePhase) {
			tc.waitFor("the phase is "+string(want), time.Minute, func() bool {
				for i, app := range apps[1:] {
					server := tc.getApp(apps[i].name)
					if len(tc.listPodsOf(app.name)) > 0 && server.Status.Ready < before[apps[i].name].Status.Ready {
						t.Fatalf("%s has pods while %s is not ready", app.name, server.Meta.Name)
					}
				}

				tc.requireNoProblems()

				return tc.getPause().Phase == want
			})
		}

		tc.requestPause(true)
		awaitPhase(api.Paused)
		tc.requestPause(true)
		time.Sleep(time.Minute)

		if pods := tc.listPods(); len(pods) > 0 {
			t.Fatalf("got %d pods in the paused namespace, want none", len(pods))
		}

		notes := tc.requireNoProblems().Notes
		if len(notes) != 1 || !strings.HasPrefix(notes[0].Message, "is paused") {
			t.Errorf("got the notes %+v, want one about the pause", notes)
		}

		for _, kind := range []api.Info{api.Apps.Info(), api.Services.Info()} {
			var x api.Explanation

			err := tc.client.Call(tc.ctx, http.MethodGet, client.Path(kind, tc.ns, "web")+"/why", nil, nil, &x)
			if err != nil || x.State != api.StatePaused {
				t.Errorf("why %s/web = %+v (%v), want paused", kind.Plural, x, err)
			}
		}

		tc.requestPause(false)
		awaitPhase("")

		for name, was := range before {
			is := tc.getApp(name)
			if is.Status.Ready != was.Status.Ready || is.Status.Rollout.Number != was.Status.Rollout.Number {
				t.Errorf("%s has the status %+v, want the pods and the rollout of %+v", name, is.Status, was.Status)
			}
		}
	})
}

func TestOrderedMembersStopAndStartOneByOne(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		tc.completeApp("db", `{"image":"good:1","replicas":3,"stateful":{"order":"ordered"}}`)

		for _, want := range []api.PausePhase{api.Paused, ""} {
			tc.requestPause(want == api.Paused)
			tc.waitFor("the phase is "+string(want), time.Minute, func() bool {
				pods := tc.listPods() // sorted by name, and so by ordinal
				for i, pod := range pods {
					if *pod.Spec.Ordinal != i || (i < len(pods)-1 && !api.AcceptsConnections(pod)) {
						t.Fatalf("%s is one of %d pods, and not ready before the later ones", pod.Meta.Name, len(pods))
					}
				}

				return tc.getPause().Phase == want
			})
		}

		tc.requireReady("", 3)
	})
}

func TestChangesWaitForTheResume(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.completeApp("web", `{"image":"good:1"}`)
		tc.completeApp("broken", `{"image":"good:1"}`)
		tc.pause()

		for _, warning := range tc.planApp("web", `{"image":"good:2"}`).Warnings {
			if warning.Path != "spec.image" { // the registry has no digest for it
				t.Errorf("got the warning %+v, want none", warning)
			}
		}

		generations := map[string]int64{
			"web":    tc.applyApp("web", `{"image":"good:2","update":{"deadline":"1m"}}`),
			"broken": tc.applyApp("broken", `{"image":"bad:1"}`),
			"new":    tc.applyApp("new", `{"image":"good:1"}`),
		}

		time.Sleep(2 * time.Minute) // longer than the deadline

		for name, generation := range generations {
			if _, outcome := follow.OfGeneration(generation)(tc.getApp(name)); outcome != follow.Paused {
				t.Errorf("the change of %s is %s, want paused", name, outcome)
			}
		}

		if pods := tc.listPods(); len(pods) > 0 {
			t.Fatalf("got %d pods in the paused namespace, want none", len(pods))
		}

		if failure := tc.resume(); !strings.HasPrefix(failure, "app broken was rolled back") {
			t.Errorf("got the failure %q, want the rollback", failure)
		}

		tc.requirePhase(tc.waitForRollout("web", generations["web"], time.Second), api.RolloutComplete)
		tc.requirePhase(tc.waitForRollout("new", generations["new"], time.Second), api.RolloutComplete)
		tc.requireReady("", 3)
	})
}

func TestPauseWaitsForRolloutsAndKeepsCanaries(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		const canary = `","replicas":2,"update":{"canary":1,"deadline":"1m"}}`

		tc.completeApp("web", `{"image":"good:1"}`)
		tc.completeApp("shop", `{"image":"good:1`+canary)

		generation := tc.applyApp("web", `{"image":"good:2"}`)
		tc.applyApp("shop", `{"image":"good:2`+canary)
		tc.pause()
		tc.requirePhase(tc.getApp("web").Status.RolloutOf(generation), api.RolloutComplete)

		time.Sleep(2 * time.Minute)

		if failure := tc.resume(); failure != "" {
			t.Fatal(failure)
		}

		if st := tc.getApp("shop").Status; st.Rollout.HeldSince.IsZero() || st.Updated != 1 || st.Ready != 3 {
			t.Errorf("got the status %+v, want a held canary beside two pods", st)
		}
	})
}

func TestPauseLetsRunsEndAndStartsNone(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.completeApp("db", `{"image":"good:1"}`)
		tc.applyJob("report", `{"image":"good:1","schedule":"*/5 * * * *"}`)
		tc.applyJob("migrate", `{"image":"slow:1"}`)
		tc.requestPause(true)
		time.Sleep(time.Minute)

		pause := tc.getPause()
		if !strings.Contains(pause.Message, "run migrate-1") || tc.getApp("db").Status.Ready != 1 {
			t.Fatalf("got %+v, want that db runs until the migration has ended", pause)
		}

		tc.pause()

		if run := tc.getJob("migrate").Status.LastRun(); run.Phase != api.RunSucceeded {
			t.Errorf("the migration is %s, want succeeded", run.Phase)
		}

		report := tc.getJob("report")
		report.Status.Intent = api.NewJobIntent()
		oneOff := api.OneOffRequest{Args: []string{"true"}}
		oneOffPath := client.Path(api.Apps.Info(), tc.ns, "db") + "/one-off"

		_, changed := tc.tryApplyJob("migrate", `{"image":"slow:2"}`)
		_, created := tc.tryApplyJob("seed", `{"image":"good:1"}`)
		_, requested := client.Of(tc.client, api.Jobs).PutPart(tc.ctx, report, "intent")
		command := tc.client.Call(tc.ctx, http.MethodPost, oneOffPath, nil, oneOff, nil)

		for _, err := range []error{changed, created, requested, command} {
			if err == nil || !strings.Contains(err.Error(), api.ResumeCommand(tc.ns)) {
				t.Errorf("got %v, want a refusal with the way out", err)
			}
		}

		tc.applyJob("migrate", `{"image":"slow:1","keep":2}`) // this starts no run
		time.Sleep(11 * time.Minute)
		tc.resume()

		if runs := tc.getJob("report").Status.Runs; len(runs) != 1 || runs[0].Reason != api.ReasonPaused {
			t.Fatalf("got the runs %+v, want only skipped ones", runs)
		}

		tc.waitFor("the schedule goes on", 6*time.Minute, func() bool {
			return tc.getJob("report").Status.LastRun().Phase == api.RunSucceeded
		})
	})
}

func TestResumeSaysWhatNoLongerFits(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.completeApp("db", `{"image":"good:1","memory":"1500Mi","stateful":{},"update":{"deadline":"24h"},
			"mounts":{"/data":{"volume":"data","size":"1Gi"}}}`)
		tc.completeApp("web", `{"image":"good:1"}`)
		tc.pause()

		paused := tc.ns
		tc.ns = "other"
		tc.setNamespace(api.NamespaceSpec{})
		tc.completeApp("big", `{"image":"good:1","memory":"1500Mi"}`)

		tc.ns = paused
		tc.requestPause(false)
		time.Sleep(time.Minute)

		pause := tc.getPause()
		if !strings.HasPrefix(pause.Failure, "app db does not fit") || len(tc.listPodsOf("web")) > 0 {
			t.Fatalf("got %+v, want that db does not fit, and that web waits", pause)
		}

		if _, err := tc.tryApplyJob("migrate", `{"image":"good:1"}`); !api.Is(err, api.Conflict) {
			t.Errorf("got %v, want that no job starts before the apps are back", err)
		}

		tc.waitFor("one app does not keep the others paused for its deadline", 5*time.Minute, func() bool {
			return len(tc.listPodsOf("web")) == 1
		})
	})
}

func TestDeferredReleaseWaitsForRoom(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.completeApp("web", `{"image":"good:1","memory":"1500Mi"}`)
		tc.pause()

		generation := tc.applyApp("web", `{"image":"good:2","memory":"1500Mi"}`)
		paused := tc.ns

		tc.ns = "other"
		tc.setNamespace(api.NamespaceSpec{})
		tc.completeApp("big", `{"image":"good:1","memory":"1500Mi"}`)

		tc.ns = paused
		tc.requestPause(false)
		time.Sleep(time.Minute)
		tc.requirePhase(tc.getApp("web").Status.RolloutOf(generation), api.RolloutInProgress)
	})
}

func TestPausedAppDoesNotWake(t *testing.T) {
	spec := `{"image":"good:1","ports":{"http":"8080"},"scale":{"min":0,"max":1,"idle":"1m"}}`

	runSleepyCluster(t, new(faults), spec, func(tc *testCluster, _ *fakeEdges) {
		tc.waitForSleep(5 * time.Minute)
		tc.pause()
		tc.wakeWeb()
		time.Sleep(time.Minute)

		endpoints, _, err := client.Of(tc.client, api.EndpointSlices).List(tc.ctx, tc.ns, nil)
		isHeld := slices.ContainsFunc(endpoints, func(e *api.Endpoints) bool { return len(e.Spec.HoldPorts) > 0 })

		if err != nil || isHeld || len(tc.listPods()) > 0 {
			t.Fatalf("got the endpoints %+v (%v), want no pod and no hold", endpoints, err)
		}

		tc.resume()
		tc.wakeWeb()
		tc.waitFor("the app wakes", time.Minute, func() bool { return tc.countReady("") == 1 })
	})
}

func TestResumeAvoidsANodeThatWasDrained(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.completeApp("web", `{"image":"good:1"}`)
		node := tc.listPods()[0].Spec.Node

		tc.pause()
		tc.changeNode(node, func(n *api.Node) { n.Spec.Drain = &api.Drain{} })

		if failure := tc.resume(); failure != "" || tc.listPods()[0].Spec.Node == node {
			t.Errorf("got the failure %q, want the app on the other node", failure)
		}
	})
}

func TestCSIDriverKeepsRunning(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.setAllow(api.Allow{Drivers: []string{"disks"}})
		tc.completeApp("disks", `{"image":"good:1","driver":{"name":"disks","role":"controller"}}`)
		tc.pause()
		tc.requireReady("", 1)

		if message := tc.getPause().Message; !strings.Contains(message, "disks") {
			t.Errorf("got the message %q, want that it names the driver", message)
		}
	})
}

func TestPausedNamespaceExpiresOnTime(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.ns = "pr-1"
		tc.setNamespace(api.NamespaceSpec{ExpiresAfter: "10m"})
		tc.completeApp("web", `{"image":"good:1"}`)
		time.Sleep(5 * time.Minute)
		tc.pause()

		tc.waitFor("the namespace is gone", 6*time.Minute, func() bool {
			_, err := client.Of(tc.client, api.Namespaces).Get(tc.ctx, "", tc.ns)
			return api.Is(err, api.NotFound)
		})
	})
}
