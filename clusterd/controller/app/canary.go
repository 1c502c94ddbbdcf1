package app

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// countCanary returns how many canary pods run beside the pods of the last healthy revision. It is 0
// if the app has no canary, or the canary was promoted.
func (p *planner) countCanary() int {
	ro := &p.Status.Rollout
	if p.update.Canary == nil || ro.Phase != api.RolloutInProgress || ro.Promoted || ro.IsRollback() || p.isResize ||
		p.healthy.name == "" {
		return 0
	}

	return min(*p.update.Canary, p.desired)
}

// isCanaryHealthy reports whether all canary pods are healthy.
func (p *planner) isCanaryHealthy() bool { return p.countHealthy(p.pods.current) >= p.countCanary() }

// promoteCanary promotes the canary if a user has requested it, or if it has been healthy for
// auto_promote. The rollout then continues with the other pods.
func (p *planner) promoteCanary() {
	ro := &p.Status.Rollout
	if p.countCanary() == 0 {
		return
	}

	why := ""
	if ro.Number > 0 && p.Status.Intent.Promote == ro.Number {
		why = "by a user"
	} else if auto := p.update.AutoPromote.D(); auto > 0 && !ro.HeldSince.IsZero() && p.isCanaryHealthy() {
		if left := auto - p.now.Sub(ro.HeldSince); left > 0 {
			p.requeue(left)
			return
		}

		why = "healthy for " + auto.String()
	} else {
		return
	}

	ro.Promoted = true
	ro.HeldSince = time.Time{}
	ro.ProgressAt = p.now
	p.addEvent("canary_promoted", "canary of generation %d is promoted: %s", ro.Generation, why)
}

// updateCanary updates the canary pods, and maintains the desired number of pods of the last healthy
// revision.
func (p *planner) updateCanary() {
	current, evicted := p.evictions.split(p.pods.current)
	p.updateGroup(podGroup{revision: p.target, current: current, replaced: evicted, desired: p.countCanary()})
	p.keepReadyPods()
	isStable := func(pod *api.Pod) bool { return pod.Spec.Revision == p.healthy.name }
	stable, moved := p.evictions.split(workload.Filter(p.pods.outdated, isStable))
	others := workload.Filter(p.pods.outdated, func(pod *api.Pod) bool { return !isStable(pod) })
	p.requeueUntilHealthy(stable)
	p.updateGroup(podGroup{p.healthy, stable, append(moved, others...), p.desired, p.minAvailable})
	p.holdCanary()
}

// keepReadyPods cancels stops while fewer pods than desired would be ready. If an aborted revision is
// tried again, more of its pods may run than the canary has, and few others.
func (p *planner) keepReadyPods() {
	extra := len(workload.Ready(p.pods.running())) - p.desired
	p.Stop = slices.DeleteFunc(p.Stop, func(s workload.Stop) bool {
		if !s.Pod.Status.Ready {
			return false
		}

		extra--

		return extra < 0
	})
}

// holdCanary holds the rollout while all canary pods are healthy. The deadline does not count
// meanwhile.
func (p *planner) holdCanary() {
	ro := &p.Status.Rollout
	switch isHealthy := p.isCanaryHealthy(); {
	case isHealthy && ro.HeldSince.IsZero():
		ro.HeldSince = p.now
		p.requeue(p.update.AutoPromote.D())
		p.addEvent("canary_held", "%s", describeCanary(p))
	case !isHealthy && !ro.HeldSince.IsZero():
		ro.HeldSince = time.Time{}
		ro.ProgressAt = p.now
	}
}
