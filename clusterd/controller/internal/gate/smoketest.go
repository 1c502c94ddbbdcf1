package gate

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// SmokeTest compares how an old and a new pod answer the front pages of their routes, before visitors get the new one.
type SmokeTest struct {
	appUID  string
	rollout int64 // its number
	verdict Verdict
	cause   *api.Cause      // only if it has failed
	pages   []api.FrontPage // with the last result of each pod

	hasBaseline  bool // an edge has answered once, so the old pods need not stay for that
	isUnanswered bool // it has passed only because no edge answers

	since   map[symptom]time.Time // when each was first seen
	heardAt time.Time             // of the last result of a new pod, or else of the first question about one
	nextAt  time.Time
}

// symptom is something wrong with one page. Each has a clock of its own: a program may first refuse connections, and
// then answer 500 for a moment.
type symptom struct {
	url      string
	isOld    bool // it is the old pod that fails
	patience time.Duration
}

// runSmokeTest asks for the front pages of one app, if that is due.
func (m *Monitors) runSmokeTest(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	app := reconcile.Get(r.Snapshot, api.Apps, r.Ref.Namespace, r.Ref.Name)
	if app == nil || !isInSmokeTest(app) || !m.IsRouted(r.Snapshot, app) {
		if _, wasRunning := m.smokeTests.LoadAndDelete(r.Ref); wasRunning {
			m.Plans.Enqueue(r.Ref) // its last route may be gone, which wakes no plan
		}

		return 0, nil
	}

	test, rel := m.Read(app).SmokeTest, readRelease(r.Snapshot, app)

	switch needsBaseline := m.MayStopFirst(app) && !test.hasBaseline; {
	case test.verdict != Inconclusive:
		return 0, nil
	case !rel.hasNewPod && !needsBaseline:
		// One write can make a new pod ready and an old one unready, which leaves the status of the app as it is.
		return slowInterval, nil
	case time.Now().Before(test.nextAt):
		return time.Until(test.nextAt), nil
	}

	var pages []api.FrontPage

	err := r.Await(ctx, "edges", func(ctx context.Context) (err error) {
		pages, err = r.Client.CompareFrontPages(ctx, r.Ref, app.Status.Rollout.Revision)
		return err
	})
	if err != nil {
		r.Log.Warn("front pages not compared", "ref", r.Ref, "error", err)
	}

	test = test.next(rel, pages, err == nil, time.Now())

	m.smokeTests.Store(r.Ref, test)
	m.Plans.Enqueue(r.Ref)

	return max(time.Until(test.nextAt), fastInterval), nil
}

// next returns the test after one question to an edge.
func (t SmokeTest) next(rel release, pages []api.FrontPage, isAnswered bool, now time.Time) SmokeTest {
	hasResult := slices.ContainsFunc(pages, func(page api.FrontPage) bool { return page.New.WasAsked() })
	if hasResult || (rel.hasNewPod && t.heardAt.IsZero()) {
		t.heardAt = now
	}

	t.hasBaseline = t.hasBaseline || isAnswered

	// The program sees these requests, so only an edge that does not have the new pod yet is asked again quickly.
	if hasResult || !isAnswered {
		t.nextAt = now.Add(slowInterval)
	}

	if len(pages) > 0 {
		t = t.judgePages(rel, pages, now)
	}

	// A page that is known to be broken must not pass because an agent restarts.
	patience := shortWait
	if slices.ContainsFunc(t.pages, func(page api.FrontPage) bool { return page.New.WasAsked() }) {
		patience = longWait
	}

	if !hasResult {
		t.verdict, t.cause = Inconclusive, nil
	}

	switch {
	case hasResult || !rel.hasNewPod:
	case isAnswered && len(t.pages) == 0: // no edge runs, or no route has a front page
		t.verdict = Passed
	case now.Sub(t.heardAt) > patience: // edges that are down must not stop all releases
		t.verdict, t.isUnanswered = Passed, len(pages) == 0
	}

	return t
}

// judgePages returns the test with new results, and with the worst verdict of all pages. A pod that could not be asked
// keeps its last result: it may have stopped first, or the edge may not have it.
func (t SmokeTest) judgePages(rel release, pages []api.FrontPage, now time.Time) SmokeTest {
	since := map[symptom]time.Time{}
	maps.Copy(since, t.since)

	measure := func(s symptom) time.Duration {
		since[s] = cmp.Or(since[s], now)
		return now.Sub(since[s])
	}

	t.verdict = Passed

	for i, page := range pages {
		last := findPage(t.pages, page.URL)
		page.Old = cmp.Or(page.Old, last.Old)
		page.New = cmp.Or(page.New, last.New)
		page.Pod = cmp.Or(page.Pod, last.Pod)

		// Among the many tries for a broken page, one error of the old pod must not pass for an outage.
		oldFails, worst := symptom{url: page.URL, isOld: true}, Failed
		if page.Old.IsServed() || !last.Old.IsServed() {
			delete(since, oldFails)
		} else if measure(oldFails) < shortWait {
			page.Old, worst = last.Old, Inconclusive
		}

		pages[i] = page

		verdict, patience := judgePage(rel, page)
		if patience > 0 && measure(symptom{url: page.URL, patience: patience}) < patience {
			verdict = Inconclusive
		}

		if t.verdict = max(t.verdict, min(verdict, worst)); t.verdict == Failed && t.cause == nil {
			t.cause = rel.newCause(page.Pod, fmt.Sprintf(
				"the new pods fail the front page %s (%s), which the previous ones answer with %s",
				page.URL, page.New, page.Old))
		}
	}

	t.pages, t.since = pages, since

	return t
}

// judgePage returns the verdict about a page if its results last for patience. What passes may still get a warning.
func judgePage(rel release, page api.FrontPage) (v Verdict, patience time.Duration) {
	got, old := page.New, page.Old

	// A proxy in the pod answers 502 or 504 until the program listens.
	isStarting := (got.Reason != "" && got.Reason != api.ReasonRedirectLoop) ||
		(http.StatusBadGateway <= got.Status && got.Status <= http.StatusGatewayTimeout)

	switch {
	case page.IsMuchSlower(): // the first request of a JVM loads its classes
		return Passed, slowInterval
	case got.IsServed(), !got.WasAsked(), got.String() == old.String():
		return Passed, 0
	case isStarting && (old.IsServed() || isRefusal(old)):
		return Failed, rel.maxStartTime()
	case !old.WasAsked() && !isStarting:
		return Passed, 0
	case !old.IsServed():
		// A release may be the repair of an outage, and an API need not have a front page. The wait only keeps the
		// errors of a start from becoming a warning.
		return Passed, shortWait
	case got.Status == http.StatusUnauthorized, isRefusal(got) && hasHealthCheckLeft(rel.app, page):
		return Passed, 0
	case got.Status == http.StatusNotFound: // as application servers such as WildFly answer while they deploy
		return Failed, longWait
	}

	return Failed, shortWait
}

func isRefusal(r api.PageResult) bool {
	return http.StatusBadRequest <= r.Status && r.Status < http.StatusInternalServerError
}

// hasHealthCheckLeft reports whether the previous version had its health check on a page, and this one has not. The
// user then knows that the page has moved.
func hasHealthCheckLeft(app *api.App, page api.FrontPage) bool {
	isOnPage := func(spec api.AppSpec) bool {
		checked, _, _ := strings.Cut(api.Deref(spec.Health.Readiness()).HTTP, "?")

		return slices.ContainsFunc([]string{page.URL, page.Old.Location}, func(url string) bool {
			_, path, _ := strings.Cut(url, "/")
			return url != "" && checked == "/"+path
		})
	}

	previous, _ := app.ReadSpec(app.Status.LastHealthy())

	return isOnPage(previous) && !isOnPage(app.Effective)
}

// listResults returns the pages of a test that has passed, as they are stored.
func listResults(pages []api.FrontPage) (results []api.FrontPage) {
	for _, page := range pages {
		// A server that speaks only gRPC breaks the connection in every version, and has no front page.
		isBrokenInBoth := page.New.Reason == page.Old.Reason && page.New.Reason != api.ReasonRedirectLoop
		if page.New.Status != 0 || (page.New.WasAsked() && !isBrokenInBoth) {
			results = append(results, page)
		}
	}

	return results
}

// findPage returns the page with a URL, or a zero one.
func findPage(pages []api.FrontPage, url string) api.FrontPage {
	if i := slices.IndexFunc(pages, func(page api.FrontPage) bool { return page.URL == url }); i >= 0 {
		return pages[i]
	}

	return api.FrontPage{}
}
