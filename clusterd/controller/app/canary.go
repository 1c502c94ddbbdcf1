package app

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A canary is a few pods of the new revision that run in addition to the stable ones. When they are healthy, the
// rollout is held until they are promoted or the rollout is aborted.

// countCanary returns how many canary pods run beside the pods of the last healthy revision. It is 0
// if the app has no canary, or the canary was promoted.
func (p *planner) countCanary() int {
	if !p.awaitsPromotion() {
		return 0
	}

	return p.canary
}

// isCanaryHealthy reports whether all canary pods are healthy.
func (p *planner) isCanaryHealthy() bool { return p.countHealthy(p.pods.current) >= p.countCanary() }

// promoteCanary promotes the canary if a user has requested it, or if it has been healthy for
// auto_promote. The rollout then continues with the other pods.
func (p *planner) promoteCanary() {
	if p.countCanary() == 0 {
		return
	}

	ro := p.rollout
	why := "by a user"

	// A request names its rollout, so that it cannot promote the next one too.
	if p.Status.Intent.Promote != ro.Number {
		// Without auto_promote, only a user promotes. awaitsRequests means that the HTTP requests to the new pods do
		// not yet show whether the revision is worse than the stable one.
		delay := p.update.AutoPromote.D()
		if delay <= 0 || ro.HeldSince.IsZero() || !p.isCanaryHealthy() || p.awaitsRequests {
			return
		}

		if left := delay - p.now.Sub(ro.HeldSince); left > 0 {
			p.requeue(left)
			return
		}

		why = "healthy for " + delay.String()
	}

	ro.Promoted = true
	ro.HeldSince = time.Time{}
	ro.ProgressAt = p.now

	p.addEvent(api.ReasonCanaryPromoted, "canary of generation %d is promoted: %s", ro.Generation, why)
}

// replaceFatalStablePod stops one pod of the last healthy revision that cannot run, while the canary is held. That
// may last for days. The failure must not count against the rollout, so the age of the pod serves as the backoff.
func (p *planner) replaceFatalStablePod() {
	if p.rollout.HeldSince.IsZero() {
		return
	}

	for i, pod := range p.pods.outdated {
		hasExited := api.Deref(pod.Status.Fatal).ExitCode != nil // its node restarts the container, or ends the pod
		if !p.isStable(pod) || !cannotRun(pod) || hasExited {
			continue
		}

		if left := maxBackoff - p.now.Sub(pod.Meta.CreatedAt); left > 0 {
			p.requeue(left)
			continue
		}

		p.pods.outdated = slices.Delete(p.pods.outdated, i, i+1)
		p.stopFatalPod(pod)

		return
	}
}

// holdCanary holds the rollout while all canary pods are healthy. The deadline does not count
// meanwhile.
func (p *planner) holdCanary() {
	ro := p.rollout
	switch isHealthy := p.isCanaryHealthy(); {
	case isHealthy && ro.HeldSince.IsZero() && !p.awaitsRequests && !awaitsMetric(ro, p.app.Effective.Metric()):
		// The hold makes terraform apply succeed, so it must not begin while requests or a metric may fail it.
		ro.HeldSince = p.now
		p.recordChecks()
		p.requeue(p.update.AutoPromote.D()) // does nothing without auto_promote
		p.addEvent(api.ReasonCanaryHeld, "%s", p.describeCanary())
	case !isHealthy && !ro.HeldSince.IsZero():
		ro.HeldSince = time.Time{}
		ro.ProgressAt = p.now
	}
}
