package app

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// planner computes the plan of one app at one moment. Its steps add to Plan, and take the pods that they stop out of
// the running ones. All other fields are set once.
type planner struct {
	Plan
	revisions
	limits

	app       *api.App
	update    api.Update
	state     workload.State
	now       time.Time
	mode      mode
	pods      podSets
	evictions evictions
	names     podNames

	awaitsRequests bool // the errors of the new pods are suspicious, so the rollout goes no further
}

// mode has the steps in which replicated, per-node and stateful apps differ.
type mode interface {
	// countDesired returns how many pods the app needs, unless it sleeps.
	countDesired() int
	// classifyPods corrects the sets into which their phases and revisions have put the pods.
	classifyPods(podSets) podSets
	// updatePods plans the next step towards the desired pods of the target revision. At most parallel of them
	// are not healthy at a time.
	updatePods(parallel int)
	// stopUnneeded stops the pods of the target revision that need not wait for updatePods.
	stopUnneeded()
	// fillGaps keeps the app running with pods of a revision, while a rollout waits or after it has failed.
	fillGaps(revision)
	// findFailure returns a cause if more than budget pods have failed in a way that their status does not show.
	findFailure(budget int) *api.Cause
}

func newMode(p *planner) mode {
	switch spec := p.app.Effective; {
	case api.Deref(spec.PerNode):
		return &perNode{planner: p, nodes: selectNodes(p.app, p.state)}
	case spec.Stateful != nil:
		return &stateful{planner: p, podOf: map[int]*api.Pod{}}
	}

	return &replicated{p}
}

// podSets has the pods of an app by their state.
type podSets struct {
	revision string
	all      []*api.Pod
	current  []*api.Pod // of the target revision
	outdated []*api.Pod // of other revisions
	stopping []*api.Pod
	ended    []*api.Pod
	// lingering has the pods of a per_node app that wait until other pods have left their node.
	lingering []*api.Pod
}

func newPodSets(pods []*api.Pod, revision string) (s podSets) {
	s = podSets{revision: revision, all: pods}
	for _, pod := range pods {
		switch {
		case workload.HasEnded(pod):
			s.ended = append(s.ended, pod)
		case isStopping(pod):
			s.stopping = append(s.stopping, pod)
		case pod.Spec.Revision == revision:
			s.current = append(s.current, pod)
		default:
			s.outdated = append(s.outdated, pod)
		}
	}

	return s
}

// isStopping reports whether a pod is being deleted and has not ended yet.
func isStopping(pod *api.Pod) bool { return pod.Meta.IsDeleting() && !workload.HasEnded(pod) }

// running returns the pods that neither stop nor have ended.
func (s podSets) running() []*api.Pod { return slices.Concat(s.current, s.outdated) }

// hasOther reports whether pods of other revisions run or stop.
func (s podSets) hasOther(revision string) bool {
	return len(s.outdated) > 0 ||
		slices.ContainsFunc(s.stopping, func(pod *api.Pod) bool { return pod.Spec.Revision != revision })
}

// ComputePlan returns the next step for an app: of its rollout while that is in progress, else to
// replace failed and evicted pods. A nil app does not exist any more, and its pods are removed.
func ComputePlan(app *api.App, s workload.State) Plan {
	if app == nil || app.Meta.IsDeleting() {
		return planDeletion(app, s)
	}

	p := &planner{app: app, update: api.Deref(app.Effective.Update), state: s, now: s.Now}
	p.Status = app.Status
	p.Status.History = slices.Clone(p.Status.History)
	p.Status.Refused = nil

	p.mode = newMode(p)
	p.Status.Desired = p.mode.countDesired()
	p.startRollout(app, s)
	recordHostNodes(&p.Status.Rollout, app, s)
	p.dropUnplacedReplicas(app, s)
	silentEdge := p.planSleep(app, s)

	p.revisions = newRevisions(app, &p.Status)
	p.target.isOversized = p.isTargetOversized()
	p.pods = p.mode.classifyPods(newPodSets(s.Pods, p.target.name))
	p.names = newPodNames(app.Meta.Name, s.Pods)

	sized := *app
	sized.Status.Desired = p.Status.Desired
	p.evictions = p.planEvictions(&sized, s, p.pods.running())
	p.limits = computeLimits(&sized, p.revisions, p.pods, p.evictions, s)

	p.allowedSurge = p.surge
	if s.MaxSurge > 0 {
		p.requeue(batch.RefusalRetry) // room may become free without a change of the app's pods
	}

	p.countPods(p.pods)
	p.recordPrimary(p.pods)
	p.stopOverduePods()

	if p.Status.Rollout.Phase == api.RolloutInProgress {
		p.continueRollout()
	} else {
		p.maintainPods()
	}

	if p.Status.Rollout.Revision != p.target.name { // the rollout has just been rolled back
		p.countPods(newPodSets(s.Pods, p.Status.Rollout.Revision))
	}

	p.markAwaitedPods()
	p.updateVolumeProtection(app, s)
	p.Status.Reason, p.Status.Message = p.describeStatus(silentEdge)

	if len(p.Create) > 0 {
		p.addEvent(api.ReasonPodsCreated, "created %s", workload.Names(p.Create))
	}

	for _, stop := range p.Stop {
		p.addEvent(api.ReasonStopping, "%s is stopped: %s", stop.Pod.Meta.Name, stop.Message)
	}

	return p.Plan
}

// planDeletion stops the pods of a deleted app, and removes the app when none is left.
func planDeletion(app *api.App, s workload.State) (p Plan) {
	sets := newPodSets(s.Pods, "")
	p.Finalize = sets.ended
	for _, pod := range sets.running() {
		p.Stop = append(p.Stop, workload.Stop{Pod: pod, Reason: workload.OwnerDeleted, Message: "the app is deleted"})
	}

	if app == nil {
		return p
	}

	p.updateVolumeProtection(app, s)

	p.Status = app.Status
	p.countPods(sets)

	if len(s.Pods) == 0 {
		p.finalizesApp = true
		return p
	}

	p.Status.Ready = 0
	p.Status.Reason = api.ReasonDeleting
	p.Status.Message = fmt.Sprintf("being deleted: waits for %s to end", workload.Names(s.Pods))

	return p
}

// countReplicas returns how many pods an app with replicas or scale needs now, unless it sleeps.
func countReplicas(app *api.App, s workload.State) int {
	if scale := app.Effective.Scale; scale != nil {
		return min(max(cmp.Or(s.Scaled, app.Status.Desired), scale.MinAwake()), scale.Max)
	}

	return api.Deref(app.Effective.Replicas)
}

// countPods sets the numbers of pods in the status.
func (p *Plan) countPods(s podSets) {
	isUpdated := func(pod *api.Pod) bool { return pod.Spec.Revision == s.revision }

	p.Status.Replicas = len(s.current) + len(s.outdated) + len(s.stopping) + len(s.lingering)
	p.Status.Ready = len(workload.Ready(s.running()))
	p.Status.Updated = len(workload.Filter(s.running(), isUpdated))
}

// isHealthy reports whether a pod has been ready for long enough.
func (p *planner) isHealthy(pod *api.Pod) bool {
	return p.isServing(pod) && p.untilHealthy(pod, p.now) <= 0
}

// requeueUntilHealthy requeues the app for the time when the next of the pods becomes healthy.
func (p *planner) requeueUntilHealthy(pods []*api.Pod) {
	for _, pod := range pods {
		if p.isServing(pod) {
			p.requeue(p.untilHealthy(pod, p.now))
		}
	}
}

func (p *planner) countHealthy(pods []*api.Pod) int { return len(workload.Filter(pods, p.isHealthy)) }
