package explain

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// Problems notify people. So an app has one only if it needs a person, and not while its pods start or roll out. If it
// waits for a node, the problem of that node covers it: one dead node must not send an alert for each app.

const (
	startGrace  = 5 * time.Minute // how long a new pod may start outside of a rollout
	provenAfter = time.Minute     // how long a pod must be ready after a crash loop, as for its agent
	stuckAfter  = time.Minute     // how long a new pod may fail its health check for a known cause
	// recentRollout is how long after its end a rollout is worth a mention as the possible cause of failing checks.
	recentRollout = 15 * time.Minute
)

// assessApp adds the most severe problem of the pods and the rollout of an app.
func (d *diagnosis) assessApp(a *api.App) {
	st := &a.Status
	ro := st.Rollout

	if !isRunning(a) {
		return
	}

	desired := api.Desired(a)
	pods := listLive(d.pods)
	tally := d.cluster.tallyPods(st, pods)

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

	// Terraform removes a port from a service only after the rollout that removes it from the app.
	refusal := findRefusal(pods, d.cluster.Now)
	isDeclared := func(p *api.Pod) bool { return HasClosedDeclaredPort(p, p.Status.Facts) }
	isDroppingPort := refusal.RootCause == api.ReasonPortClosed && isRolling && !slices.ContainsFunc(pods, isDeclared)

	sharedFailure := d.addSharedFailure(a, pods)

	switch {
	case st.HasLostPrimary():
		// This comes first, because it is an outage even if all pods are ready.
		d.addMainProblem(api.Finding{
			Reason:  api.ReasonNoPrimary,
			Message: "has no primary: no member passes health.primary",
		})
	case sharedFailure.Reason != "":
		d.addMainProblem(sharedFailure)
	case isFailing || lacksPods:
		cause := cmp.Or(blocker, tally.cause)
		// The reason of a replacement that still starts would hide the failure. One that fits no node says more.
		if isReplacing && tally.failing == 0 && cause != api.ReasonUnschedulable {
			cause = cmp.Or(blocker, api.ReasonPodFailed)
		}

		if isReplacing && st.Replicas < desired {
			d.addReplacedPod(api.StateFailing)
		}

		d.addMainProblem(describeAppProblem(a, tally, cause))
		d.nameStoppedDependency(&d.problems[0], listFacts(pods)...)
	case tally.waiting > 0:
		d.waitsFor = slices.Sorted(maps.Keys(tally.nodes))

		if st.Ready == 0 {
			d.addWaitForNode(api.ReasonAppUnavailable, "is unavailable")
		} else {
			d.addWaitForNode(api.ReasonAppDegraded, "fails in part")
		}
	case refusal.Reason != "" && !isShort && !isDroppingPort:
		d.addMainProblem(refusal)
	case !isChanging && (ro.Phase == api.RolloutPaused || ro.Phase == api.RolloutFailed && !hasRecovered(a)):
		message := fmt.Sprintf("has failed to roll out generation %d", ro.Generation)
		if outdated := describeOutdatedSecrets(&ro); outdated != "" {
			message += ", and " + outdated
		}

		d.addMainProblem(api.Finding{
			Reason:    api.ReasonRolloutFailed,
			RootCause: api.Deref(ro.Cause).Reason,
			Since:     ro.EndedAt,
			Message:   message,
			Detail:    st.Message,
		})
	case isShort || isDroppingPort:
		// Calling the app healthy would end its earlier problem before the pods are back.
		d.isUndecided = true
	}
}

// hasRecovered reports whether all pods of a failed rollout have become ready later. Its phase stays, but nobody needs
// to act.
func hasRecovered(a *api.App) bool {
	st := &a.Status
	isUpdated := min(st.Updated, st.Ready) >= api.Desired(a) && st.Updated == st.Replicas

	return st.Rollout.Phase == api.RolloutFailed && isUpdated
}

// isShortOfPods reports whether a problem is that an app has too few pods that work.
func isShortOfPods(p api.Finding) bool {
	return p.Reason == api.ReasonAppUnavailable || p.Reason == api.ReasonAppDegraded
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

// tallyPods sorts the pods of an app. Those from before the end of its last rollout have had their time to start.
func (c *Cluster) tallyPods(st *api.AppStatus, pods []*api.Pod) (tally podTally) {
	now := c.Now

	var failures, others []api.Reason

	tally.nodes = map[string]bool{}

	for _, p := range pods {
		node := c.findAwaitedNode(p)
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
func describeAppProblem(a *api.App, tally podTally, cause api.Reason) api.Finding {
	st := a.Status
	desired := api.Desired(a)

	working := st.Ready // also if the caller may not read pods

	// The status also counts a pod that is ready between two crashes.
	if tally.failing > 0 {
		working = min(working, tally.working)
	}

	p := api.Finding{RootCause: cause, Detail: st.Message}

	switch {
	case working == 0:
		p.Reason = api.ReasonAppUnavailable
		p.Message = fmt.Sprintf("is unavailable: 0 of %d pods work", desired)
	case working < desired:
		p.Reason = api.ReasonAppDegraded
		p.Message = fmt.Sprintf("fails in part: %d of %d pods work", working, desired)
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
		p.RootCause = cmp.Or(cause, api.Deref(st.Rollout.Cause).Reason)
	}

	return p
}

// findRefusal returns that ready pods of an app turn work away, or the zero value. A failed connection and a CPU limit
// are no problems, because an app can work well with them.
func findRefusal(pods []*api.Pod, now time.Time) api.Finding {
	closed := 0
	limited := 0

	var first api.LimitHit

	for _, p := range pods {
		f := p.Status.Facts
		if !p.Status.Ready {
			continue
		}

		// Without a health check, a pod can be ready while its program still starts.
		if len(f.ClosedPorts) > 0 && (len(f.Listeners) > 0 || clock.Since(p.Status.ReadyAt, now) > startGrace) {
			closed++
		}

		if i := slices.IndexFunc(f.Limits, isRefusing); i >= 0 {
			limited++

			if limited == 1 || f.Limits[i].Since.Before(first.Since) {
				first = f.Limits[i]
			}
		}
	}

	switch {
	case closed > 0:
		return api.Finding{
			Reason:    api.ReasonAppDegraded,
			RootCause: api.ReasonPortClosed,
			Message: fmt.Sprintf(
				"fails in part: %d of %d pods do not listen on their service's port",
				closed,
				len(pods),
			),
		}
	case limited > 0:
		return api.Finding{
			Reason:    api.ReasonAppDegraded,
			RootCause: api.ReasonLimitReached,
			Since:     first.Since,
			Message: fmt.Sprintf("fails in part: %d of %d pods have run out of %s",
				limited, len(pods), nameResource(first.Resource)),
		}
	}

	return api.Finding{}
}

// describeSharedFailure says how the pods of an app have begun to fail a health check that they had passed, and which
// of them still get requests. It returns "" if a pod is ready, or none fails so. The text has nothing from a workload.
func describeSharedFailure(a *api.App, pods []*api.Pod, down stoppedDependency) (message string, since time.Time) {
	failing := api.ListFailingPods(a, pods)
	if len(failing) == 0 || slices.ContainsFunc(pods, api.AcceptsConnections) {
		return "", time.Time{}
	}

	bySince := func(a, b *api.Pod) int { return a.Status.Failing.Since.Compare(b.Status.Failing.Since) }
	first := slices.MinFunc(failing, bySince).Status.Failing.Since
	last := slices.MaxFunc(failing, bySince).Status.Failing.Since
	within := last.Sub(first).Truncate(time.Second) + time.Second

	switch n, desired := len(failing), api.Desired(a); {
	case n == 1 && desired <= 1:
		message = "its only pod began to fail the health check"
	case n == 1:
		message = fmt.Sprintf("1 of %d pods began to fail the health check", desired)
	case n < desired:
		message = fmt.Sprintf("%d of %d pods began to fail the health check within %s", n, desired, within)
	default:
		message = fmt.Sprintf("all %d pods began to fail the health check within %s", n, within)
	}

	switch ro := a.Status.Rollout; {
	case ro.StartedAt.After(first): // a later rollout is no cause, and has taken the place of the one before
	case !ro.EndedAt.IsZero() && down.since.After(ro.EndedAt): // the pods of the rollout have lost it only later
	case ro.EndedAt.IsZero() || ro.EndedAt.After(first):
		message += fmt.Sprintf(", during the rollout of generation %d", ro.Generation)
	case first.Sub(ro.EndedAt) < recentRollout:
		message += fmt.Sprintf(", %s after the rollout of generation %d",
			first.Sub(ro.EndedAt).Round(time.Second), ro.Generation)
	default:
		message += ", without a change of the app"
	}

	switch serving := len(api.ListFailOpenPods(a, pods)); {
	case serving == 1:
		message += ". 1 pod still gets requests"
	case serving > 1:
		message += fmt.Sprintf(". %d pods still get requests", serving)
	}

	if down.service != "" {
		message = joinSentences(down.String(), human.Capitalize(message))
	}

	return message, last
}

// addSharedFailure adds the cause that no pod of an app passes its health check any more, and returns the problem that
// this is. Otherwise it returns the zero value.
func (d *diagnosis) addSharedFailure(a *api.App, pods []*api.Pod) api.Finding {
	if len(api.ListFailingPods(a, pods)) == 0 {
		return api.Finding{}
	}

	message, since := describeSharedFailure(a, pods, d.cluster.findStoppedDependency(a.Meta.Namespace, listFacts(pods)))
	if message == "" {
		return api.Finding{}
	}

	fix := "The check has passed before. Look at what it depends on, and at the load. "
	if api.Desired(a) > 1 {
		fix += "The cluster restarts one pod, and the others only if that helps. "
	}

	cause := api.Finding{Object: d.object, Reason: api.ReasonUnhealthy, Message: message, Since: since}
	cause.Severity = api.StateFailing
	cause.Advice = advise("%sLogs: %s", fix, act("logs", d.object))

	// It says more than the checks of the single pods.
	d.causes = slices.Insert(d.causes[:min(len(d.causes), maxCauses-1)], 0, cause)
	d.isSummarized = false

	return api.Finding{
		Reason:    api.ReasonAppUnavailable,
		RootCause: api.ReasonUnhealthy,
		Since:     since,
		Message:   "has no ready pod: " + message,
	}
}
