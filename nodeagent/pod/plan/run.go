package plan

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// runPod keeps every container running. It adds steps to p.plan, and updates p.record, the node's checkpoint of the
// pod. resetSandbox and runContainers may call endPod, as when a job completes. isStopping is true from then on, and
// the steps that stop the pod replace all others.
//
// While holdStarts is set, running containers are still supervised, but none is created or started. It is already set
// if the pod waits for the node's run lease, or was loaded from a checkpoint that the API server has yet to confirm.
func (p *planner) runPod() {
	if !p.holdStarts {
		if !p.observed.SandboxReady {
			p.addSteps(Step{Action: CreateSandbox})
		}

		p.advancePhase(api.PhaseStarting)
	}

	// In a new sandbox, the containers must start in their order again.
	if p.observed.SandboxRecreated {
		p.record.MainStarted = false
	}

	p.reportFullDisk()

	// A pod with an ordinal or a CSI volume also waits until the API server has acknowledged its phase "starting"
	// (decision 37). This hold is added only here, or the pod would never have entered that phase above.
	p.holdStarts = p.holdStarts || p.record.needsStartAck(p.pod)

	// If the runtime has lost the sandbox, all containers must be removed before any starts again.
	if p.record.SandboxLoss.IsPending {
		p.resetSandbox()
	} else {
		p.runContainers()
	}

	p.failOnUnknownField()

	if p.isStopping() {
		// Discard the steps that were planned for a running pod. A step that signals a container is recorded as soon
		// as it is planned, so the record must forget it too.
		p.record.Undo(p.plan.Steps)
		p.plan.Steps = nil
		p.stopPod()
	}
}

// failOnUnknownField ends a pod instead of creating a container without a field that this version does not know, which
// may be a restriction. Containers that run stay, as after a downgrade of the agent.
func (p *planner) failOnUnknownField() {
	unknown := p.pod.Meta.Unknown
	if unknown == nil || p.holdStarts || p.isStopping() {
		return
	}

	isCreation := func(s Step) bool { return s.Action == CreateContainer }
	if !p.record.MainStarted || slices.ContainsFunc(p.plan.Steps, isCreation) {
		p.endPod(p.newCause(api.MainContainer, api.ReasonUnknownField, unknown.Error()))
	}
}

// runContainers records the runs that have ended, and starts the next ones. A run is one attempt of a container.
func (p *planner) runContainers() {
	for _, name := range p.containers() {
		p.recordRun(name) // may end the pod
	}

	if _, created := p.currentRun(api.MainContainer); created && !p.record.MainStarted {
		p.recordMainStart()
	}

	if !p.isStopping() {
		p.advanceContainers()
	}
}

// recordMainStart records that the main container was created, which implies that all
// init containers have completed.
func (p *planner) recordMainStart() {
	p.record.MainStarted = true
	for _, name := range p.initContainers() {
		c := p.container(name)
		c.Completed = true
		p.setContainer(name, c)
	}
}

// advanceContainers advances every container that may start. The images of the others
// are pulled meanwhile.
func (p *planner) advanceContainers() {
	for _, name := range p.containers() {
		switch {
		case p.container(name).Completed:
		case p.blockedBy(name) == "": // it waits for no other container
			p.advanceContainer(name)
		case !p.holdStarts:
			p.ensureImage(name, p.spec(name).Image)
		}
	}
}

// advanceContainer moves a container one step towards running.
func (p *planner) advanceContainer(name string) {
	c := p.container(name)
	run, created := p.currentRun(name)
	image := p.spec(name).Image

	switch {
	case created && run.State == runtime.Running:
		p.clearFatal(name, api.ReasonCannotStart, api.ReasonImageUnavailable, api.ReasonPullRefused)

		if name == api.MainContainer {
			p.advancePhase(api.PhaseRunning)
		}

		p.superviseContainer(name, run)
	case p.holdStarts:
	case created && run.State == runtime.Created:
		p.addSteps(Step{Action: StartContainer, Container: name, Attempt: c.Attempt})
	case p.isBackingOff(c):
		p.requeueAt(c.NotBefore)

		if c.Reason == api.ReasonDiskUsage { // frees the disk that its files have filled
			p.removeOlderRuns(name)
		}
	default:
		p.ensureImage(name, image)

		if !p.observed.Images[image].Present {
			return
		}

		// Volumes that start with files from an image must have them before a container is created.
		if copies := p.listDueCopies(); len(copies) > 0 {
			p.fillVolumes(copies)
			return
		}

		p.removeOlderRuns(name)
		p.addSteps(
			Step{Action: CreateContainer, Container: name, Attempt: c.Attempt, Arg: image},
			Step{Action: StartContainer, Container: name, Attempt: c.Attempt},
		)
	}
}

func (p *planner) removeOlderRuns(name string) {
	for _, attempt := range p.olderAttempts(name) {
		p.addSteps(Step{Action: RemoveContainer, Container: name, Attempt: attempt})
	}
}

// ensureImage pulls an image that is not on the node. It reports the container as unable to run
// once pulls have failed for imageGracePeriod.
func (p *planner) ensureImage(name, ref string) {
	image := p.observed.Images[ref]
	if image.Present {
		p.clearFatal(name, api.ReasonImageUnavailable, api.ReasonPullRefused)
		return
	}

	// One failure is not enough: a large pull outlasts the grace period, and a lost connection would fail its release.
	if image.Failures > 1 && image.LastFailure.Sub(image.FirstTry) >= imageGracePeriod {
		reason, message := p.describePullFailure(ref)
		if p.record.Status.Fatal == nil {
			p.addWarning(reason, "%s", message)
		}

		cause := p.newCause(name, reason, message)
		p.setFatal(cause)

		// The pod of a job fails instead of waiting forever. Its job decides about another attempt.
		if p.isJobBeforeMain() {
			p.endPod(cause)
			return
		}
	}

	// The plan may already pull the image for another container.
	isPlanned := slices.ContainsFunc(p.plan.Steps, func(s Step) bool { return s.Action == PullImage && s.Arg == ref })
	if image.Pulling || isPlanned {
		return
	}

	if pullAt := p.nextPullAt(ref); !p.hasReached(pullAt) {
		p.requeueAt(pullAt)
		return
	}

	p.addSteps(Step{Action: PullImage, Container: name, Arg: ref})
}

// nextPullAt returns when the pod asks for an image again. Without a failure, that is now. The node's images have the
// long backoff, so a pod that keeps asking notices new settings of the registry, or a node that has the image.
func (s *state) nextPullAt(ref string) time.Time {
	image := s.observed.Images[ref]
	if image.Failures == 0 {
		return s.now
	}

	delay := backoff(time.Second, imageGracePeriod, image.Failures, jitter(s.pod.Meta.UID, ref, image.Failures))
	next := image.LastFailure.Add(delay)

	if image.NextTry.After(image.LastFailure) && image.NextTry.Before(next) {
		next = image.NextTry
	}

	// One retry falls on the end of the grace period, so the failure is reported then.
	graceEnd := image.FirstTry.Add(imageGracePeriod)
	if image.LastFailure.Before(graceEnd) && next.After(graceEnd) {
		return graceEnd
	}

	return next
}

// describePullFailure returns why an image cannot be pulled, and what the user can do.
func (s *state) describePullFailure(ref string) (reason api.Reason, message string) {
	i := s.observed.Images[ref]
	if i.NotLoaded {
		return api.ReasonImageUnavailable, "image " + ref + " is not loaded, although other tags of it are. " +
			"Load it with: clusterd image load --from-docker " + ref + " -n " + s.pod.Meta.Namespace
	}

	cause := i.Error

	// The pod of a job fails before that time.
	if i.NextTry.After(s.now) && !s.pod.Spec.Once {
		cause += " (next try at " + i.NextTry.UTC().Format(time.TimeOnly) + " UTC)"
	}

	if i.Advice != "" {
		cause = appendAdvice(cause, i.Advice)
	}

	if i.Denied {
		return api.ReasonPullRefused, "the registry refuses image " + ref + ": " + cause
	}

	return api.ReasonImageUnavailable, "image " + ref + " is not on the node and cannot be pulled: " + cause
}
