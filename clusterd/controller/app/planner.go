package app

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// planner computes the plan of one app at one moment.
type planner struct {
	Plan
	app   *api.App
	state workload.State
	now   time.Time

	pods       podSets
	target     revision // of the current rollout
	healthy    revision // of the last complete rollout; its name is "" if there is none
	isResize   bool     // both are equal, so the rollout only changes the number of pods
	evictions  evictions
	ordinals   *ordinals // nil unless the app is stateful
	nodePods   *nodePods // nil unless the app is per_node
	names      podNames
	missing    *api.Cause // the config or secret that the rollout waits for
	silentEdge string     // a node that keeps an idle app awake, because its edge does not answer
	update     api.Update
	healthyFor time.Duration // how long a pod must be ready to count as healthy
	// stableFor replaces healthyFor for pods in which no container has exited.
	stableFor time.Duration
	settleFor time.Duration // how long all pods must be ready before the rollout ends

	desired      int // pods
	maxParallel  int // pods that may be replaced at a time; in a wave, those that it still lacks
	minAvailable int // ready pods that updates and evictions must keep
}

// revision has everything that the pods of a rollout are created from.
type revision struct {
	template api.PodTemplate
	name     string
	contents map[string]string // versions of the configs and secrets
}

// podSets has the pods of an app by their state.
type podSets struct {
	all      []*api.Pod
	current  []*api.Pod // of the target revision
	outdated []*api.Pod // of other revisions
	stopping []*api.Pod
	ended    []*api.Pod
	// lingering has the pods of a per_node app that wait until other pods have left their node.
	lingering []*api.Pod
}

func newPodSets(pods []*api.Pod, revision string) (s podSets) {
	s.all = pods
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

	p := &planner{app: app, state: s, now: s.Now}
	p.Status = app.Status
	p.Status.History = slices.Clone(p.Status.History)
	p.Status.Refused = nil

	desired, nodes := countDesired(app, s)
	p.Status.Desired = desired
	if api.Deref(app.Effective.PerNode) {
		p.nodePods = &nodePods{planner: p, nodes: nodes}
	}

	p.startRollout()
	p.dropUnplacedReplicas()
	p.planSleep()
	p.observe()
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
	p.Status.Reason, p.Status.Message = p.describeStatus()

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

// countDesired returns how many pods an app needs now, unless it sleeps. For a per_node app it also returns the
// nodes.
func countDesired(app *api.App, s workload.State) (n int, nodes []string) {
	spec := app.Effective
	switch {
	case api.Deref(spec.PerNode):
		nodes = selectNodes(app, s)
		return len(nodes), nodes
	case spec.Scale != nil:
		return min(max(cmp.Or(s.Scaled, app.Status.Desired), spec.Scale.MinAwake()), spec.Scale.Max), nil
	}

	return api.Deref(spec.Replicas), nil
}

// countPods sets the numbers of pods in the status.
func (p *Plan) countPods(s podSets) {
	p.Status.Replicas = len(s.current) + len(s.outdated) + len(s.stopping) + len(s.lingering)
	p.Status.Ready = len(workload.Ready(s.running()))
	p.Status.Updated = len(s.current)
}

// observe derives from the state what the steps of the rollout need: pods, evictions, limits and
// revisions.
func (p *planner) observe() {
	p.pods = newPodSets(p.state.Pods, p.Status.Rollout.Revision)
	if p.nodePods != nil {
		p.nodePods.ignoreDeadNodes()
		p.nodePods.setAsideLingering()
	}

	p.countPods(p.pods)
	p.names = newPodNames(p.app.Meta.Name, p.pods.all)
	p.evictions = findEvictions(p.state, p.pods.running())
	p.update = api.Deref(p.app.Effective.Update)

	p.observeRevisions()
	p.observeLimits()

	if p.app.Effective.Stateful != nil {
		p.ordinals = newOrdinals(p)
	} else if p.needsSurgeToEvict() {
		p.surge = 1
	}

	p.observeProof()
}

// observeRevisions sets the target and the last healthy revision, and how long pods must be ready to be healthy.
func (p *planner) observeRevisions() {
	ro := &p.Status.Rollout
	p.target = revision{template: p.app.Effective.PodTemplate, name: ro.Revision, contents: ro.Contents}
	p.healthyFor = p.update.HealthyFor.D()
	p.stableFor = p.healthyFor

	last := p.Status.LastHealthy()
	if last == nil {
		isServing := len(workload.Ready(p.pods.outdated)) > 0 // although their rollout has not completed
		if p.app.Effective.Health != nil && !p.declaresHealthyFor() && !isServing {
			p.stableFor = api.FirstHealthyFor
		}

		return
	}

	var spec api.AppSpec
	if err := json.Unmarshal(last.Spec, &spec); err == nil {
		p.healthy = revision{
			template: spec.WithDefaults().Pinned(last.Images).PodTemplate,
			name:     last.Revision,
			contents: last.Contents,
		}
	}

	if last.Revision == ro.Revision {
		p.isResize = true
		p.healthyFor = 0
		p.stableFor = 0
	}

	if p.hasFailedRollback() {
		p.healthyFor = recoveryTime
		p.stableFor = recoveryTime
	}
}

// observeLimits sets the limits on the number of pods.
func (p *planner) observeLimits() {
	sized := *p.app
	sized.Status.Desired = p.Status.Desired

	p.desired = p.Status.Desired
	p.minAvailable = api.MinAvailable(&sized)
	p.maxParallel = p.update.CountParallel(p.desired)

	p.surge = p.update.Surge.Of(p.desired)
	if p.state.MaxSurge > 0 {
		p.surge = min(p.surge, p.state.MaxSurge)
		p.requeue(batch.RefusalRetry) // room may become free without a change of the app's pods
	}
}

// needsSurgeToEvict reports whether an app without a surge has evicted pods that could never be replaced,
// because none of its pods may stop first.
func (p *planner) needsSurgeToEvict() bool {
	needsAllPods := p.desired == 1 || p.minAvailable >= p.desired
	return len(p.evictions) > 0 && p.surge == 0 && needsAllPods && !p.evictions.mustStopFirst()
}

// isHealthy reports whether a pod has been ready for long enough.
func (p *planner) isHealthy(pod *api.Pod) bool {
	left, ok := p.untilHealthy(pod)
	return ok && left <= 0
}

// untilHealthy returns how long a ready pod must stay ready until it counts as healthy. ok is false
// if it is not ready, or counts as a failure of the rollout. The time starts again when a container
// exits, since the exit of a sidecar need not make the pod unready.
func (p *planner) untilHealthy(pod *api.Pod) (left time.Duration, ok bool) {
	hasFailed := pod.Status.Fatal != nil && p.isRolloutFailure(pod)
	if !pod.Status.Ready || hasFailed {
		return 0, false
	}

	since := pod.Status.ReadyAt
	healthyFor := p.stableFor
	for name, c := range pod.Status.Containers {
		if c.Last == nil {
			continue
		}

		if _, isInit := pod.Spec.Init[name]; isInit && c.Last.Code == 0 {
			continue
		}

		healthyFor = p.healthyFor

		if c.Last.At.After(since) {
			since = c.Last.At
		}
	}

	return healthyFor - p.now.Sub(since), true
}

// requeueUntilHealthy requeues the app for the time when the next of the pods becomes healthy.
func (p *planner) requeueUntilHealthy(pods []*api.Pod) {
	for _, pod := range pods {
		if left, ok := p.untilHealthy(pod); ok {
			p.requeue(left)
		}
	}
}

func (p *planner) countHealthy(pods []*api.Pod) int { return len(workload.Filter(pods, p.isHealthy)) }
