package notification

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// A notification sends the problems of the cluster to a webhook. It tracks each one as an alert in its status:
//  1. The alert becomes Due when its problem has lasted for alertAfter.
//  2. It changes from Due to Sent when the "firing" notice is delivered.
//  3. If the problem then becomes an outage, or stops being one, ChangedAt records when. A change that lasts for
//     alertAfter is stored in the alert. Only a change to an outage makes it Due again.
//  4. If the problem disappears, ClearedAt records when. The alert is over once the problem has stayed away for long
//     enough, or its object is deleted. It is then dropped, after a last notice if it was sent.

const (
	// alertAfter is how long a problem must last until it is sent.
	alertAfter = 2 * time.Minute
	// resolveAfter is how long a problem must stay away to end. After crashes it is the default of
	// restart.reset_after: a container that fails within that time is still in its crash loop.
	resolveAfter        = time.Minute
	resolveCrashesAfter = 10 * time.Minute
)

// Limits of the alerts in a status. No team can use up the share of the machines or of the other teams.
const (
	maxClusterAlerts    = 50
	maxAlertsOfTeam     = 25 // of one namespace
	maxAlertsOfAllTeams = 200
)

// state is what a notification knows of the cluster.
type state struct {
	self      api.Ref // the notification
	alerts    []api.Alert
	problems  []api.Finding
	undecided map[api.Ref]bool // see explain.Report
	gone      map[api.Ref]bool // objects of alerts that are deleted
}

// limitTo returns the state with the problems of a report in the namespaces of a notification. The alerts of a
// namespace that was removed end without a message: they are not resolved, and the webhook may now belong to another
// team.
func (s state) limitTo(spec api.NotificationSpec, report explain.Report) state {
	// The notification's own alert says that problems were left out. It is kept whatever the namespaces are.
	isShown := func(object api.Ref) bool { return object == s.self || spec.Includes(object.Namespace) }
	isForeign := func(p api.Finding) bool { return !isShown(p.Object) }

	s.alerts = slices.DeleteFunc(slices.Clone(s.alerts), func(a api.Alert) bool { return isForeign(a.Problem) })
	s.problems = slices.DeleteFunc(append(report.SelectProblems(isShown), report.Rollbacks...), isForeign)
	s.undecided = report.Undecided

	return s
}

// noticeState is what a message says about a problem.
type noticeState string

const (
	firing   noticeState = "firing"
	resolved noticeState = "resolved"
	deleted  noticeState = "deleted" // its object is gone, so it has not recovered
)

// notice is a problem in a message.
type notice struct {
	State noticeState `json:"state"`
	api.Finding
}

// plan has what to send, and the alerts to store afterwards. Either list replaces all alerts of the status, so an
// alert is dropped by leaving it out.
type plan struct {
	notices   []notice
	pending   []api.Alert // to store while the notices are not delivered
	delivered []api.Alert // to store once they are
}

func (p plan) String() string {
	var b strings.Builder
	for _, n := range p.notices {
		fmt.Fprintf(&b, "! %s %s: %s\n", n.State, n.Object, n.Reason)
	}

	return b.String()
}

// computePlan compares the alerts of a notification with the current problems.
func computePlan(s state, now time.Time) (p plan) {
	alerts, current := admitProblems(s, now)

	for _, alert := range alerts {
		object := alert.Problem.Object
		found, isPresent := current[explain.TopicOf(alert.Problem)]

		switch {
		case isPresent:
			alert = observeProblem(alert, found, now)

		// The object's pods are starting, or the problem of a node covers it. "Resolved" would be false.
		case alert.Sent && s.undecided[object]:
			alert.ClearedAt = time.Time{}
			alert.ChangedAt = time.Time{}
		default:
			alert.ClearedAt = cmp.Or(alert.ClearedAt, now)
			alert.ChangedAt = time.Time{}
		}

		isOver := s.gone[object] || hasStayedAway(alert, now)

		switch {
		case alert.Due: // also if it is over: the receiver was down meanwhile
			p.notices = append(p.notices, notice{firing, alert.Problem})
			p.pending = append(p.pending, alert)

			alert.Due = false
			alert.Sent = true
			p.delivered = append(p.delivered, alert)
		case !isOver:
			p.pending = append(p.pending, alert)
			p.delivered = append(p.delivered, alert)
		// These end without a notice. The receiver does not know an unsent alert. A rollback is listed only for a
		// while, so its end does not mean that anything was fixed.
		case !alert.Sent || alert.Problem.Reason == api.ReasonRolledBack:
		case s.gone[object]:
			p.notices = append(p.notices, notice{deleted, alert.Problem})
			p.pending = append(p.pending, alert)
		default:
			p.notices = append(p.notices, notice{resolved, alert.Problem})
			p.pending = append(p.pending, alert)
		}
	}

	return p
}

// admitProblems returns the alerts with new ones as far as the limits allow, and the current problems.
func admitProblems(s state, now time.Time) (alerts []api.Alert, current map[api.FindingID]api.Finding) {
	alerts = slices.Clone(s.alerts)
	current = map[api.FindingID]api.Finding{}

	isTracked := map[api.FindingID]bool{}
	counts := map[string]int{} // by namespace; "" counts the objects without one, such as nodes

	for _, alert := range alerts {
		isTracked[explain.TopicOf(alert.Problem)] = true
		counts[alert.Problem.Object.Namespace]++
	}

	untracked := 0

	for _, p := range s.problems {
		// A broken webhook would learn of its own failure only after it works again.
		if p.Object == s.self {
			continue
		}

		// The evidence may quote the output of a workload, which must not leave the cluster.
		p = p.Redact()
		topic := explain.TopicOf(p)
		current[topic] = p

		namespace := p.Object.Namespace
		ofTeams := len(alerts) - counts[""]
		fitsCluster := namespace == "" && counts[""] < maxClusterAlerts
		fitsTeam := namespace != "" && counts[namespace] < maxAlertsOfTeam && ofTeams < maxAlertsOfAllTeams

		switch {
		case isTracked[topic]: // it already has an alert
		case fitsCluster || fitsTeam:
			counts[namespace]++
			alerts = append(alerts, api.Alert{Problem: p, SeenAt: now})
		default:
			untracked++
		}
	}

	if untracked > 0 {
		overflow := api.Finding{
			Object:  s.self,
			Reason:  api.ReasonTooManyProblems,
			Message: "leaves out further problems, because there are too many: run clusterd status",
		}
		current[explain.TopicOf(overflow)] = overflow

		if !isTracked[explain.TopicOf(overflow)] {
			alerts = append(alerts, api.Alert{Problem: overflow, SeenAt: now})
		}
	}

	return alerts, current
}

// observeProblem returns an alert whose problem exists now.
func observeProblem(alert api.Alert, p api.Finding, now time.Time) api.Alert {
	p.Since = cmp.Or(p.Since, alert.SeenAt)
	isRollback := p.Reason == api.ReasonRolledBack

	alert.ClearedAt = time.Time{}

	// Crashes marks a crash loop, which takes longer to count as resolved. A rollback may have a crash as its cause
	// too, but that of a revision that no longer runs.
	alert.Crashes = alert.Crashes || (p.Object.Kind == api.Apps.Name && !isRollback && explain.IsCrash(p.RootCause))

	// Pods in a crash loop come and go, so the worst state counts.
	isBrieflyBetter := alert.Crashes && explain.IsOutage(alert.Problem) && !explain.IsOutage(p)

	switch {
	case !alert.Sent:
		if !isBrieflyBetter {
			alert.Problem = p
		}

		alert.Due = alert.Due || clock.Since(alert.SeenAt, now) >= alertAfter

	// The alert was sent, so only a lasting change to or from an outage matters (step 3 above).
	case isBrieflyBetter || explain.IsOutage(p) == explain.IsOutage(alert.Problem):
		alert.ChangedAt = time.Time{}
	case alert.ChangedAt.IsZero():
		alert.ChangedAt = now
	case clock.Since(alert.ChangedAt, now) >= alertAfter:
		alert.Problem = p
		alert.Due = alert.Due || explain.IsOutage(p)
		alert.ChangedAt = time.Time{}
	}

	return alert
}

func hasStayedAway(alert api.Alert, now time.Time) bool {
	delay := resolveAfter
	if alert.Crashes {
		delay = resolveCrashesAfter
	}

	return !alert.ClearedAt.IsZero() && clock.Since(alert.ClearedAt, now) >= delay
}

// repeatOpen returns the alerts for a new webhook, which has not got those that are still open.
func repeatOpen(alerts []api.Alert) []api.Alert {
	alerts = slices.Clone(alerts)
	for i, alert := range alerts {
		alerts[i].Due = alert.Due || (alert.Sent && alert.ClearedAt.IsZero())
	}

	return alerts
}
