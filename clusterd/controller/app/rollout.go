package app

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/gate"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// The phases of a rollout. A rollout leaves in_progress once, and never returns to it:
//
//	             all pods healthy
//	in_progress ─────────────────────────────► complete
//	     │ failed or aborted ───┬─ no healthy revision before, or a rollback ──► failed
//	     │                      ├─ only a secret has changed, no old pod is left ► failed
//	     │                      ├─ on_failure = pause, or upgraded data ───────► paused
//	     │                      └─ otherwise: last healthy revision restored ──► rolled_back
//	     └─ a newer change has to be rolled out ───────────────────────────────► superseded
//
// A rollback that the API refuses is a pause. A rollout with a canary is held until the canary is
// promoted or aborted.

// maxHistory is how many earlier rollouts the status keeps.
const maxHistory = 10

// chooseRollout returns the status of an app with the rollout that is due, and an event only if that is a new one.
//
// A rollout starts if the generation, a key that it uses, or the requested restart have changed, or if a user
// accepts a paused release.
// It supersedes one that is still in progress. A change is rolled out only once, no matter how its rollout ends.
func chooseRollout(app *api.App, replicas int, s workload.State) (st api.AppStatus, started []api.Event) {
	st = app.Status
	st.History = slices.Clone(st.History) // snapshots share it

	spec := app.Effective
	generation := app.Meta.Generation
	st.ObservedGeneration = generation

	resolved := s.ResolveContents(spec.PodTemplate)

	// The status reports a deleted config, secret or key even if pods can still use an earlier version (Outdated).
	st.Missing = cmp.Or(resolved.Missing, resolved.Outdated)
	st.SecretWaits = resolved.Waits

	restart := st.Intent.Restart
	contentsHash := api.HashContents(resolved.Contents, restart)

	// A rollback expects that the write of the restored spec creates the next generation, see startRollback.
	if st.Rollout.Generation > generation && len(st.History) > 0 {
		// That spec was equal to the declared one, so the API created none. The rollback is dropped.
		st.Rollout = st.History[0]
		st.History = st.History[1:]
	}

	previous := st.Rollout

	isResumed := previous.Phase == api.RolloutPaused && st.Intent.Accept == previous.Number && previous.Number > 0
	if previous.Generation == generation && previous.ContentsHash == contentsHash && !isResumed {
		return st, nil
	}

	// A change of other keys keeps the revision, and must not resume a failed rollout or fill the history. The rollout
	// records the version, which a later rollback must restore: an older one would also take back that change.
	revision := nameRevision(app, resolved.Contents, s)
	if previous.Generation == generation && previous.Revision == revision && !isResumed {
		st.Rollout.Contents = resolved.Contents
		st.Rollout.ContentsHash = contentsHash

		if previous.IsRollback() {
			st.Rollout.OutdatedSecrets = nil // the values of its pods have been written again
		}

		return st, nil
	}

	archiveRollout(&st, s.Now)

	st.Rollout = api.Rollout{
		Number:       previous.Number + 1,
		Generation:   generation,
		Revision:     revision,
		Phase:        api.RolloutInProgress,
		Image:        app.Spec.Image,
		Images:       api.DigestsOf(app.Spec.PodTemplate, spec.PodTemplate),
		Defaults:     api.DefaultsOf(app.Spec.PodTemplate, spec.PodTemplate),
		Contents:     resolved.Contents,
		Restarted:    restart,
		ContentsHash: contentsHash,
		StartedAt:    s.Now,
		ProgressAt:   s.Now,
		Upgraded:     previous.Upgraded,
		HostNodes:    inheritHostNodes(&previous, app, s.Nodes),
	}
	if previous.Generation == generation {
		st.Rollout.Reason = describeTrigger(&previous, &st.Rollout)
	} else {
		st.Rollout.Origin = app.Meta.Origin
	}

	if previous.Generation != generation && app.Meta.RestoredRollout != 0 {
		st.Rollout.Reason = api.ReasonUndo

		// A version that has served before needs no canary, beside which the bad release would keep most visitors.
		st.Rollout.Promoted = api.Deref(st.RolloutOfNumber(app.Meta.RestoredRollout)).Phase == api.RolloutComplete
	}

	if previous.Phase == api.RolloutInProgress {
		st.Rollout.Placed = previous.Placed // a pod may just have stopped to make room
	}

	if isResumed && revision == previous.Revision {
		st.Rollout.Reason = api.ReasonAccepted
		st.Rollout.Promoted = true
	}

	next := *app
	next.Status = st
	st.Rollout = gate.Open(&next, st.Rollout, isAccepted(&next, s))

	st.Failures = 0 // the change may be the repair, and must not wait for a backoff
	st.FailedAt = time.Time{}

	event := api.NewEvent(eventSource, api.ReasonRollingOut, "generation %d rolls out with image %s",
		generation, api.ShortImage(spec.Image))
	if healthy := st.LastHealthy(); healthy != nil && healthy.Revision == st.Rollout.Revision {
		event = api.NewEvent(eventSource, api.ReasonScaled, "generation %d needs %s",
			generation, human.Count(replicas, "pod"))
	}

	return st, []api.Event{event}
}

// isAccepted reports whether the current rollout has the version that a user has accepted after the gate had failed it.
// An apply tries a failed version again by a restart, so the time of that does not count.
func isAccepted(app *api.App, s workload.State) bool {
	accepted := app.Status.RolloutOfNumber(app.Status.Intent.Accept)
	if accepted == nil || app.Status.Intent.Accept == 0 || hasReleasedOther(&app.Status, accepted.Number) {
		return false
	}

	keys := s.ListUsedKeys(app.Effective.PodTemplate, app.Status.Rollout.Contents)

	return app.Effective.Revision(keys, accepted.Restarted) == accepted.Revision
}

// hasReleasedOther reports whether another version than the accepted one has been released after the rollout with a
// number. That ends the acceptance, or a revert months later would bring a broken version back unchecked.
func hasReleasedOther(st *api.AppStatus, number int64) bool {
	var healthy, previous api.Rollout

	for _, ro := range slices.Backward(st.History) {
		// A rollback that leaves a new secret declared goes on as a rollout of its own, see startRollback.
		endsRollback := previous.IsRollback() && previous.Phase == api.RolloutSuperseded &&
			previous.Generation == ro.Generation
		previous = ro

		if ro.Phase != api.RolloutComplete {
			continue
		}

		if ro.Number > number && ro.Revision != healthy.Revision && ro.Gate != api.GateAccepted && !endsRollback {
			return true
		}

		healthy = ro
	}

	return false
}

// describeTrigger returns why an unchanged generation is rolled out again.
func describeTrigger(previous, current *api.Rollout) string {
	// A rollback has the restart of the rollout that it repeats, so a different one need not be a new request.
	if !current.Restarted.Equal(previous.Restarted) && current.Restarted.After(previous.StartedAt) {
		return api.ReasonRestart
	}

	var changed []string
	for _, name := range slices.Sorted(maps.Keys(current.Contents)) {
		if previous.Contents[name] != current.Contents[name] {
			changed = append(changed, name)
		}
	}

	if len(changed) == 0 {
		return "contents changed"
	}

	return "change of " + strings.Join(changed, ", ")
}

// archiveRollout moves the current rollout to the history. The history always keeps the last
// complete rollout, because a rollback restores it.
func archiveRollout(st *api.AppStatus, now time.Time) {
	ended := st.Rollout
	if ended.Generation == 0 { // the app has had no rollout yet
		return
	}

	if ended.Phase == api.RolloutInProgress {
		ended.Phase = api.RolloutSuperseded
		ended.EndedAt = now
	}

	st.History = append([]api.Rollout{ended}, st.History...)
	st.Rollout = api.Rollout{} // so that LastHealthy points into the history

	for isHistoryTooLarge(st.History) {
		last := len(st.History) - 1
		if healthy := st.LastHealthy(); healthy == &st.History[last] {
			last--
		}

		st.History = slices.Delete(st.History, last, last+1)
	}
}

// isHistoryTooLarge reports whether a history must lose a rollout. Each write of the status encodes all its specs, so
// a large app keeps fewer: at least the previous rollout and the last complete one.
func isHistoryTooLarge(history []api.Rollout) bool {
	const minHistory = 2

	size := 0
	for _, ro := range history {
		size += len(ro.Spec)
	}

	hasLargeSpecs := len(history) > minHistory && size > minHistory*api.MaxWorkloadBytes

	return hasLargeSpecs || len(history) > maxHistory
}

// assessment is whether a rollout ends or waits.
type assessment struct {
	failure *api.Cause    // why the rollout fails now, or nil
	recheck time.Duration // until a wait ends, or 0

	gateWait string // what the gate waits for, so that the rollout must not complete, or ""

	awaitsContent   bool // a config or secret is missing, so no pod is planned
	lacksOnlyMetric bool // the pods are healthy, but a new scale.metric has had no value
	isComplete      bool
}

// assessRollout notes the progress of the rollout in progress, and decides whether it ends. The first outcome wins:
//  1. It fails after an abort, if a config or secret stays missing, if the new pods fail requests of a route, or if
//     a new scale.metric gets no value.
//  2. It completes if all pods are updated, healthy, and have stayed ready for the settling time.
//  3. It fails because of its pods (findFailure).
//  4. It goes on. planPods still fails it if the API refuses the next pods for good, or it has stalled.
func assessRollout(s situation) (api.Rollout, assessment) {
	s.rollout = startInitialGrace(s) // first, because it decides which crashes count against a pod's health

	healthy := s.countHealthy(s.pods.current)

	hasProgressed := healthy > s.rollout.Healthy
	if hasProgressed {
		s.rollout.Healthy = healthy
		s.rollout.ProgressAt = s.now
	}

	if s.isRelease() || s.isFirst {
		s.rollout.Unreached = listNewUnreached(s)
	}

	// A request names its rollout, so that it cannot abort the rollback too.
	if s.app.Status.Intent.Abort == s.rollout.Number {
		return s.rollout, assessment{failure: &api.Cause{Reason: api.ReasonAborted, Message: "aborted by a user"}}
	}

	if missing := findMissingContent(s.target, s.state); missing != nil {
		// The same terraform apply may be about to create it.
		if left := workload.ContentGrace - s.state.Age(s.rollout.StartedAt); left > 0 {
			return s.rollout, assessment{awaitsContent: true, recheck: left}
		}

		return s.rollout, assessment{failure: missing}
	}

	var decision gate.Decision
	if s.state.IsRouted {
		s.rollout, decision = gate.Advance(s.rollout, gate.Step{
			Results:       s.state.Gate,
			App:           s.goal.app,
			Now:           s.now,
			HasNewPod:     len(workload.Ready(s.pods.current)) > 0,
			NeedsBaseline: mayStopFirst(s.app) && len(workload.Ready(s.pods.outdated)) > 0,
			HasProgressed: hasProgressed,
			CatchUp:       s.state.CatchUpLeft(s.rollout.StartedAt),
		})
	}

	a := assessment{failure: decision.Failure, recheck: decision.Recheck, gateWait: decision.Wait}
	if a.failure != nil {
		return s.rollout, a
	}

	isUpdated := len(s.pods.outdated) == 0 && len(s.pods.current) == s.desired && healthy == s.desired
	hasHealthyCanary := s.countCanary() > 0 && s.isCanaryHealthy()

	a.lacksOnlyMetric = awaitsMetric(&s.rollout, s.app.Effective.Metric()) && (isUpdated || hasHealthyCanary)
	if failure := findMetricFailure(s); a.lacksOnlyMetric && failure != nil {
		a.failure = failure
		return s.rollout, a
	}

	isWaiting := a.gateWait != "" || a.lacksOnlyMetric
	if isUpdated && !isWaiting && s.countCanary() == 0 { // the loss of the other pods does not promote a canary
		left := s.untilSettled(s.pods.current, s.now)
		a.isComplete = left == 0
		a.recheck = workload.Earlier(a.recheck, left)
	}

	// An app without replicas needs no healthy pod. Those of a failed release must not fail the request to stop them.
	if !a.isComplete && s.desired > 0 {
		a.failure = findFailure(s)
	}

	return s.rollout, a
}

// completeRollout ends a rollout whose pods are all healthy.
func completeRollout(s situation) (ro api.Rollout, c changes) {
	ro = gate.Close(s.rollout, s.state.Gate)
	ro.Phase = api.RolloutComplete
	ro.Upgraded = nil
	ro.EndedAt = s.now
	ro.HeldSince = time.Time{}
	c.addEvent(api.ReasonCompleted, "generation %d is complete with %s",
		ro.Generation, human.Count(s.desired, "pod"))

	return ro, c
}

// failRollout ends the rollout. It rolls back to the last healthy revision unless there is none, the app pauses failed
// rollouts, the API refuses the rollback, or that would bring back the earlier value of a secret.
func failRollout(p Plan, s situation, c *api.Cause) Plan {
	// A pod that has borrowed the memory reservation of another may have been killed for that reason.
	c = new(*mentionLoan(c, s.pods.all)) // a copy, because snapshots may share it
	p.failure = c

	refusal := s.state.Refused[batch.RefOf(api.Apps, s.app)]
	if refusal != nil {
		extendCause(c, "The rollback is refused: "+refusal.Message)
	}

	ro := &p.Status.Rollout
	ro.Cause = c
	ro.EndedAt = s.now
	ro.HeldSince = time.Time{}

	healthy := p.Status.LastHealthy()

	var back restoration
	if healthy != nil && !ro.IsRollback() {
		back = planRestoration(s, ro, healthy)
		back.configs, back.keepsConfig = findRestores(s, ro, healthy)
		ro.OutdatedSecrets = back.changedSecrets
	}

	changesNothing := back.keepsSpec && healthy.Revision == ro.Revision

	// The earlier value may have leaked. Once its last pod has stopped, no pod gets it again.
	if !ro.IsRollback() && !s.hasStablePod() {
		ro.OutdatedSecrets = nil

		if back.keepsSpec && len(back.configs) == 0 && len(back.changedSecrets) > 0 {
			changesNothing = true
			extendCause(c, "No previous pod is left, and none starts with the earlier value of "+
				explain.NameSecrets(back.changedSecrets)+" unless you write that value again")
		}
	}

	// Upgraded has the pods with data that have started with the change. They may have converted it, so that the
	// previous version cannot read it (decision 103). Abort asks for the return all the same, unless the app is stateful.
	declared := api.Deref(s.app.Spec.Update).OnFailure
	isReturnRequested := c.Reason == api.ReasonAborted && s.app.Effective.Stateful == nil
	pausesByDefault := declared == "" && len(ro.Upgraded) > 0 && !isReturnRequested

	switch {
	case healthy == nil || ro.IsRollback() || changesNothing: // there is nothing better to return to
		ro.Phase = api.RolloutFailed
		p.addWarning(api.ReasonRolloutFailed, "generation %d failed: %s", ro.Generation, c.Message)
	case declared == api.OnFailurePause || pausesByDefault || refusal != nil:
		ro.Phase = api.RolloutPaused
		p.addWarning(api.ReasonRolloutFailed, "generation %d failed and is paused: %s", ro.Generation, c.Message)
	default:
		if back.scaleObstacle != "" {
			extendCause(c, "The number of pods goes back, too, because "+back.scaleObstacle)
		}

		target := fmt.Sprint("generation ", healthy.Generation)
		if healthy.Generation == ro.Generation { // a restart, or a new config or secret
			target = "its previous pods"
		}

		ro.Phase = api.RolloutRolledBack
		p.addWarning(api.ReasonRolledBack,
			"generation %d failed and is rolled back to %s: %s", ro.Generation, target, c.Message)
		p = startRollback(p, s, *healthy, back)
	}

	return p
}

// extendCause adds a sentence to the message of a cause.
func extendCause(c *api.Cause, sentence string) {
	c.Message = strings.TrimSuffix(c.Message, ".") + ". " + sentence
}

// startRollback starts a rollout of the last healthy revision. If that has earlier values of secrets, the next plan
// supersedes it with a rollout of the restored spec and the new values, unless exactly that has just failed.
func startRollback(p Plan, s situation, healthy api.Rollout, back restoration) Plan {
	st := &p.Status
	failed := st.Rollout

	rollback := healthy
	rollback.Number = failed.Number + 1
	rollback.Generation = failed.Generation
	rollback.RollbackOf = failed.Generation
	rollback.Reason = api.RollbackReason(failed.Generation)
	rollback.Origin = nil

	rollback.Phase = api.RolloutInProgress
	rollback.StartedAt = s.now
	rollback.ProgressAt = s.now
	rollback.EndedAt = time.Time{}
	rollback.Healthy = 0
	rollback.Wave = 0
	rollback.Waves = 0
	rollback.Placed = failed.Placed
	rollback.Failed = 0
	rollback.Promoted = false
	rollback.Checks = nil
	rollback.Unreached = nil
	rollback.Gate = api.GateSkipped

	// With outdated secrets, the rollback keeps the spec that names the values of its pods, see newRevisions.
	rollback.OutdatedSecrets = failed.OutdatedSecrets
	if len(rollback.OutdatedSecrets) == 0 {
		rollback.Spec = back.spec
	} else if back.keepsScale {
		rollback.Spec = api.KeepScale(healthy.Spec, back.spec)
	}

	if !back.keepsSpec {
		rollback.Generation++ // the write of the restored spec creates it
		p.Rollback = back.spec
		p.RollbackTo = healthy.Number
		p.keepsScale = back.keepsScale
	}

	// As in chooseRollout, the versions follow a change of keys that the pods do not use.
	template := back.template
	declared := s.state.ResolveContents(template)
	rollback.Contents = maps.Clone(healthy.Contents)

	for of, version := range declared.Followed {
		if earlier := healthy.Contents[of]; earlier != "" && !s.state.UsesChangedKey(template, of, version, earlier) {
			rollback.Contents[of] = version
		}
	}

	p.restores = back.configs
	keepsChange := back.keepsConfig || len(back.changedSecrets) > 0
	restoresAny := !back.keepsSpec || len(back.configs) > 0

	// The next plan supersedes the rollback if ContentsHash differs from that of the versions that are declared then.
	if keepsChange && restoresAny {
		// Let it differ, so that the kept versions are rolled out with the healthy spec.
		rollback.ContentsHash = api.HashContents(rollback.Contents, st.Intent.Restart)
	} else {
		// Make it match, so that the restores do not count as a new change.
		afterRestores := maps.Clone(declared.Contents)
		for _, r := range back.configs {
			if afterRestores[r.of] == r.from {
				afterRestores[r.of] = r.to
			}
		}

		rollback.ContentsHash = api.HashContents(afterRestores, st.Intent.Restart)
	}

	archiveRollout(st, s.now)
	st.Rollout = rollback
	st.ObservedGeneration = rollback.Generation
	st.Failures = 0
	st.FailedAt = time.Time{}

	return p
}
