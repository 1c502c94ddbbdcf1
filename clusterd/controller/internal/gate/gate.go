// Package gate decides whether a release may go on, by what its pods answer through routes. Its rules are those of
// "How a release is checked" in docs/guides/releases.md, and decision 111 has their reasons.
//
// Each revision has one stored state, api.Rollout.Gate:
//
//	smoke_test ──► analysis ◄──► inconclusive          skipped, accepted: nothing is checked
//	    │           │     └─────┬─────┘
//	    ▼           ▼           ▼
//	smoke_test_   passed      failed
//	failed
//
// Two monitors ask the edges, the reverse proxies that serve routes. One runs the smoke test of the front pages, and
// the other the analysis of real requests. Plans only read their results, and so never wait for a node.
package gate

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

const (
	// shortWait is how long an error must last, so that one unlucky request or a restart of an agent decides nothing.
	shortWait = 10 * time.Second
	// longWait is how long a program may take to start, and how long a rollout waits for more requests.
	longWait = time.Minute
)

// Verdict is what a check has found so far. A larger one is worse.
type Verdict int

// The verdicts. Failed is final.
const (
	Passed Verdict = iota // also without requests
	Inconclusive
	Failed
)

// Results is what the monitors know about the current rollout of an app.
type Results struct {
	SmokeTest SmokeTest
	Analysis  Analysis
}

// Open returns a new rollout with the first state of its revision. The history of the app has all earlier rollouts.
// isAccepted is true if a user has accepted this version after it had failed.
func Open(app *api.App, ro api.Rollout, isAccepted bool) api.Rollout {
	if ro.Gate = app.GateOf(&ro); ro.Gate == api.GateSkipped {
		return ro
	}

	if isAccepted {
		ro.Gate = api.GateAccepted
		return ro
	}

	// No pod of the last healthy revision may be left to ask again.
	if previous := app.Status.History[0]; previous.Phase != api.RolloutRolledBack {
		ro.Baseline = previous.Baseline
	}

	// A revision keeps its state, such as after a change of replicas. Another smoke test would take the visitors from
	// its pods, which may be most of them by now.
	for _, earlier := range app.Status.History {
		if earlier.Phase != api.RolloutSuperseded {
			break
		}

		if earlier.Revision == ro.Revision {
			ro.Gate = app.GateOf(&earlier)
			ro.Checks = earlier.Checks
			ro.InconclusiveSince = earlier.InconclusiveSince

			break
		}
	}

	return ro
}

// Step is what Advance needs to know beside the rollout.
type Step struct {
	Results

	App *api.App
	Now time.Time

	HasNewPod     bool          // a pod of the new revision is ready
	NeedsBaseline bool          // old pods are ready, and the last of them may stop before a new one is
	HasProgressed bool          // more pods are healthy than ever before
	CatchUp       time.Duration // how long a new leader still waits for the first reports of the nodes
}

// Decision is what a rollout does now.
type Decision struct {
	Failure *api.Cause
	Wait    string        // what it waits for, while old pods keep running; "" if it goes on
	Recheck time.Duration // until that wait ends, or 0
}

// Advance is the transition function of the gate, for a rollout in progress of an app behind a route.
func Advance(ro api.Rollout, s Step) (api.Rollout, Decision) {
	switch ro.Gate = s.App.GateOf(&ro); ro.Gate {
	case api.GateSmokeTest:
		return followSmokeTest(ro, s)
	case api.GateAnalysis, api.GateInconclusive:
		return followAnalysis(ro, s)
	default:
		return ro, Decision{}
	}
}

func followSmokeTest(ro api.Rollout, s Step) (api.Rollout, Decision) {
	const wait = "the front pages of its routes"

	test := s.SmokeTest
	if test.rollout != ro.Number { // this plan has started another one
		test = SmokeTest{verdict: Inconclusive}
	}

	switch test.verdict {
	case Failed:
		ro.Gate = api.GateSmokeTestFailed
		return ro, Decision{Failure: new(*test.cause)}
	case Passed:
		ro.Gate = api.GateAnalysis
		ro.Baseline = nil
		ro.Checks = &api.RolloutChecks{
			PassedAt:     s.Now,
			FrontPages:   listResults(test.pages),
			IsUnanswered: test.isUnanswered,
		}
		ro.ProgressAt = s.Now

		return ro, Decision{}
	default:
	}

	// An old pod that stops first cannot be asked later, neither by the next leader nor for the repair after a pause.
	if ro.Baseline == nil && s.NeedsBaseline {
		for _, page := range test.pages {
			ro.Baseline = append(ro.Baseline, api.FrontPage{URL: page.URL, Old: page.Old})
		}
	}

	if left := shortWait - clock.Since(ro.StartedAt, s.Now); s.NeedsBaseline && !test.hasBaseline && left > 0 {
		return ro, Decision{Wait: wait, Recheck: left}
	}

	if s.HasNewPod {
		return ro, Decision{Wait: wait}
	}

	return ro, Decision{}
}

// followAnalysis holds a rollout while its analysis is inconclusive, for a limited time. InconclusiveSince stays set
// after that time, and so prevents another wait until the verdict changes or the rollout has made progress.
func followAnalysis(ro api.Rollout, s Step) (api.Rollout, Decision) {
	a := s.Analysis
	isPending := a.rollout != ro.Number

	switch {
	case !isPending && a.verdict == Failed:
		ro.Gate = api.GateFailed
		return ro, Decision{Failure: new(*a.cause)}
	case isPending && s.CatchUp > 0: // the new pods may have failed all requests while the cluster had no leader
		return ro, Decision{Wait: "the edges to report its requests", Recheck: s.CatchUp}
	}

	isInconclusive := a.verdict == Inconclusive
	if isPending {
		isInconclusive = !ro.InconclusiveSince.IsZero()
	}

	// The first pod of many gets too few requests for a verdict, so each wave has a wait of its own.
	if isInconclusive && (ro.InconclusiveSince.IsZero() || s.HasProgressed) {
		ro.Gate = api.GateInconclusive
		ro.InconclusiveSince = s.Now
	}

	if ro.Gate == api.GateInconclusive {
		if left := max(a.maxWait, longWait) - clock.Since(ro.InconclusiveSince, s.Now); isInconclusive && left > 0 {
			const wait = "more requests, because the new pods have failed or not answered some"
			return ro, Decision{Wait: wait, Recheck: left}
		}

		// The clock of update.deadline has stood still during the wait.
		ro.Gate = api.GateAnalysis
		ro.ProgressAt = ro.ProgressAt.Add(min(s.Now.Sub(ro.InconclusiveSince), s.Now.Sub(ro.ProgressAt)))
	}

	if !isInconclusive {
		ro.InconclusiveSince = time.Time{}
	}

	return ro, Decision{}
}

// Close returns a rollout that completes now with its last state, and with the report for its apply.
func Close(ro api.Rollout, r Results) api.Rollout {
	ro.InconclusiveSince = time.Time{}

	switch {
	case ro.Checks != nil:
		ro.Gate = api.GatePassed
		ro.Checks = r.Analysis.report(ro, r.Analysis.warnings.ofRelease())
	case ro.Gate != api.GateAccepted: // no route leads to the app
		ro.Gate = api.GateSkipped
	}

	return ro
}

// ReportCanary returns the checks of a rollout whose canary waits, or begins to. They change only with their warnings,
// because the numbers would cause a write for each request.
func ReportCanary(ro api.Rollout, r Results) *api.RolloutChecks {
	a := r.Analysis
	warning := a.warnings.ofCanary()

	// The next leader must not erase the warnings of a canary that has no visitors at the moment.
	hasNews := warning != api.Deref(ro.Checks).Warning && (warning != "" || a.total.Requests > 0)
	if ro.HeldSince.IsZero() || hasNews {
		return a.report(ro, warning)
	}

	return ro.Checks
}

// FindExposure returns since when visitors reach the pods of a rollout in progress, or zero if they always have. A pod
// whose smoke test takes all of healthy_for would otherwise replace the old one without having served a request.
func FindExposure(app *api.App, ro *api.Rollout, now time.Time) time.Time {
	switch {
	case ro.Phase != api.RolloutInProgress:
	case app.GateOf(ro) == api.GateSmokeTest:
		return now
	case ro.Checks != nil:
		return ro.Checks.PassedAt.Add(-slowInterval) // a smoke test that passes at once must not make a release longer
	}

	return time.Time{}
}
