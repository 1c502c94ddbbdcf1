package app

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/verdict"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// Before a new revision gets the requests of visitors, an edge asks it and the old one for the front pages of their
// routes. That needs no traffic. Edges withhold the new pods until Rollout.Checks is set, see decision 111.

const (
	// frontPageInterval is the longest time between two questions. The first ones follow each other faster, because
	// the edge may not have had the new pod yet.
	frontPageInterval    = time.Second
	minFrontPageInterval = 50 * time.Millisecond
	// maxBaselineWait is how long an old pod that stops first keeps running for the question about its front page.
	maxBaselineWait = 5 * time.Second
	// maxEdgeSilence is how long no edge may report about the new pod. Edges that are down must not stop all releases.
	maxEdgeSilence = 10 * time.Second
	// maxResultChanges is how often a page may start its patience anew. A program may first refuse connections, then
	// answer 503, and then 404, but one that alternates must not keep the rollout waiting.
	maxResultChanges = 5
	// maxOldFailures is how often in a row an old pod that has served a page must fail it to show an outage.
	maxOldFailures = 3
)

// frontPageMonitor compares the front pages of rollouts. It has a loop of its own, so that a slow page delays no plan.
type frontPageMonitor struct {
	plans  *reconcile.Trigger
	checks sync.Map // api.Ref -> frontPageCheck
}

// frontPageCheck is the state of the comparison for one rollout.
type frontPageCheck struct {
	workload.FrontPageVerdict

	appUID  string
	streaks map[string]streak // by URL
	beganAt time.Time         // of the first question about a new pod
	heardAt time.Time         // of the last result of a new pod, or else beganAt
	nextAt  time.Time
}

// streak is how long a page has had the same result at the new pod.
type streak struct {
	since          time.Time
	tries, changes int
	oldFailures    int // in a row, of an old pod that had served it
}

func awaitsFrontPages(snap *reconcile.Snapshot, app *api.App) bool {
	return app != nil && isJudged(app) && app.Status.Rollout.Checks == nil && isRouted(snap, app)
}

func (m *frontPageMonitor) newLoop() reconcile.Loop {
	listAwaiting := func(snap *reconcile.Snapshot, _ api.Any) []api.Ref {
		return reconcile.ListRefs(api.Apps, judgedApps.List(snap, "")...)
	}

	return reconcile.Loop{
		Name:    "front-pages",
		Workers: 8,
		Watch: []reconcile.Source{
			reconcile.Each(api.Apps), // its status counts the ready pods
			reconcile.OnKind(api.Services, listAwaiting),
			reconcile.OnKind(api.Routes, listAwaiting),
		},
		Reconcile: m.compare,
	}
}

// find returns the state of the current rollout of an app.
func (m *frontPageMonitor) find(app *api.App) frontPageCheck {
	stored, _ := m.checks.Load(app.Ref())
	if c, _ := stored.(frontPageCheck); c.appUID == app.Meta.UID && c.Rollout == app.Status.Rollout.Number {
		return c
	}

	c := frontPageCheck{appUID: app.Meta.UID}
	c.Rollout, c.Level = app.Status.Rollout.Number, verdict.Suspicious
	c.Pages = app.Status.Rollout.Baseline

	return c
}

// compare asks for the front pages of one app, if that is due.
func (m *frontPageMonitor) compare(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	app := reconcile.Get(r.Snapshot, api.Apps, r.Ref.Namespace, r.Ref.Name)
	if !awaitsFrontPages(r.Snapshot, app) {
		if _, wasAwaiting := m.checks.LoadAndDelete(r.Ref); wasAwaiting {
			m.plans.Enqueue(r.Ref) // its last route may be gone, which wakes no plan
		}

		return 0, nil
	}

	check := m.find(app)
	pods := reconcile.By(r.Snapshot, api.Pods, "app", app.Meta.Namespace, app.Meta.Name)
	hasNewPod := len(workload.Ready(newPodSets(pods, app.Status.Rollout.Revision).current)) > 0

	switch needsBaseline := mayStopFirst(app) && !check.HasBaseline; {
	case check.Level != verdict.Suspicious:
		return 0, nil
	case !hasNewPod && !needsBaseline:
		// One write can make a new pod ready and an old one unready, which leaves the status of the app as it is.
		return frontPageInterval, nil
	case time.Now().Before(check.nextAt):
		return time.Until(check.nextAt), nil
	}

	if hasNewPod && check.beganAt.IsZero() {
		check.beganAt, check.heardAt = time.Now(), time.Now()
	}

	var pages []api.FrontPage

	err := r.Await(ctx, "edges", func(ctx context.Context) (err error) {
		pages, err = r.Client.CompareFrontPages(ctx, r.Ref, app.Status.Rollout.Revision)
		return err
	})
	if err != nil {
		r.Log.Warn("front pages not compared", "ref", r.Ref, "error", err)
	}

	hasResult := check.update(pages)
	check.HasBaseline = check.HasBaseline || err == nil

	// A page that is known to be broken must not pass because an agent restarts.
	isBroken := slices.ContainsFunc(check.Pages, func(page api.FrontPage) bool {
		return page.Old.IsServed() && page.New.WasAsked() && !page.New.IsServed()
	})

	switch silence := time.Since(check.heardAt); {
	case !hasNewPod:
	case hasResult:
		check.judge(summarizeRollout(app, pods, api.Now()), pods)
	case err == nil && len(check.Pages) == 0: // no edge runs, or no route has a front page
		check.Level = verdict.NoWorse
	case silence > maxRequestsWait || (silence > maxEdgeSilence && !isBroken):
		check.Level, check.IsUnanswered = verdict.NoWorse, len(pages) == 0
	}

	if hasNewPod || err != nil {
		check.nextAt = time.Now().Add(min(minFrontPageInterval+time.Since(check.beganAt), frontPageInterval))
	}

	if c := check.Cause; c != nil {
		_ = r.Await(ctx, "logs", func(ctx context.Context) error { // fails only with ctx
			c.Log = readLogTail(ctx, r, app.Meta.Namespace, c.Pod)
			return nil
		})
	}

	m.checks.Store(r.Ref, check)
	m.plans.Enqueue(r.Ref)

	return max(time.Until(check.nextAt), minFrontPageInterval), nil
}

// update takes in an answer, and reports whether it has a result of a new pod. A pod that could not be asked keeps its
// last result: it may have stopped first, or the edge may not have it.
func (c *frontPageCheck) update(pages []api.FrontPage) (hasResult bool) {
	if len(pages) == 0 {
		return false
	}

	streaks := map[string]streak{}

	for i, page := range pages {
		var last api.FrontPage
		if j := slices.IndexFunc(c.Pages, func(p api.FrontPage) bool { return p.URL == page.URL }); j >= 0 {
			last = c.Pages[j]
		}

		s := c.streaks[page.URL]

		if page.New.WasAsked() {
			if page.New.String() != last.New.String() && s.changes < maxResultChanges {
				s.since, s.tries = time.Now(), 0
				s.changes++
			}

			s.tries++
			c.heardAt, hasResult = time.Now(), true
		}

		// Among the many tries for a broken page, one error of the old pod must not pass for an outage.
		if !page.Old.WasAsked() || page.Old.IsServed() || !last.Old.IsServed() {
			s.oldFailures = 0
		} else if s.oldFailures++; s.oldFailures < maxOldFailures {
			page.Old = last.Old
		}

		streaks[page.URL] = s
		pages[i].Old = cmp.Or(page.Old, last.Old)
		pages[i].New = cmp.Or(page.New, last.New)
		pages[i].Pod = cmp.Or(page.Pod, last.Pod)
	}

	c.Pages, c.streaks = pages, streaks

	return hasResult
}

// judge sets the level to the worst of all pages. pods are those of the app.
func (c *frontPageCheck) judge(ro verdict.Rollout, pods []*api.Pod) {
	c.Level = verdict.NoWorse

	for _, page := range c.Pages {
		s := c.streaks[page.URL]

		level := verdict.JudgeFrontPage(ro, page, s.tries, time.Since(s.since))
		if s.oldFailures > 0 {
			level = min(level, verdict.Suspicious)
		}

		if !page.New.WasAsked() || level <= c.Level {
			continue
		}

		if c.Level = level; level == verdict.Worse {
			c.Cause = &api.Cause{
				Reason: api.ReasonRequestsFailed,
				Message: fmt.Sprintf("the new pods fail the front page %s (%s), which the previous ones answer with %s",
					page.URL, page.New, page.Old),
			}
			blamePod(c.Cause, pods, func(pod *api.Pod) bool { return pod.Meta.Name == page.Pod })
		}
	}
}

// blamePod names the first matching pod in a cause. A name from an edge must not lead to the log of another app, so
// pods are those of the app.
func blamePod(cause *api.Cause, pods []*api.Pod, matches func(*api.Pod) bool) {
	if i := slices.IndexFunc(pods, matches); i >= 0 {
		cause.Pod = pods[i].Meta.Name
		cause.Node = pods[i].Spec.Node
		explain.BlameOOMKills(cause, pods[i])
	}
}

// isWithheld reports whether the edges keep visitors from the pods of a rollout, until its front pages have passed.
func isWithheld(app *api.App, ro *api.Rollout, s workload.State) bool {
	return s.IsRouted && ro.Phase == api.RolloutInProgress && ro.Checks == nil && api.IsJudged(app, ro)
}

// findExposure returns since when visitors reach the pods of a rollout in progress, or zero if they always have.
// A pod that was withheld for all of healthy_for would otherwise replace the old one without having served a request.
func findExposure(app *api.App, ro *api.Rollout, s workload.State) time.Time {
	const usualCheck = time.Second // which must not make each release longer

	switch {
	case isWithheld(app, ro, s):
		return s.Now
	case ro.Checks != nil && ro.Phase == api.RolloutInProgress:
		return ro.Checks.PassedAt.Add(-usualCheck)
	}

	return time.Time{}
}

// followFrontPages applies the verdict about the front pages to the rollout. It finds a failure if one is broken.
func followFrontPages(s situation) (api.Rollout, assessment) {
	ro := s.rollout
	if !isWithheld(s.goal.app, &ro, s.state) {
		return ro, assessment{}
	}

	v := s.state.FrontPages
	if v.Rollout != ro.Number { // this plan has started another one
		v = workload.FrontPageVerdict{Level: verdict.Suspicious}
	}

	switch v.Level {
	case verdict.Worse:
		return ro, assessment{failure: v.Cause}
	case verdict.NoWorse:
		// A server that speaks only gRPC breaks the connection in every version, and has no front page.
		isNoPage := func(page api.FrontPage) bool {
			isBrokenInBoth := page.New.Reason == page.Old.Reason && page.New.Reason != api.ReasonRedirectLoop
			return !page.New.WasAsked() || (page.New.Status == 0 && isBrokenInBoth)
		}

		ro.Baseline = nil
		ro.Checks = &api.RolloutChecks{
			PassedAt:     s.now,
			FrontPages:   slices.DeleteFunc(slices.Clone(v.Pages), isNoPage),
			IsUnanswered: v.IsUnanswered,
		}
		ro.ProgressAt = s.now

		return ro, assessment{}
	}

	// An old pod that stops first cannot be asked later, neither by the next leader nor for the repair after a pause.
	if ro.Baseline == nil && mayStopFirst(s.app) {
		for _, page := range v.Pages {
			ro.Baseline = append(ro.Baseline, api.FrontPage{URL: page.URL, Old: page.Old})
		}
	}

	left := maxBaselineWait - s.now.Sub(ro.StartedAt)
	if !v.HasBaseline && left > 0 && mayStopFirst(s.app) && len(workload.Ready(s.pods.outdated)) > 0 {
		return ro, assessment{awaitsRequests: true, recheck: left}
	}

	return ro, assessment{awaitsRequests: len(workload.Ready(s.pods.current)) > 0}
}

// withRequestCounts returns the checks of a rollout whose front pages have passed with its requests so far, for the
// apply that ends now.
func withRequestCounts(ro api.Rollout, v workload.RequestVerdict) *api.RolloutChecks {
	if ro.Checks == nil || v.Rollout != ro.Number {
		return ro.Checks
	}

	checks := *ro.Checks // snapshots share it
	checks.Requests, checks.Failed, checks.Doubt = v.Requests, v.Failed, v.Doubt

	return &checks
}
