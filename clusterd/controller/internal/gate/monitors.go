package gate

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

const (
	// The edges are asked every fastInterval while an apply waits for their answer. slowInterval is for a front page
	// that has failed, and for a canary that has waited for a while.
	fastInterval = 250 * time.Millisecond
	slowInterval = time.Second
	// intervalPerNode slows the questions to all edges in a large cluster.
	intervalPerNode = 2 * time.Millisecond
)

var (
	smokeTestedApps = reconcile.NewSubset(api.Apps, isInSmokeTest)
	analyzedApps    = reconcile.NewSubset(api.Apps, isInAnalysis)
)

func isInSmokeTest(app *api.App) bool { return isInState(app, api.GateSmokeTest) }

func isInAnalysis(app *api.App) bool { return isInState(app, api.GateAnalysis, api.GateInconclusive) }

func isInState(app *api.App, states ...api.GateState) bool {
	ro := &app.Status.Rollout
	return ro.Phase == api.RolloutInProgress && !app.Status.IsPaused() && slices.Contains(states, app.GateOf(ro))
}

// Monitors runs the smoke tests and the analyses of all rollouts.
type Monitors struct {
	Plans        *reconcile.Trigger // gets the apps that have new results
	IsRouted     func(*reconcile.Snapshot, *api.App) bool
	MayStopFirst func(*api.App) bool // the last old pod can stop before a new one is ready

	smokeTests sync.Map // api.Ref -> SmokeTest
	analyses   atomic.Pointer[map[api.Ref]Analysis]
	askedAt    time.Time // for the analyses
}

// NewLoops returns one loop with a key for each smoke test, and one with a single key for all analyses.
func (m *Monitors) NewLoops() []reconcile.Loop {
	listSmokeTested := func(snap *reconcile.Snapshot, _ api.Any) []api.Ref {
		return reconcile.ListRefs(api.Apps, smokeTestedApps.List(snap, "")...)
	}

	all := api.Apps.Ref("", "")
	ifAnyIsAnalyzed := func(snap *reconcile.Snapshot, _ api.Any) []api.Ref {
		return reconcile.If(!analyzedApps.IsEmpty(snap), all)
	}

	return []reconcile.Loop{{
		Name:    "front-pages",
		Workers: 8,
		Watch: []reconcile.Source{
			reconcile.Each(api.Apps), // its status counts the ready pods
			reconcile.OnKind(api.Services, listSmokeTested),
			reconcile.OnKind(api.Routes, listSmokeTested),
		},
		Reconcile: m.runSmokeTest,
	}, {
		Name: "requests",
		Watch: []reconcile.Source{
			reconcile.OnKind(api.Apps, ifAnyIsAnalyzed),
			reconcile.OnKind(api.Services, ifAnyIsAnalyzed),
			reconcile.OnKind(api.Routes, ifAnyIsAnalyzed),
		},
		Reconcile: reconcile.WithoutWorker("edges", m.runAnalyses),
	}}
}

// Read returns the results for the current rollout of an app.
func (m *Monitors) Read(app *api.App) Results {
	ro := &app.Status.Rollout
	r := Results{
		SmokeTest: SmokeTest{appUID: app.Meta.UID, rollout: ro.Number, verdict: Inconclusive, pages: ro.Baseline},
	}

	stored, _ := m.smokeTests.Load(app.Ref())
	if t, _ := stored.(SmokeTest); t.appUID == app.Meta.UID && t.rollout == ro.Number {
		r.SmokeTest = t
	}

	if a := api.Deref(m.analyses.Load())[app.Ref()]; a.appUID == app.Meta.UID && a.rollout == ro.Number {
		r.Analysis = a
	}

	return r
}

// release is what the checks know about a rollout and the pods of its app.
type release struct {
	app                  *api.App
	pods                 []*api.Pod
	hasNewPod, hasOldPod bool // a ready one
}

func readRelease(snap *reconcile.Snapshot, app *api.App) release {
	r := release{app: app, pods: reconcile.By(snap, api.Pods, "app", app.Meta.Namespace, app.Meta.Name)}

	for _, pod := range r.pods {
		if pod.Status.Ready && !pod.Meta.IsDeleting() && !pod.Status.Phase.HasEnded() {
			r.hasNewPod = r.hasNewPod || r.isNew(pod)
			r.hasOldPod = r.hasOldPod || !r.isNew(pod)
		}
	}

	return r
}

func (r release) isNew(pod *api.Pod) bool { return pod.Spec.Revision == r.app.Status.Rollout.Revision }

// maxStartTime returns how long new pods may give no answer. Without an old pod, a rollback would double the outage
// of a program that is only slow to start, or migrates its data.
func (r release) maxStartTime() time.Duration {
	if r.hasOldPod {
		return longWait
	}

	return max(longWait, api.Deref(r.app.Effective.Update).Deadline.D())
}

// newCause returns the cause of a failed check. It blames the named pod, or any new one if the name is "". A name from
// an edge must not lead to the log of another app.
func (r release) newCause(podName, message string) *api.Cause {
	cause := &api.Cause{Reason: api.ReasonRequestsFailed, Message: message}

	for _, pod := range r.pods {
		if r.isNew(pod) && (podName == "" || pod.Meta.Name == podName) {
			cause.Pod = pod.Meta.Name
			cause.Node = pod.Spec.Node
			cause.Facts = pod.Status.Facts
			explain.BlameOOMKills(cause, pod)

			break
		}
	}

	return cause
}
