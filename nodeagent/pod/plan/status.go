package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A run is one start of a container, and its attempt is its number, from 0. p.record is what the node remembers about
// the pod, and p.observed is what it sees now. A run lease is the node's timed permission to run the pod.

// updateStatus computes the status that users and controllers read.
//
// The reason of a pod that has not ended is set in two passes. updateContainerStatuses resets it to that of a
// container, or to none. The first case of the switch that applies to the whole pod then overrides it.
func (p *planner) updateStatus() {
	st := &p.record.Status
	st.Phase = cmp.Or(st.Phase, api.PhasePending)

	// A restarted agent observes no address until it has set up the sandbox again, so the recorded one stays.
	if p.observed.IP != "" {
		st.IP = p.observed.IP
	}

	if st.Phase.HasEnded() {
		p.updateEndedStatus()
		return
	}

	st.Facts = p.observed.Facts

	// These are left from the time before the pod had a node.
	st.AwaitsCapacity = false
	st.AwaitsNode = false
	st.AwaitsPool = false
	st.Lacks = ""

	p.reportDevices()
	p.updateContainerStatuses()
	ready := p.isReady() // reads the container statuses that were just updated

	switch {
	case st.Phase == api.PhaseStopping && p.record.Outcome == api.PhaseFailed && st.Fatal != nil:
		st.Reason = st.Fatal.Reason
		st.Message = st.Fatal.Message
	case st.Phase == api.PhaseStopping:
		st.Reason, st.Message = p.explainStopping()
	case p.waitsForLease:
		st.Reason = api.ReasonNoLease
		st.Message = fmt.Sprintf("waiting for a run lease: node %s cannot reach the leading server", p.pod.Spec.Node)
	case !ready && p.observed.StepReason != "":
		st.Reason = p.observed.StepReason
		st.Message = p.observed.StepError
	case !ready && p.observed.StepError != "":
		st.Reason = api.ReasonNodeError
		st.Message = p.observed.StepError
		if !p.observed.DiskFullSince.IsZero() {
			st.Reason = api.ReasonDiskFull
		}
	case p.record.SandboxLoss.IsPending:
		st.Reason = api.ReasonRestarting
		st.Message = "all containers restart: " + sandboxLostMessage
	}

	p.setReady(ready)
	st.Failing = p.findFailingCheck()
	p.updatePrimaryReport()

	if main := st.Containers[api.MainContainer]; main.State == api.ContainerRunning && st.StartedAt.IsZero() {
		st.StartedAt = main.StartedAt
	}
}

// updatePrimaryReport reports the pod as the primary of its app while the main container runs and passes
// health.primary.
func (p *planner) updatePrimaryReport() {
	st := &p.record.Status
	st.Primary = nil

	since := p.container(api.MainContainer).Primary.Since
	if !since.IsZero() && st.Containers[api.MainContainer].State == api.ContainerRunning {
		st.Primary = &api.PrimaryReport{Since: since}
	}
}

// updateContainerStatuses computes the status of each container, and takes the pod's reason from them.
func (p *planner) updateContainerStatuses() {
	st := &p.record.Status
	old := st.Containers
	st.Containers = map[string]api.ContainerStatus{}
	st.Reason = ""
	st.Message = ""

	for _, name := range p.containers() {
		c := p.containerStatus(name)

		// A run that the runtime has lost is created again with the same attempt, which must not lower the count.
		c.Restarts = max(c.Restarts, old[name].Restarts)
		c.OOMKills = p.record.OOMKills[name].Reported
		c.OOMKilledAt = p.record.OOMKills[name].ReportedAt

		// A restarted agent does not look at the images of the containers that it adopts.
		isRootImage := p.observed.Images[p.spec(name).Image].Image.IsRoot
		c.RootImage = old[name].RootImage || (isRootImage && c.State != api.ContainerWaiting)
		st.Containers[name] = c

		// The last container with a reason determines that of the pod. That is the main
		// container, unless it only waits for another one.
		onlyWaits := c.Reason == api.ReasonInitializing && st.Reason != "" && st.Reason != api.ReasonInitializing
		if c.Reason != "" && !onlyWaits {
			st.Reason = c.Reason
			st.Message = c.Message
		}
	}
}

// isReady reports whether the pod runs and its containers are ready.
func (s *state) isReady() bool {
	st := &s.record.Status
	return st.Phase == api.PhaseRunning && st.Containers[api.MainContainer].Ready && s.areSidecarsReady()
}

// areSidecarsReady reports whether all sidecars with a health check are ready.
func (s *state) areSidecarsReady() bool {
	st := &s.record.Status
	for name, sidecar := range s.pod.Spec.Sidecars {
		if sidecar.Health != nil && !st.Containers[name].Ready {
			return false
		}
	}

	return true
}

// updateEndedStatus sets the final status.
func (p *planner) updateEndedStatus() {
	st := &p.record.Status
	st.Ready = false
	st.Primary = nil
	st.Failing = nil

	switch {
	case p.record.Isolated:
		st.Reason = api.ReasonIsolated
		st.Message = "node " + p.pod.Spec.Node +
			" lost contact with the control plane and killed the pod, so that it can run on another node"
	case st.Phase == api.PhaseLost:
		st.Reason = api.ReasonNodeShutdown
		st.Message = fmt.Sprintf("node %s stopped the pod because the node was shut down", p.pod.Spec.Node)
	case st.Phase == api.PhaseFailed && st.Fatal != nil:
		st.Reason = st.Fatal.Reason
		st.Message = st.Fatal.Message
	default:
		st.Reason = ""
		st.Message = ""
	}

	if st.EndedAt.IsZero() {
		st.EndedAt = p.now.UTC()
	}

	for name, c := range st.Containers {
		c.State = api.ContainerExited
		c.Ready = false
		c.PID = 0
		c.Reason = ""
		c.Message = ""
		c.CheckStatus = 0
		c.StorageFull = false
		c.Last = p.container(name).LastExit
		st.Containers[name] = c
	}
}

func (p *planner) setReady(ready bool) {
	st := &p.record.Status
	if ready && !st.Ready {
		st.ReadyAt = p.now.UTC()
	}

	if ready {
		p.record.WasReady = true
	}

	st.Ready = ready
}

// reportReboot reports that no container of the pod is running. That is certain after a
// reboot, even before the runtime has answered.
func (p *planner) reportReboot() {
	st := &p.record.Status
	st.Ready = false
	st.Primary = nil
	st.Failing = nil

	if st.Phase != api.PhaseStopping {
		st.Reason = api.ReasonNodeRebooted
		st.Message = "no container is running yet: " + rebootMessage
	}

	for name, c := range st.Containers {
		if c.State == api.ContainerRunning {
			c.State = api.ContainerWaiting
			c.Ready = false
			c.PID = 0
			st.Containers[name] = c
		}
	}
}

// containerStatus returns the status of one container.
func (s *state) containerStatus(name string) api.ContainerStatus {
	c := s.container(name)
	spec := s.spec(name)
	r, created := s.currentRun(name)
	image := s.observed.Images[spec.Image]

	// While a container waits, Attempt is the number of its coming run, which counts as a restart only once started.
	st := api.ContainerStatus{State: api.ContainerWaiting, Restarts: max(0, c.Attempt-1), Last: c.LastExit}

	switch {
	case created && r.State == runtime.Running:
		st.State = api.ContainerRunning
		st.Restarts = c.Attempt
		st.PID = r.PID
		st.StartedAt = r.StartedAt.UTC()
		st.Image = r.Image
		st.Ready = c.Healthy

		st.Reason, st.Message, st.CheckStatus = s.explainRunning(name)
		st.StorageFull = st.Reason == api.ReasonUnhealthy && len(s.observed.FullMounts[name]) > 0
	case created && r.State == runtime.Exited:
		st.State = api.ContainerExited
		st.Restarts = c.Attempt
		st.Image = r.Image
	case c.Completed:
		st.State = api.ContainerExited
		st.Restarts = c.Attempt
	case created || s.holdStarts: // it is about to start, or the whole pod waits: it has no reason of its own
	// One crash may be an accident, but a start that was refused will be refused again, so it is reported at once.
	case c.Failures >= crashLoopFailures || c.Reason == api.ReasonCannotStart:
		st.Reason = c.Reason
		st.Message = c.Message
	case c.Failures > 0 && s.isBackingOff(c):
		st.Reason = api.ReasonRestarting
		st.Message = c.Message
	case !image.Present && image.Error != "":
		st.Reason, st.Message = s.describePullFailure(spec.Image)
	case s.observed.Fill.Running: // files are being copied from images into the pod's volumes
		st.Reason, st.Message = s.observed.Fill.describe()
	// If the pod waits for files from this container's image, the pull below is the better explanation.
	case s.blockedBy(name) != "" && !s.isCopiedFrom(name):
		st.Reason = api.ReasonInitializing
		st.Message = s.describeWait(name)
	case !image.Present:
		st.Reason = api.ReasonPulling
		st.Message = "pulling image " + spec.Image
		if image.Progress != "" {
			st.Message += ": " + image.Progress
		}
	}

	// Keep the HTTP status of the previous run's check: a deadline may pass before the next run has failed its own.
	if !st.Ready && c.Failures > 0 {
		st.CheckStatus = cmp.Or(st.CheckStatus, c.CheckStatus)
	}

	return st
}

// explainRunning returns what is wrong with a running container, if anything, and the HTTP status code of
// its failing check.
func (s *state) explainRunning(name string) (reason api.Reason, message string, checkStatus int) {
	var problems []string

	if !s.container(name).Healthy && s.hasRecentOOMKill(name) {
		reason = api.ReasonOutOfMemory
		problems = append(problems, s.spec(name).DescribeOOMKill(name))
	}

	failing, checkStatus := s.describeFailingCheck(name)
	if failing != "" {
		reason = cmp.Or(reason, api.ReasonUnhealthy)
		problems = append(problems, failing+s.describeFullMounts(name))
	}

	return reason, strings.Join(problems, ". Also, "), checkStatus
}

// describeWait returns which container another one waits for.
func (s *state) describeWait(name string) string {
	blocker := s.blockedBy(name)
	if s.isInit(blocker) {
		return fmt.Sprintf("%s waits for init container %s to complete", name, blocker)
	}

	return fmt.Sprintf("%s waits for sidecar %s to start", name, blocker)
}

// unkillableAfter is how long after its grace period a pod reports that a container
// survives SIGKILL.
const unkillableAfter = 10 * time.Second

// describeDrain returns what the stop signal waits for.
func (s *state) describeDrain() string {
	edges := s.observed.Drain.Edges
	if len(edges) == 0 {
		return "waiting until the pod gets no new connections, and has accepted all others"
	}

	return fmt.Sprintf("waiting until the pod answers the requests from the edge of %s, and DNS caches expire, "+
		"for at most %s (stop.grace_period)", human.List(edges, 1), s.gracePeriod())
}

// explainStopping returns why a pod that was asked to stop has not ended yet.
func (p *planner) explainStopping() (reason api.Reason, message string) {
	signalAt := p.record.Stop.SignalAt
	if signalAt.IsZero() {
		return api.ReasonDraining, p.describeDrain()
	}

	if p.observed.StepError != "" {
		return api.ReasonNodeError, "the pod cannot be removed from its node: " + p.observed.StepError
	}

	reportAt := signalAt.Add(p.gracePeriod() + unkillableAfter)

	for _, name := range slices.Sorted(maps.Keys(p.runningContainers())) {
		if !p.container(name).Termination.Killed {
			continue
		}

		if p.hasReached(reportAt) {
			return api.ReasonUnkillable, name + " is still running after SIGKILL: " +
				"one of its processes waits for a disk, a network file system or a device"
		}

		p.requeueAt(reportAt)
	}

	return "", ""
}
