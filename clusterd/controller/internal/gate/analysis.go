package gate

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Analysis is how a revision answers the requests of visitors, compared with the others.
type Analysis struct {
	appUID  string
	rollout int64 // its number, or 0 until the edges have answered this leader
	verdict Verdict
	cause   *api.Cause    // only if it has failed
	maxWait time.Duration // only while new pods do not answer: how long the rollout must be able to wait for them

	total    api.ResponseCount // of the new revision
	warnings warnings
	warnedAt time.Time // when the warnings of a waiting canary have last changed

	unreachable int // edges that have not answered
}

// warnings has what an analysis tells the user, by kind.
type warnings struct {
	failures, clientErrors string
	retries, proxy         string // normal in a good release, so they are only said while a person decides
}

func (w warnings) ofRelease() string { return joinWarnings(w.failures, w.clientErrors) }

func (w warnings) ofCanary() string { return joinWarnings(w.ofRelease(), w.retries, w.proxy) }

func (w warnings) listKinds() [4]bool {
	return [...]bool{w.failures != "", w.clientErrors != "", w.retries != "", w.proxy != ""}
}

func joinWarnings(texts ...string) string {
	return strings.Join(slices.DeleteFunc(texts, func(text string) bool { return text == "" }), "; ")
}

// report returns the checks of a rollout with its requests so far.
func (a Analysis) report(ro api.Rollout, warning string) *api.RolloutChecks {
	if ro.Checks == nil || a.rollout != ro.Number {
		return ro.Checks
	}

	checks := *ro.Checks // snapshots share it
	checks.Requests, checks.Failed, checks.Warning = a.total.Requests, a.total.Failed, warning

	return &checks
}

// runAnalyses asks all edges about all rollouts at once.
func (m *Monitors) runAnalyses(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	snap := r.Snapshot

	apps := slices.DeleteFunc(analyzedApps.List(snap, ""), func(app *api.App) bool { return !m.IsRouted(snap, app) })
	if len(apps) == 0 {
		m.analyses.Store(nil)
		return 0, nil
	}

	interval := slowInterval

	for _, app := range apps {
		if held := app.Status.Rollout.HeldSince; held.IsZero() || time.Since(held) < longWait {
			interval = fastInterval
		}
	}

	interval = max(interval, time.Duration(len(snap.Nodes()))*intervalPerNode)

	// Each change of such an app calls this, and must not cause another question to all edges.
	if left := interval - time.Since(m.askedAt); left > 0 {
		return left, nil
	}

	m.askedAt = time.Now()

	responses, unreachable, err := r.Client.ReadResponses(ctx, reconcile.ListRefs(api.Apps, apps...))
	if err != nil {
		return 0, err
	}

	analyses := map[api.Ref]Analysis{}

	var changed []api.Ref

	for _, app := range apps {
		last := m.Read(app).Analysis
		next := analyze(readRelease(snap, app), responses[app.Ref()], api.Now())
		next.unreachable = unreachable

		// An edge that has stopped answering may be the one that has seen the errors. So while more edges are silent
		// than at the last verdict, only a worse one replaces it.
		mayMissErrors := unreachable > last.unreachable && next.verdict <= last.verdict

		switch {
		case last.verdict == Failed || mayMissErrors:
			next = last
		case next.verdict != Failed && !app.Status.Rollout.HeldSince.IsZero():
			next.warnings, next.warnedAt = updateWarnings(last, next.warnings, time.Now())
		}

		analyses[app.Ref()] = next

		if next.rollout != last.rollout || next.verdict != last.verdict || next.warnedAt != last.warnedAt {
			changed = append(changed, app.Ref())
		}
	}

	m.analyses.Store(&analyses)
	m.Plans.Enqueue(changed...)

	return interval, nil
}

// updateWarnings returns the warnings of a canary that waits, and when they have changed. Each change is a write of the
// app, so new numbers alone are taken once a minute.
func updateWarnings(last Analysis, w warnings, now time.Time) (warnings, time.Time) {
	// Edges forget after three minutes, and the person who decides may look the next morning.
	w.failures = cmp.Or(w.failures, last.warnings.failures)
	w.clientErrors = cmp.Or(w.clientErrors, last.warnings.clientErrors)
	w.retries = cmp.Or(w.retries, last.warnings.retries)

	if w.listKinds() == last.warnings.listKinds() && now.Sub(last.warnedAt) < longWait {
		return last.warnings, last.warnedAt
	}

	return w, now
}

// analyze returns the analysis of a release. items are the responses of its app.
func analyze(rel release, items []api.Responses, now time.Time) Analysis {
	st := &rel.app.Status

	// Earlier requests belong to an earlier attempt, or to a pod that was still starting.
	age := int(now.Unix()-api.Deref(st.Rollout.Checks).PassedAt.Unix()) + 1
	t := sortTraffic(items, st.Rollout.Revision, api.Deref(st.LastHealthy()).Revision, age)

	a := Analysis{appUID: rel.app.Meta.UID, rollout: st.Rollout.Number, total: t.own.sum(len(t.own))}

	errorRates := t.compareErrors(rel.hasOldPod)
	a.verdict = errorRates.verdict
	a.warnings = t.listWarnings(a.verdict)

	if a.verdict == Failed {
		a.cause = rel.newCause(t.examples.LastFailure.Pod, fmt.Sprintf(
			"%d of %d requests to the new pods failed (%s), compared with %d of %d to the others",
			errorRates.own.Failed, errorRates.own.Requests, t.examples.LastFailure,
			errorRates.others.Failed, errorRates.others.Requests))

		return a
	}

	limit := rel.maxStartTime()

	if verdict := t.judgeAvailability(rel.hasOldPod, limit); verdict != Passed {
		a.verdict = verdict
		a.maxWait = limit + shortWait // the verdict must arrive before old pods stop
	}

	// Each pod is unavailable while it works on its first request, which deserves no warning.
	if a.maxWait > 0 && t.examples.UnavailableSeconds > int(shortWait.Seconds()) {
		a.warnings.failures = cmp.Or(a.warnings.failures, "a new pod has answered no request, or only with 503")
	}

	if a.verdict == Failed {
		a.cause = rel.newCause("", fmt.Sprintf(
			"the new pods have answered no request for %.0f seconds, or only with 503. "+
				"If they need more time to start, declare a health check that waits for that", limit.Seconds()))
	}

	return a
}

// listWarnings returns what the user should know about the requests. verdict is that of the error rates.
func (t *traffic) listWarnings(verdict Verdict) (w warnings) {
	own, healthy := t.own.sum(len(t.own)), t.healthy.sum(len(t.healthy))

	// Edges excuse the new revision for a page that fails in both, so a second fault may not raise it above the others.
	hasOwnFault := min(own.Failed, own.Retried) >= minRequests && errorRate(own) >= minExcess

	// If most requests fail, the route is down, whichever revision is to blame.
	if verdict != Passed || hasOwnFault || isMostlyFailing(own) || failsClearlyMore(own, healthy) {
		w.failures = fmt.Sprintf("%d of %d requests to the new pods failed (%s)",
			own.Failed, own.Requests, t.examples.LastFailure)

		if healthy.Requests > 0 {
			w.failures += fmt.Sprintf(", compared with %d of %d to the previous ones", healthy.Failed, healthy.Requests)
		}
	}

	refused := api.ResponseCount{Requests: own.Requests, Failed: own.ClientErrors}
	refusedBefore := api.ResponseCount{Requests: healthy.Requests, Failed: healthy.ClientErrors}

	if healthy.Requests > 0 && failsClearlyMore(refused, refusedBefore) {
		w.clientErrors = fmt.Sprintf("the new pods refused %d of %d requests (%s), and the previous ones %d of %d",
			refused.Failed, refused.Requests, t.examples.LastClientError,
			refusedBefore.Failed, refusedBefore.Requests)
	}

	if own.Retried > 0 {
		w.retries = fmt.Sprintf("the previous pods answered %d requests in place of the new ones (%s), "+
			"so visitors see those errors only after the promotion", own.Retried, t.examples.LastRetried)
	}

	all := own.Plus(t.others.sum(t.age))
	if 2*all.Spread > all.Requests || (countBits(all.Clients) < minSpread && all.Requests > minRequests) {
		w.proxy = "most requests come from one or a few addresses. If that is a load balancer, set trusted_proxies, " +
			"and let it name its visitors in X-Forwarded-For or, with proxy_protocol, by the PROXY protocol"
	}

	return w
}
