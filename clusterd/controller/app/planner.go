package app

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// ComputePlan returns the next step for an app: of its rollout while that is in progress, else to
// replace failed and evicted pods. A nil app does not exist any more, and its pods are removed.
func ComputePlan(app *api.App, s workload.State) Plan {
	if app == nil || app.Meta.IsDeleting() {
		return planDeletion(app, s)
	}

	// The volumes of all namespaces may need a CSI driver, so it keeps running.
	if s.Namespace.Pause.Stops(app.Meta.Name) && app.Effective.Driver == nil {
		return planPause(app, s)
	}

	if app.Status.IsPaused() || app.Status.IsResuming() {
		return planResume(app, s)
	}

	return planRunning(app, s)
}

// planRunning is ComputePlan for an app that is neither deleted nor paused.
func planRunning(app *api.App, s workload.State) Plan {
	// What should run, what does run, and what has to leave its node?
	goal := chooseGoal(app, s)
	pods := classifyPods(goal, s)
	evicted, recheck := findEvictions(goal.app, pods.running(), s)

	plan := planStatus(goal, pods, s)
	plan.requeue(recheck)

	// Which revision replaces which, and how fast?
	revs := newRevisions(app, &plan.Status, s)
	allowed := computeLimits(goal.app, revs, pods, evicted, s)

	return planPods(plan, situation{
		revisions: revs,
		limits:    allowed,
		app:       app,
		update:    api.Deref(app.Effective.Update),
		state:     s,
		now:       s.Now,
		goal:      goal,
		evictions: evicted,
		ready:     plan.Status.Ready,
		epoch:     plan.Status.Epoch,
		pods:      pods,
		failures:  failures{count: plan.Status.Failures, lastAt: plan.Status.FailedAt},
	})
}

// goal is what an app should run now: which rollout, and how many pods.
type goal struct {
	app           *api.App // a copy, whose status has that rollout and number
	nodes         []string // that need a pod of a per_node app
	startsRollout bool
	silentEdge    string // a node that keeps the idle app awake, because its edge does not answer
	events        []api.Event
}

// chooseGoal decides the number of pods in three steps. The last result becomes Status.Desired:
//  1. wanted comes from replicas, the nodes of a per_node app, or the autoscaler.
//  2. During a rollout, limitToPlaced drops the replicas that only the autoscaler wants, if they find no room.
//  3. planSleep keeps that number, or lowers it to 0 for an app that sleeps because it gets no requests.
func chooseGoal(app *api.App, s workload.State) goal {
	var nodes []string

	wanted := api.Deref(app.Effective.Replicas)
	if api.Deref(app.Effective.PerNode) {
		nodes = selectNodes(app, s)
		wanted = len(nodes)
	} else if scale := app.Effective.Scale; scale != nil {
		// s.Scaled is the autoscaler's number of replicas. While it has none, the app keeps its previous number.
		wanted = min(max(cmp.Or(s.Scaled, app.Status.Desired), scale.MinAwake()), scale.Max)

		// No pod works on the queue of a sleeping app, so it does not wait for up_window.
		if app.Status.IsSleeping() {
			wanted = max(wanted, estimateForMetric(*scale, wanted, s.Metric))
		}
	}

	// chooseRollout returns an event only for a new rollout.
	status, events := chooseRollout(app, wanted, s)
	startsRollout := len(events) > 0
	status.Rollout.HostNodes = findHostNodes(status.Rollout, app, s)
	recordMetric(&status, app, s.Metric)

	desiredIfAwake, placed := limitToPlaced(app, status.Rollout, startsRollout, wanted, s)
	status.Rollout.Placed = placed

	sleep := planSleep(app, status.Rollout, desiredIfAwake, s)
	status.Sleep = sleep.state
	status.Desired = sleep.desired

	// Only the last value is stored, so this event is the only record of why the number has changed.
	if s.Metric.IsKnown() && status.Desired != app.Status.Desired {
		status.MetricValue = &api.MetricValue{Value: s.Metric.Value, At: s.Metric.At}
		events = append(events, api.NewEvent(eventSource, api.ReasonScaled, "scales from %d to %d pods; %s is %.10g",
			app.Status.Desired, status.Desired, app.Effective.Metric().Name, s.Metric.Value))
	}

	next := *app
	next.Status = status

	return goal{
		app:           &next,
		nodes:         nodes,
		startsRollout: startsRollout,
		silentEdge:    sleep.silentEdge,
		events:        append(events, sleep.events...),
	}
}

// planStatus returns a plan that only reports the goal and the pods.
func planStatus(g goal, pods podSets, s workload.State) Plan {
	p := Plan{Status: g.app.Status, StartsRollout: g.startsRollout, changes: changes{events: g.events}}
	p.Status.Unrouted = s.IsUnrouted
	p.Status.KilledAtStop, p.Status.StoppedInTime = judgeStops(g, s.Pods)
	p.countPods(pods)
	p.recordPrimary(pods)
	p.Status.Rollout.Upgraded = listUpgraded(g.app, pods.all)
	p.Status.Unreached = recordUnreached(&p.Status, pods.all, g.startsRollout)

	awaitsPool := func(pod *api.Pod) bool { return pod.Status.AwaitsPool }
	if g.app.Effective.Scale != nil && slices.ContainsFunc(pods.all, awaitsPool) {
		p.requeue(untilPoolGivenUp(g.app, p.Status.Rollout, s.Now))
	}

	if g.app.Effective.Stateful != nil {
		for _, pod := range pods.all {
			p.Status.Epoch = max(p.Status.Epoch, pod.Spec.Epoch)
		}
	}

	// A pod of a per_node app lingers if it must not stop until pods of other apps have left its node. Their end does
	// not enqueue this app, so it polls. A node that is gone needs no polling: nothing stops there, and its return
	// enqueues the app.
	isReachable := func(pod *api.Pod) bool { return !s.Nodes[pod.Spec.Node].Status.Health.Gone() }
	if slices.ContainsFunc(pods.lingering, isReachable) {
		p.requeue(lingerInterval)
	}

	return p
}

// situation is what the steps of the last stage know. They get it by value and return their results, and its methods
// only read. planPods passes a result on to later steps through rollout, pods, failures or gateWait.
type situation struct {
	revisions // has rollout, and its target revision
	limits    // has surge, the number of pods that may exist beyond the desired ones

	app       *api.App // as it is stored, with the status of the previous plan
	update    api.Update
	state     workload.State
	now       time.Time
	goal      goal
	evictions evictions
	ready     int   // pods, before this plan stops any
	epoch     int64 // the largest that a pod of a stateful app has had

	pods     podSets
	failures failures
	gateWait string // what the gate waits for, so that the rollout goes no further, or ""
}

// planPods is the last stage of ComputePlan. It returns the plan with the pods to create, stop and remove, and with
// what has become of the rollout.
func planPods(p Plan, s situation) Plan {
	// If the nodes or the quota have no room for the pods of a plan, the controller plans again, with a state.MaxSurge
	// below that plan's allowedSurge. computeLimits has already applied such a limit to s.surge.
	p.allowedSurge = s.surge

	if s.state.MaxSurge > 0 {
		p.requeue(batch.RefusalRetry) // room may become free without a change of the app's pods
	}

	// Pods past their eviction deadline stop regardless of limits, so the next steps must not count them as available.
	step := s.evictions.stopOverdue(s.pods.running(), s.now)
	s.pods = s.pods.after(step)
	p.add(step)

	// No event tells that a pod has become healthy. Even without a rollout, a drain may wait for that: a node whose
	// clock is slightly ahead reports a ready time in the future.
	p.requeue(s.untilNextHealthy(s.pods.running()))

	// This must come before failed pods are removed. That adds them to rollout.Failed, so they would count twice.
	var assessed assessment
	if s.rollout.Phase == api.RolloutInProgress {
		s.rollout, assessed = assessRollout(s)
		s.gateWait = assessed.gateWait
		p.requeue(assessed.recheck)
	}

	if assessed.isComplete {
		s.rollout, step = completeRollout(s)
		p.add(step)
	} else if assessed.failure != nil || assessed.awaitsContent {
		return finishPlan(p, s, assessed.failure)
	}

	// Failed pods go before others are planned, because they free ordinals and nodes, and lengthen the backoff.
	s.rollout, s.failures, step = removeFailedPods(s)
	s.pods = s.pods.after(step)
	p.add(step)

	s.rollout, step = updatePods(s)
	p.add(step)

	for _, pod := range step.Create {
		p.Status.Epoch = max(p.Status.Epoch, pod.Spec.Epoch)
	}

	if s.rollout.Phase != api.RolloutInProgress {
		return finishPlan(p, s, nil)
	}

	// A refusal or a stall shows only after updatePods has planned a step. Both drop that step, because no pod may stop
	// for a failed rollout.
	if batch.IsPermanent(step.refused) {
		p.Create = nil
		p.Volumes = nil
		p.Stop = nil

		return finishPlan(p, s, step.refused)
	}

	// HeldSince is set while a healthy canary waits to be promoted or aborted. It has no deadline, and the waits for
	// requests and for a metric have their own.
	if !s.rollout.HeldSince.IsZero() || s.gateWait != "" || assessed.lacksOnlyMetric {
		return finishPlan(p, s, nil)
	}

	// No rollout can make progress while the control plane is away, so a deadline that has passed then starts again.
	// CatchUpLeft is positive shortly after such an outage, if it has ended after the last progress.
	// A deadline that begins in the future would never pass, so it starts again, too.
	progressAt := s.rollout.ProgressAt
	hasPassed := s.now.Sub(progressAt) >= s.update.Deadline.D()+s.healthyFor
	hasPassedUnseen := hasPassed && s.state.CatchUpLeft(progressAt) > 0

	if hasPassedUnseen || clock.IsFuture(progressAt, s.now) {
		s.rollout.ProgressAt = s.now
	}

	stall, recheck := findStall(s, step)
	p.requeue(recheck)

	if stall != nil {
		p.Create = nil
		p.Stop = nil
	}

	return finishPlan(p, s, stall)
}

// finishPlan returns the plan with its final status and events. A failure ends the rollout.
func finishPlan(p Plan, s situation, failure *api.Cause) Plan {
	p.Status.Rollout = s.rollout
	p.Status.Failures = s.failures.count
	p.Status.FailedAt = s.failures.lastAt
	p.Status.Refused = p.refused // each plan tries again what the API has refused

	if failure != nil {
		p = failRollout(p, s, mentionSurge(failure, s))
		s.rollout = p.Status.Rollout // it may be a rollback now, while s.target stays the revision that has failed
	}

	if s.rollout.Revision != s.target.name { // after a rollback, other pods count as updated
		p.countPods(newPodSets(s.pods.all, s.rollout.Revision))
	}

	// When an app wakes from zero pods, the proxies hold its requests until a pod is ready. The node on which it ran
	// last starts one fastest, because it has the images.
	if s.app.Effective.CanSleep() && s.ready == 0 && !p.Status.Sleep.WokeAt.IsZero() {
		for _, pod := range p.Create {
			pod.Spec.Wake = &api.PodWake{Node: p.Status.Sleep.Node}
		}
	}

	failsFast := len(p.Create) > 0 && shouldFailFast(s)
	for _, pod := range p.Create {
		pod.Spec.FailsFast = failsFast
	}

	p.Volumes = withVolumeProtection(p.Volumes, s.app, s.state)
	p.Status.Reason, p.Status.Message = describeStatus(p, s)

	if len(p.Create) > 0 {
		p.addEvent(api.ReasonPodsCreated, "created %s", workload.Names(p.Create))
	}

	for _, stop := range p.Stop {
		p.addEvent(api.ReasonStopping, "%s is stopped: %s", stop.Pod.Meta.Name, stop.Message)
	}

	return p
}

// podSets has the pods of an app by their state.
type podSets struct {
	revision string
	all      []*api.Pod
	current  []*api.Pod // of the target revision
	outdated []*api.Pod // of other revisions
	stopping []*api.Pod
	ended    []*api.Pod
	removed  []*api.Pod // the ended ones that this plan removes for good
	// lingering has the pods of a per_node app that wait until other pods have left their node.
	lingering []*api.Pod
	// byOrdinal has the newest pod of each ordinal of a stateful app, which may have ended.
	byOrdinal map[int]*api.Pod
}

// classifyPods sorts the pods of an app by what they contribute to its goal.
func classifyPods(g goal, s workload.State) podSets {
	pods := newPodSets(s.Pods, g.app.Status.Rollout.Revision)

	switch spec := g.app.Effective; {
	case api.Deref(spec.PerNode):
		return classifyPerNode(pods, g, s)
	case spec.Stateful != nil:
		return classifyMembers(pods, g.app, s)
	}

	return pods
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

// after returns the sets in which the pods that c stops are stopping. Later steps of the plan must know that these are
// about to make room, or they would stop others.
func (s podSets) after(c changes) podSets {
	s.removed = slices.Concat(s.removed, c.Finalize)
	if len(c.Stop) == 0 {
		return s
	}

	isStopped := map[*api.Pod]bool{}
	s.stopping = slices.Clone(s.stopping)
	for _, stop := range c.Stop {
		isStopped[stop.Pod] = true
		s.stopping = append(s.stopping, stop.Pod)
	}

	keepsRunning := func(pod *api.Pod) bool { return !isStopped[pod] }
	s.current = workload.Filter(s.current, keepsRunning)
	s.outdated = workload.Filter(s.outdated, keepsRunning)

	return s
}

// planDeletion stops the pods of a deleted app, and removes the app when none is left.
func planDeletion(app *api.App, s workload.State) (p Plan) {
	sets := newPodSets(s.Pods, "")
	p.Finalize = sets.ended
	for _, pod := range sets.running() {
		p.stopPod(pod, workload.OwnerDeleted, "the app is deleted")
	}

	if app == nil {
		return p
	}

	// A last change of deletion_protection must still reach the volumes. The nil says that no others are planned.
	p.Volumes = withVolumeProtection(nil, app, s)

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

// countPods sets the numbers of pods in the status.
func (p *Plan) countPods(s podSets) {
	isUpdated := func(pod *api.Pod) bool { return pod.Spec.Revision == s.revision }

	p.Status.Replicas = len(s.current) + len(s.outdated) + len(s.stopping) + len(s.lingering)
	p.Status.Ready = len(workload.Ready(s.running()))
	p.Status.Updated = len(workload.Filter(s.running(), isUpdated))
}

// isHealthy reports whether a pod has been ready for long enough.
func (s *situation) isHealthy(pod *api.Pod) bool {
	return s.isServing(pod) && s.untilHealthy(pod, s.now) <= 0
}

// untilNextHealthy returns the time until the next of the pods becomes healthy, or 0 if none is about to.
func (s *situation) untilNextHealthy(pods []*api.Pod) (left time.Duration) {
	for _, pod := range pods {
		if s.isServing(pod) {
			left = workload.Earlier(left, s.untilHealthy(pod, s.now))
		}
	}

	return left
}

func (s *situation) countHealthy(pods []*api.Pod) int { return len(workload.Filter(pods, s.isHealthy)) }
