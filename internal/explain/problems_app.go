package explain

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// Problems notify people. So an app has one only if it needs a person, and not while its pods start or roll out. If it
// waits for a node, the problem of that node covers it: one dead node must not send an alert for each app.

const (
	startGrace     = 5 * time.Minute  // how long a new pod may start outside of a rollout
	secretGrace    = 10 * time.Minute // how long a database may take to get a new password
	provenAfter    = time.Minute      // how long a pod must be ready after a crash loop, as for its agent
	stuckAfter     = time.Minute      // how long a new pod may fail its health check for a known cause
	rollbackNotice = 5 * time.Minute  // how long notifications and the history get a rollback that ended well
)

// IsCrash reports whether a cause means that pods fail repeatedly. They may be ready in between.
func IsCrash(cause api.Reason) bool {
	return cause == api.ReasonCrashLoop || cause == api.ReasonOutOfMemory || cause == api.ReasonPodFailed
}

// appHealth is the result of assessApp.
type appHealth struct {
	problem     *api.Problem
	isUndecided bool     // not healthy, but without a problem of its own: an earlier problem stays open
	waitsFor    []string // nodes whose problems cover the app
}

// podTally sorts the live pods of an app. Each pod counts at most once.
type podTally struct {
	working  int // ready, and not crashing
	failing  int // crashing, or unable to run as declared
	starting int
	waiting  int // for a node that has a problem

	nodes map[string]bool // for which they wait
	cause api.Reason      // of the failing pods, or else of those that are not counted
}

func isLive(p *api.Pod) bool { return !p.Status.Phase.HasEnded() && !p.Meta.IsDeleting() }

// findFailure returns why a pod cannot run as declared, or "". An agent reports a crash loop as fatal until the
// container has been healthy for a minute, so the pod may be ready.
func findFailure(p *api.Pod) api.Reason {
	if fatal := p.Status.Fatal; fatal != nil {
		if fatal.Reason == api.ReasonUnhealthy && p.Status.Restarts() > 0 { // its health check restarts it
			return api.ReasonCrashLoop
		}

		return fatal.Reason
	}

	if reason := p.Status.Reason; IsCrash(reason) {
		return reason
	}

	return ""
}

// findRelapse returns why the replacement of a failed pod counts as failing although it is ready, or "". Its agent
// counts its crashes from zero, so a crash loop would seem to end with each replacement. One failure may be chance.
func findRelapse(p *api.Pod, st *api.AppStatus, now time.Time) api.Reason {
	isReplacement := st.Failures > 0 && st.FailedAt.After(st.Rollout.StartedAt) && !p.Meta.CreatedAt.Before(st.FailedAt)

	switch {
	case !isReplacement || !p.Status.Ready || clock.Since(p.Status.ReadyAt, now) >= provenAfter:
	case p.Status.Restarts() > 0:
		return api.ReasonCrashLoop
	case st.Failures > 1:
		return api.ReasonPodFailed
	}

	return ""
}

// findStall returns why a pod that has never been ready counts as failing before its deadline, or "". That needs a
// cause that more time does not remove. A failing check alone is none, because a slow starter has that too.
func findStall(p *api.Pod, now time.Time) api.Reason {
	if !isStartHindered(p) || clock.Since(p.Status.Containers[api.MainContainer].StartedAt, now) < stuckAfter {
		return ""
	}

	return api.ReasonUnhealthy
}

// isStartHindered reports whether a pod that has never been ready fails its check for a known cause.
func isStartHindered(p *api.Pod) bool {
	c := p.Status.Containers[api.MainContainer]
	if c.Reason != api.ReasonUnhealthy || !p.Status.ReadyAt.IsZero() {
		return false
	}

	// A program that does not answer yet may try an optional host while it starts.
	f := p.Status.Facts
	lacksDependency := c.CheckStatus != 0 && len(f.Connections) > 0

	return lacksDependency || findLoopbackListener(f).IsValid() || slices.ContainsFunc(f.Limits, isRefusing) ||
		fixOfCheckStatus(c.CheckStatus) != ""
}

// findAwaitedNode returns the node with a problem that keeps a pod from serving, or "".
func findAwaitedNode(p *api.Pod, down map[string]api.Problem, firstDown string) string {
	node := cmp.Or(p.Spec.Node, p.Status.DataNode)
	if node == "" && p.Status.AwaitsNode {
		// The scheduler does not say which node the pod would fit, so the first one by name stands in.
		return firstDown
	}

	// A node that is only not ready still reports, so its pod counts as ready or failing if it says so.
	ofNode, isDown := down[node]
	isUnaffected := ofNode.Reason == api.ReasonNodeNotReady && (p.Status.Ready || findFailure(p) != "")

	if !isDown || isUnaffected {
		return ""
	}

	return node
}

// tallyPods sorts the pods of an app. Those from before the end of its last rollout have had their time to start.
func tallyPods(st *api.AppStatus, pods []*api.Pod, down map[string]api.Problem, now time.Time) (tally podTally) {
	firstDown := ""
	if len(down) > 0 && slices.ContainsFunc(pods, func(p *api.Pod) bool { return p.Status.AwaitsNode }) {
		firstDown = slices.Min(slices.Collect(maps.Keys(down)))
	}

	var failures, others []api.Reason

	tally.nodes = map[string]bool{}

	for _, p := range pods {
		node := findAwaitedNode(p, down, firstDown)
		failure := cmp.Or(findFailure(p), findRelapse(p, st, now), findStall(p, now))

		// A pod that has restarted is not merely slow to start.
		isNew := clock.Since(p.Meta.CreatedAt, now) < startGrace && p.Status.Restarts() == 0 &&
			!p.Meta.CreatedAt.Before(st.Rollout.EndedAt)

		switch {
		case node != "":
			tally.waiting++
			tally.nodes[node] = true
		case failure != "":
			tally.failing++
			failures = append(failures, failure)
		case p.Status.Ready:
			tally.working++
		case isNew && (p.Status.Reason != api.ReasonUnschedulable || p.Status.AwaitsPool):
			// An unschedulable pod gets no grace period, unless a node is on its way: it has not begun to start.
			tally.starting++
		default:
			others = append(others, p.Status.Reason)
		}
	}

	// The cause is chosen alphabetically, so that it does not depend on the order of the pods. others may contain empty
	// reasons, which Min would pick.
	if len(failures) > 0 {
		tally.cause = slices.Min(failures)
	} else if len(others) > 0 {
		tally.cause = slices.Max(others)
	}

	return tally
}

// assessApp returns the most severe problem of an app. pods are its live pods, and down has the problems of nodes.
func assessApp(a *api.App, pods []*api.Pod, down map[string]api.Problem, now time.Time) appHealth {
	st := a.Status
	ro := st.Rollout
	desired := api.Desired(a)

	if desired == 0 || st.IsSleeping() {
		return appHealth{}
	}

	tally := tallyPods(&st, pods, down, now)

	// A rollout may lack pods until its own deadline. That does not apply while its canary waits for a user.
	isRolling := ro.Phase == api.RolloutInProgress && ro.HeldSince.IsZero()
	isChanging := isRolling || st.ObservedGeneration < a.Meta.Generation
	isShort := st.Ready < desired

	// Between a failed pod and its replacement, only the app knows of the failure. It does not count if a later rollout
	// may have corrected it, or if pods wait for a node, whose problem covers the app.
	isReplacing := isShort && st.Failures > 0 && st.FailedAt.After(ro.StartedAt) && tally.waiting == 0
	blocker := findBlocker(a)

	isFailing := tally.failing > 0 || isReplacing || blocker != ""

	// Too few ready pods are no problem while each of the others is starting, or waits for a node.
	isExplained := isChanging || tally.working+tally.starting+tally.waiting >= desired
	lacksPods := isShort && !isExplained

	sharedFailure := findSharedFailure(a, pods, stoppedDependency{}) // Report.addFacts knows the services

	switch {
	case st.HasLostPrimary():
		// This comes first, because it is an outage even if all pods are ready.
		return appHealth{problem: &api.Problem{
			Reason:  api.ReasonNoPrimary,
			Message: "has no primary: no member passes health.primary",
			Detail:  st.Message,
		}}
	case sharedFailure != nil:
		return appHealth{problem: sharedFailure}
	case isFailing || lacksPods:
		cause := cmp.Or(blocker, tally.cause)

		// The reason of a replacement that still starts would hide the failure. One that fits no node says more.
		if isReplacing && tally.failing == 0 && cause != api.ReasonUnschedulable {
			cause = cmp.Or(blocker, api.ReasonPodFailed)
		}

		return appHealth{problem: describeAppProblem(a, tally, cause)}
	case isShort || tally.waiting > 0:
		// Calling the app healthy would end its earlier problem before the pods are back.
		return appHealth{isUndecided: true, waitsFor: slices.Collect(maps.Keys(tally.nodes))}
	}

	if problem := findFactProblem(pods, now); problem != nil {
		// Terraform removes a port from a service only after the rollout that removes it from the app.
		isDeclared := func(p *api.Pod) bool { return HasClosedDeclaredPort(p, p.Status.Facts) }
		if isRolling && problem.Cause == api.ReasonPortClosed && !slices.ContainsFunc(pods, isDeclared) {
			return appHealth{isUndecided: true}
		}

		return appHealth{problem: problem}
	}

	problem := findRolloutProblem(a, now)
	if outdated := describeOutdatedSecrets(&ro); problem != nil && outdated != "" {
		problem.Message += ", and " + outdated
	}

	return appHealth{problem: problem}
}

// findBlocker returns why an app cannot create the pods that it needs, or "".
func findBlocker(a *api.App) api.Reason {
	// A failed rollout keeps its Reason after the obstacle is gone. Only these two fields show that it still exists.
	if a.Status.Missing == nil && a.Status.Refused == nil {
		return ""
	}

	switch reason := a.Status.Reason; reason {
	case api.ReasonMissingConfig, api.ReasonMissingSecret, api.ReasonFilesTooLarge,
		api.ReasonQuota, api.ReasonStoreFull, api.ReasonRefused:
		return reason
	}

	return ""
}

// describeAppProblem returns the problem of an app that lacks pods, or has failing ones.
func describeAppProblem(a *api.App, tally podTally, cause api.Reason) *api.Problem {
	st := a.Status
	desired := api.Desired(a)

	working := st.Ready // also if the caller may not read pods

	// The status also counts a pod that is ready between two crashes.
	if tally.failing > 0 {
		working = min(working, tally.working)
	}

	p := &api.Problem{Cause: cause, Detail: st.Message}

	switch {
	case working == 0:
		p.Reason = api.ReasonAppUnavailable
		p.Message = fmt.Sprintf("is unavailable: 0 of %d pods work", desired)
	case working < desired:
		p.Reason = api.ReasonAppDegraded
		p.Message = fmt.Sprintf("is degraded: %d of %d pods work", working, desired)
	default:
		// Enough pods work, so only additional ones fail, such as those of a rollout.
		p.Reason = api.ReasonRolloutFailed
		p.Message = "cannot start its new pods"
	}

	// The reason stays, so that a crash loop is one problem. But nobody may read that ready pods do not work.
	if working < desired && st.Ready >= desired && IsCrash(cause) {
		p.Message = fmt.Sprintf(
			"has crashed repeatedly: %d of %d pods are ready, but %d became ready less than a minute ago",
			desired, desired, desired-working)
	}

	if st.Rollout.Phase == api.RolloutFailed || st.Rollout.Phase == api.RolloutPaused {
		p.Cause = cmp.Or(cause, api.Deref(st.Rollout.Cause).Reason)
	}

	return p
}

// findRolloutProblem returns why an app with enough ready pods does not run its last change, or nil.
func findRolloutProblem(a *api.App, now time.Time) *api.Problem {
	st := a.Status
	ro := st.Rollout

	// The phase stays failed even if all new pods become ready later. Nobody needs to act then.
	hasRecovered := st.Updated >= api.Desired(a) && st.Updated == st.Replicas

	switch {
	case ro.Phase == api.RolloutPaused, ro.Phase == api.RolloutFailed && !hasRecovered:
		return &api.Problem{
			Reason:  api.ReasonRolloutFailed,
			Cause:   api.Deref(ro.Cause).Reason,
			Since:   ro.EndedAt,
			Message: fmt.Sprintf("has failed to roll out generation %d", ro.Generation),
			Detail:  st.Message,
		}
	case st.HasRolledBack() && (isBehindAfterRollback(&st) || clock.Since(st.History[0].EndedAt, now) < rollbackNotice):
		failed := st.History[0]

		cause := api.Deref(failed.Cause)

		// A user has asked for this rollback, but may not know that it keeps the earlier value of a secret.
		if cause.Reason == api.ReasonAborted && len(ro.OutdatedSecrets) == 0 {
			return nil
		}

		return &api.Problem{
			Reason:  api.ReasonRolledBack,
			Cause:   cause.Reason,
			Since:   failed.EndedAt,
			Message: fmt.Sprintf("was rolled back, because generation %d has failed", failed.Generation),
			Detail:  cause.Message,
		}
	}

	return findHeldSecretProblem(st.SecretWaits, now)
}

// isBehindAfterRollback reports whether a rollback has left an app behind a config or secret that stays declared. Its
// pods may then be ready with a password that no longer works.
//
// Otherwise the cluster runs what is stored again. It cannot learn when a user reverts the file too, because that plan
// is empty. So clusterd status has only a note (see ListNotes), and the problem lasts just long enough to be sent.
func isBehindAfterRollback(st *api.AppStatus) bool {
	failed, rollback := &st.History[0], &st.Rollout

	// ContentsHash covers the declared versions, and Contents has those that the pods use.
	isBehind := rollback.ContentsHash == failed.ContentsHash && !maps.Equal(rollback.Contents, failed.Contents)

	return isBehind || len(rollback.OutdatedSecrets) > 0
}
