package app

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/gate"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// settleTime is how long all pods must have been ready before a rollout ends that did not wait for each of them. A
// program that exits at once fails the rollout also in the last wave.
const settleTime = time.Second

// A pod is healthy when it has been ready for healthy_for. The first healthy pod proves its revision.

// limits has the numbers that a plan must respect. They do not change while it is computed.
type limits struct {
	healthLimits

	desired      int  // pods
	surge        int  // pods that may exist in addition
	canary       int  // pods of the target revision before a promotion
	maxParallel  int  // pods that may be replaced at a time
	minAvailable int  // ready pods that updates and evictions must keep
	usesWaves    bool // pods are replaced in batches, each after the previous one is healthy
}

// healthLimits has how long pods must be ready.
type healthLimits struct {
	healthyFor time.Duration // until a pod counts as healthy
	stableFor  time.Duration // replaces healthyFor for pods in which no container has exited
	settleFor  time.Duration // all pods, before the rollout ends
	exposedAt  time.Time     // earlier readiness does not count

	watchFor time.Duration          // at least, while a pod fails to reach a destination that is not excused
	excused  []api.FailedConnection // because healthy revisions have failed to reach them, too
}

// computeLimits returns the limits of an app whose status has the number of pods that it needs now.
func computeLimits(app *api.App, r revisions, pods podSets, evicted evictions, s workload.State) limits {
	update := api.Deref(app.Effective.Update)
	desired := app.Status.Desired

	l := limits{
		healthLimits: chooseHealthLimits(app, r, pods),
		desired:      desired,
		canary:       min(api.Deref(update.Canary), desired),
		maxParallel:  update.CountParallel(desired),
		minAvailable: api.MinAvailable(app),
	}

	if s.IsRouted {
		l.exposedAt = gate.FindExposure(app, &r.rollout, s.Now)
	}

	// Only the pod that proves a release is watched longer.
	if r.judgesConnections() && r.rollout.Healthy == 0 && l.healthyFor > 0 {
		l.watchFor = watchTime
		l.excused = r.unreached
	}

	// An ordinal has one pod at a time, and each has to prove itself.
	if stateful := app.Effective.Stateful; stateful != nil {
		if stateful.Order == api.OrderOrdered {
			l.maxParallel = 1
		}

		return l
	}

	l.usesWaves = update.Strategy == api.StrategyRolling

	// s.MaxSurge is set if the nodes or the quota had no room for the whole surge of the previous plan.
	l.surge = update.Surge.Of(desired)
	if s.MaxSurge > 0 {
		l.surge = min(l.surge, s.MaxSurge)
	}

	// An eviction should not cause an outage, so the only pod counts as needed even if minAvailable is 0. A surge does
	// not help a pod that must stop first, for example because it writes to a local volume.
	needsAllPods := desired == 1 || l.minAvailable >= desired
	if needsAllPods && len(evicted) > 0 && !evicted.mustStopFirst() {
		l.surge = max(l.surge, 1) // otherwise the evicted pods could never be replaced
	}

	// The shortcut below is not taken for a declared healthy_for, a resize or a canary. Nor is it just after an outage
	// of the control plane (CatchUpLeft), when a pod that seems to have been ready all the time may have crashed.
	isCanary := l.canary > 0 && r.awaitsPromotion()
	provesEachPod := declaresHealthyFor(app) || r.isResize || isCanary || s.CatchUpLeft(r.rollout.StartedAt) > 0

	// Once one pod has proved the revision, the others are healthy as soon as they are ready: stableFor becomes 0.
	isProved := r.rollout.Healthy > 0 || slices.ContainsFunc(pods.current, func(pod *api.Pod) bool {
		return r.isServing(pod) && l.untilHealthy(pod, s.Now) <= 0
	})
	if isProved && !provesEachPod {
		l.healthLimits = healthLimits{healthyFor: l.healthyFor, settleFor: settleTime}
	}

	return l
}

// chooseHealthLimits returns how long pods must be ready, before a proof shortens that.
func chooseHealthLimits(app *api.App, r revisions, pods podSets) healthLimits {
	healthyFor := api.Deref(app.Effective.Update).HealthyFor.D()

	// A stateful pod can be outdated although it has the target revision, for example if its ordinal is surplus.
	replacesReady := slices.ContainsFunc(pods.outdated, func(pod *api.Pod) bool {
		return pod.Status.Ready && pod.Spec.Revision != r.target.name
	})

	switch {
	case r.hasFailedRollback(): // its pods may be ready only between two crashes
		return healthLimits{healthyFor: recoveryTime, stableFor: recoveryTime}
	case r.isResize: // an earlier rollout has proved the revision
		return healthLimits{}
	case r.isFirst && !replacesReady && app.Effective.Health != nil && !declaresHealthyFor(app):
		// No serving pod is at stake, and the check shows that the program has started, so the first apply ends early.
		return healthLimits{healthyFor: healthyFor, stableFor: api.FirstHealthyFor}
	}

	return healthLimits{healthyFor: healthyFor, stableFor: healthyFor}
}

func declaresHealthyFor(app *api.App) bool { return api.Deref(app.Spec.Update).HealthyFor != "" }

// untilHealthy returns how long a ready pod must stay ready until it counts as healthy. The time starts again when
// a container exits, since the exit of a sidecar need not make the pod unready.
func (l healthLimits) untilHealthy(pod *api.Pod, now time.Time) time.Duration {
	since := workload.SelectLatest(pod.Status.ReadyAt, l.exposedAt)
	required := l.stableFor
	for name, c := range pod.Status.Containers {
		if c.Last == nil {
			continue
		}

		if pod.Spec.IsInit(name) && c.Last.Code == 0 {
			continue // it is meant to exit
		}

		required = l.healthyFor
		since = workload.SelectLatest(since, clock.Believe(c.Last.At, now))
	}

	if l.isWatched(pod) {
		required = max(required, l.watchFor)
	}

	return required - clock.Since(since, now)
}

// isWatched reports whether a ready pod needs watchFor, because it fails to reach a new destination.
func (l healthLimits) isWatched(pod *api.Pod) bool {
	return l.watchFor > 0 && pod.Status.Ready && len(omitKnown(pod.Status.Facts.Connections, l.excused)) > 0
}

// untilSettled returns how long the ready pods of a rollout must stay ready before it ends.
func (l healthLimits) untilSettled(pods []*api.Pod, now time.Time) (left time.Duration) {
	for _, pod := range pods {
		left = max(left, l.settleFor-clock.Since(pod.Status.ReadyAt, now))
	}

	return left
}

// mayStopFirst reports whether the last old pod can stop before a new one is ready.
func mayStopFirst(app *api.App) bool {
	update := api.Deref(app.Effective.Update)
	handsOverDevices := app.Spec.MayStopForDevices() && api.Desired(app) == 1

	return update.Surge.IsNone() || update.Strategy == api.StrategyRecreate || api.MinAvailable(app) == 0 ||
		handsOverDevices
}
