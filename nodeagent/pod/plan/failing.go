package plan

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A node cannot tell whether a pod fails its check by its own fault, or with all others of its app. So it reports the
// failure, and the servers answer in the endpoints whether the pod is spared its restart for now (decision 61).

// spareFor is how long a pod can be spared, at least. Each pod adds up to the same time, so that they do not restart
// together. Without this bound, pods that hang would stay broken while no server can pass the turn on.
const spareFor = 30 * time.Minute

// mayShareFault reports whether a container is judged together with the other pods of its app. Declared ready and live
// checks mean what they say, and the members of a stateful app are not interchangeable.
func (s *state) mayShareFault(name string) bool {
	spec := &s.pod.Spec
	isReplica := spec.App != "" && spec.Ordinal == nil

	return isReplica && name == api.MainContainer && kindOf(s.health(name), checkReady) == checkHealth
}

// isSpared reports whether the restart of a container for its failing check has to wait.
func (s *state) isSpared(c ContainerRecord) bool {
	if !s.observed.Spared || c.FailingSince.IsZero() {
		return false
	}

	limit := spareFor + time.Duration(jitter(s.pod.Meta.UID, "spared", 0)*float64(spareFor))

	return !s.hasReached(c.FailingSince.Add(limit)) // each result of the check causes a new plan
}

// findFailingCheck returns Status.Failing. It reads the statuses of the containers.
func (s *state) findFailingCheck() *api.FailingCheck {
	const name = api.MainContainer

	c := s.container(name)
	if c.FailingSince.IsZero() || s.record.Status.Phase != api.PhaseRunning {
		return nil
	}

	run, _ := s.currentRun(name)
	isRunning := run.State == runtime.Running && c.Termination.RequestedAt.IsZero() && s.areSidecarsReady()

	// A command says nothing about the port, so only the run that has been ready counts as listening. For a TCP check,
	// any failure is one of the port.
	check := api.Deref(s.health(name).Readiness())
	hasListened := c.Answered || (len(check.Exec) == 0 && c.Ready.Failures > 0)
	isClosed := c.Ready.Refused || api.Deref(check.TCP)

	return &api.FailingCheck{Since: c.FailingSince, AcceptsConnections: isRunning && hasListened && !isClosed}
}
