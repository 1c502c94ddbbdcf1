package plan

import (
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// state is all that the plan for one pod is based on: its spec, what is observed on the node now, and the record that
// the node remembers about it. Its methods change nothing.
//
// A run is one start of a container. The runs of a container are numbered by their attempt.
type state struct {
	pod      *api.Pod
	observed Observed
	now      time.Time
	record   *Record

	holdStarts    bool // no container may be created or started
	waitsForLease bool // starts are held because the node has no run lease, its timed permission to run the pod
}

// hasReached reports whether t is now or in the past.
func (s *state) hasReached(t time.Time) bool { return !s.now.Before(t) }

// believe is for times from the runtime and from checkpoints, which lack the monotonic clock.
func (s *state) believe(record time.Time) time.Time { return clock.Believe(record, s.now) }

// isBackingOff reports whether a container that has failed must still wait for its restart.
func (s *state) isBackingOff(c ContainerRecord) bool {
	return clock.IsWaiting(c.NotBefore, s.restartPolicy().MaxBackoff.D(), s.now)
}

// initContainers returns the names of the init containers in start order.
func (s *state) initContainers() []string { return s.pod.Spec.InitNames() }

// sidecars returns the names of the sidecars in start order.
func (s *state) sidecars() []string { return slices.Sorted(maps.Keys(s.pod.Spec.Sidecars)) }

// containers returns the names of all containers in start order. The main container
// is the last.
func (s *state) containers() []string {
	return append(append(s.initContainers(), s.sidecars()...), api.MainContainer)
}

func (s *state) isInit(name string) bool { return s.pod.Spec.IsInit(name) }

func (s *state) isSidecar(name string) bool {
	_, ok := s.pod.Spec.Sidecars[name]
	return ok
}

func (s *state) spec(name string) api.Container {
	switch {
	case s.isInit(name):
		return s.pod.Spec.Init[s.pod.Spec.FindInit(name)].Container()
	case s.isSidecar(name):
		return s.pod.Spec.Sidecars[name]
	}

	return s.pod.Spec.Container
}

func (s *state) container(name string) ContainerRecord { return s.record.Containers[name] }

// currentRun returns the current run of a container, if it was created.
func (s *state) currentRun(name string) (r runtime.Status, created bool) {
	r, created = s.observed.Runs[RunID(s.pod.Meta.UID, name, s.container(name).Attempt)]
	return r, created
}

// runningContainers returns the current runs that are running, by container.
func (s *state) runningContainers() map[string]runtime.Status {
	out := map[string]runtime.Status{}
	for _, name := range s.containers() {
		if r, ok := s.currentRun(name); ok && r.State == runtime.Running {
			out[name] = r
		}
	}

	return out
}

// olderAttempts returns the runs of a container before the current one that still exist.
func (s *state) olderAttempts(name string) []int {
	var old []int
	for _, r := range s.observed.Runs {
		if n := AttemptOf(r.Labels); r.Labels[LabelContainer] == name && n < s.container(name).Attempt {
			old = append(old, n)
		}
	}

	slices.Sort(old)

	return old
}

// isStopping reports whether the pod was asked to stop, or ends by itself.
func (s *state) isStopping() bool { return !s.record.Stop.RequestedAt.IsZero() }

// mustStop reports whether the pod has a reason to stop, or has begun to: a stop is never undone. A pod is orphaned if
// the API server no longer has it, or has declared it lost.
func (s *state) mustStop() bool {
	return s.observed.Orphaned || s.pod.Meta.IsDeleting() || s.observed.NodeShutdown || s.isStopping() ||
		s.record.Status.Phase == api.PhaseStopping
}

// isRemoved reports whether nothing of the pod is left on the node.
func (s *state) isRemoved() bool { return s.observed.SandboxRemoved && len(s.observed.Runs) == 0 }

// blockedBy returns the container that must have started or completed before the named one
// may start. It is empty if the container may start. Once the main container was
// started, all containers restart independently.
func (s *state) blockedBy(name string) string {
	if s.record.MainStarted {
		return ""
	}

	for _, init := range s.initContainers() {
		if init == name {
			return ""
		}

		if !s.container(init).Completed {
			return init
		}
	}

	if name != api.MainContainer {
		return ""
	}

	// Readiness does not count: a proxy passes its ready check only once the main container answers.
	for _, sidecar := range s.sidecars() {
		r, created := s.currentRun(sidecar)
		if !created || r.State != runtime.Running || !s.container(sidecar).hasStarted(s.health(sidecar)) {
			return sidecar
		}
	}

	return ""
}

// isJobBeforeMain reports whether the pod runs once, and its main container has yet to start. A fault that holds it up
// then ends the pod. Later only the main container does, because anything else would abort its work.
func (s *state) isJobBeforeMain() bool {
	main, created := s.currentRun(api.MainContainer)
	hasStarted := !s.record.Status.StartedAt.IsZero() || (created && main.State != runtime.Created)

	return s.pod.Spec.Once && !hasStarted && s.record.Outcome == ""
}

// restartPolicy returns how the pod's containers are restarted.
func (s *state) restartPolicy() api.Restart { return s.pod.Spec.Restart.OrDefault() }

func (s *state) gracePeriod() time.Duration { return gracePeriodOf(s.pod) }

func gracePeriodOf(pod *api.Pod) time.Duration { return api.Deref(pod.Spec.Stop).GracePeriod.D() }

// stopSignal returns the signal that asks a container to stop. The pod declares it for
// the main container. Otherwise the image's own signal applies.
func (s *state) stopSignal(name string) string {
	if declared := api.Deref(s.pod.Spec.Stop).Signal; declared != "" && name == api.MainContainer {
		return declared
	}

	if fromImage := s.observed.Images[s.spec(name).Image].Image.StopSignal; fromImage != "" {
		return fromImage
	}

	return "SIGTERM"
}

// finalPhase returns the phase of the pod once it has stopped.
func (s *state) finalPhase() api.Phase {
	switch {
	case s.record.Outcome != "": // the pod has ended by itself
		return s.record.Outcome
	case s.record.Stop.NodeShutdown:
		return api.PhaseLost
	case s.record.Status.Fatal != nil || s.pod.Spec.Once:
		// The pod of a job without an outcome was stopped before it had done its work.
		return api.PhaseFailed
	}

	return api.PhaseSucceeded
}

// newCause returns a cause that names the container, the pod and its node.
func (s *state) newCause(container string, reason api.Reason, message string) *api.Cause {
	return &api.Cause{
		Reason:    reason,
		Message:   message,
		Pod:       s.pod.Meta.Name,
		Node:      s.pod.Spec.Node,
		Container: container,
	}
}
