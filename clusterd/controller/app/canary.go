package app

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/gate"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// A canary is a few pods of the new revision that run in addition to the stable ones. When they are healthy, the
// rollout is held until they are promoted or the rollout is aborted.

// countCanary returns how many canary pods run beside the pods of the last healthy revision. It is 0
// if the app has no canary, or the canary was promoted.
func (s *situation) countCanary() int {
	if !s.awaitsPromotion() {
		return 0
	}

	return s.canary
}

// isCanaryHealthy reports whether all canary pods are healthy.
func (s *situation) isCanaryHealthy() bool { return s.countHealthy(s.pods.current) >= s.countCanary() }

// promoteCanary promotes the canary if a user has requested it, or if it has been healthy for
// auto_promote. The rollout then continues with the other pods.
func promoteCanary(s situation) (ro api.Rollout, c changes) {
	ro = s.rollout
	if s.countCanary() == 0 {
		return ro, c
	}

	why := "by a user"

	// A request names its rollout, so that it cannot promote the next one too.
	if s.app.Status.Intent.Promote != ro.Number {
		// Without auto_promote, only a user promotes.
		delay := s.update.AutoPromote.D()
		if delay <= 0 || ro.HeldSince.IsZero() || !s.isCanaryHealthy() || s.gateWait != "" {
			return ro, c
		}

		if left := delay - s.state.Age(ro.HeldSince); left > 0 {
			c.requeue(left)
			return ro, c
		}

		why = "healthy for " + delay.String()
	}

	ro.Promoted = true
	ro.HeldSince = time.Time{}
	ro.ProgressAt = s.now

	c.addEvent(api.ReasonRollingOut, "canary of generation %d is promoted: %s", ro.Generation, why)

	return ro, c
}

// stopFatalStablePod stops one pod of the last healthy revision that cannot run, while the canary is held. That
// may last for days. The failure must not count against the rollout, so the age of the pod serves as the backoff.
func stopFatalStablePod(s situation) (c changes) {
	if s.rollout.Phase != api.RolloutInProgress || s.rollout.HeldSince.IsZero() {
		return c
	}

	for _, pod := range s.pods.outdated {
		hasExited := api.Deref(pod.Status.Fatal).ExitCode != nil // its node restarts the container, or ends the pod
		if !s.isStable(pod) || !cannotRun(pod) || hasExited {
			continue
		}

		if left := maxBackoff - clock.Since(pod.Meta.CreatedAt, s.now); left > 0 {
			c.requeue(left)
			continue
		}

		c.stopFatalPod(pod)

		break
	}

	return c
}

// holdCanary holds the rollout while all canary pods are healthy. The deadline does not count
// meanwhile.
func holdCanary(s situation) (ro api.Rollout, c changes) {
	ro = s.rollout
	switch isHealthy := s.isCanaryHealthy(); {
	case isHealthy && ro.HeldSince.IsZero() && s.gateWait == "" && !awaitsMetric(&ro, s.app.Effective.Metric()):
		// The hold makes terraform apply succeed, so it must not begin while requests or a metric may fail it.
		ro.HeldSince = s.now
		c.requeue(s.update.AutoPromote.D()) // does nothing without auto_promote
		c.addEvent(api.ReasonCanaryHeld, "%s", describeCanary(s, ro.HeldSince))
	case !isHealthy && !ro.HeldSince.IsZero():
		ro.HeldSince = time.Time{}
		ro.ProgressAt = s.now
	}

	if !ro.HeldSince.IsZero() {
		ro.Checks = gate.ReportCanary(s.rollout, s.state.Gate)
	}

	return ro, c
}
