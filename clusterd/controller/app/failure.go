package app

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

const (
	// schedulingTimeout is how long a rollout waits for pods that fit no node, when nothing else is in
	// progress that could make room. For nodes that are not ready now, it waits until its deadline.
	schedulingTimeout = 20 * time.Second
	// minFailures is how many pods of a new revision have to fail before the rollout fails, if none of
	// them had a fatal cause.
	minFailures = 3
)

// A rollout fails when it cannot succeed any more: one of its pods cannot run as declared, or fits no
// node, or the deadline has passed.

// findFailure returns a cause if more pods of the rollout have failed than failure_budget allows, or
// nil.
func findFailure(s situation) *api.Cause {
	budget := api.Deref(s.update.FailureBudget)

	// rollout.Failed has the fatal pods that were replaced earlier. These are not counted there yet.
	fatal := workload.Filter(slices.Concat(s.pods.current, s.pods.ended), func(pod *api.Pod) bool {
		return findFatalCause(s, pod) != nil && s.isRolloutFailure(pod)
	})
	if n := s.rollout.Failed + len(fatal); len(fatal) > 0 && n > budget {
		pod := fatal[0]

		c := *findFatalCause(s, pod)
		c.Pod = cmp.Or(c.Pod, pod.Meta.Name)
		c.Node = cmp.Or(c.Node, pod.Spec.Node)
		if budget > 0 {
			c.Message += fmt.Sprintf(". %d new pods have failed, and failure_budget is %d", n, budget)
		}

		return &c
	}

	// Without a fatal cause, a failure may be chance, so it takes several. All pods that have just ended add only one
	// to the count, as in removeFailedPods, because a single accident may have ended them all. A pod is tolerated if it
	// has crashed within initial_grace_period, as a program may until its database answers.
	failed := workload.Filter(s.pods.ended, func(pod *api.Pod) bool { return s.isFailure(pod) && !s.isTolerated(pod) })
	if n := s.failures.count + 1; len(failed) > 0 && n >= max(minFailures, budget+1) {
		pod := failed[0]
		message := fmt.Sprintf("%d new pods have failed. The last one was %s: %s",
			n, pod.Meta.Name, explain.PodMessage(pod))

		return explain.PodCause(pod, api.ReasonCrashLoop, message)
	}

	if api.Deref(s.app.Effective.PerNode) {
		return findNodeCrash(s, budget)
	}

	return nil
}

// shouldFailFast reports whether the first crash of a new pod should roll the app back, because its old pods have
// stopped first and nothing serves. Waiting for the third would take minutes with a program that starts slowly.
func shouldFailFast(s situation) bool {
	declared := api.Deref(s.app.Spec.Update).OnFailure
	pauses := declared == api.OnFailurePause || (declared == "" && hasData(s.app.Effective))
	rollsBack := !pauses && api.Deref(s.update.FailureBudget) == 0

	return s.isRelease() && rollsBack && mayStopFirst(s.app) && s.ready == 0 && !hasPeers(s)
}

// hasPeers reports whether the pods are members of a stateful app, which may crash until their peers run.
func hasPeers(s situation) bool { return s.app.Effective.Stateful != nil && s.desired > 1 }

// startInitialGrace starts initial_grace_period at the first crash loop, so that a slow pull does not use it up.
func startInitialGrace(s situation) api.Rollout {
	ro := s.rollout
	if s.initialGrace == 0 || !ro.CrashedAt.IsZero() {
		return ro
	}

	for _, pod := range slices.Concat(s.pods.current, s.pods.ended) {
		if at := findCrash(pod); !at.IsZero() && s.isFailure(pod) {
			ro.CrashedAt = at

			// The deadline of the rollout starts again, too, so that the time before the crash does not cut the period
			// short.
			ro.ProgressAt = s.now

			return ro
		}
	}

	return ro
}

// findStall returns a cause if the rollout cannot make progress, or has made none before its deadline.
// next has the step that updatePods has planned. recheck is the time after which the result may change.
func findStall(s situation, next changes) (c *api.Cause, recheck time.Duration) {
	unhealthy := workload.Filter(s.pods.current, func(pod *api.Pod) bool { return !s.isHealthy(pod) })
	slices.SortFunc(unhealthy, workload.CompareAge)

	isIdle := len(next.Create)+len(next.Stop)+len(s.pods.stopping) == 0 // nothing can make room on a node

	// A release from the time of a pause gets its whole deadline: the previous one would not fit either.
	if isIdle && !s.app.Status.IsResuming() && len(unhealthy) > 0 && !slices.ContainsFunc(unhealthy, mayStart) {
		pod := unhealthy[0]

		since := workload.SelectLatest(pod.Meta.CreatedAt, s.rollout.ProgressAt) // progress may have made room

		recheck = schedulingTimeout - s.state.Age(since)
		if recheck <= 0 {
			return explain.PodCause(pod, api.ReasonUnschedulable, pod.Status.Message), 0
		}
	}

	// A pod is progress only after healthy_for, or after it was watched. Both may be longer than the deadline.
	proof := s.healthyFor
	if slices.ContainsFunc(unhealthy, s.isWatched) {
		proof = max(proof, s.watchFor)
	}

	deadline := s.update.Deadline.D()
	if left := deadline + proof - s.now.Sub(s.rollout.ProgressAt); left > 0 {
		return nil, workload.Earlier(recheck, left)
	}

	progress := describeProgress(s, len(s.pods.current)-len(unhealthy))
	stall := fmt.Sprintf("no progress for %s: %s", deadline, progress)

	if len(unhealthy) > 0 {
		return explain.DeadlineCause(unhealthy[0], stall), recheck
	}

	// The API may have refused to create pods. Only the stored status shows that, because this plan has not tried to
	// create them yet.
	if refusal := s.app.Status.Refused; refusal != nil {
		message := stall + ". The app " + batch.DescribeRefusal(refusal)
		return &api.Cause{Reason: api.ReasonDeadline, Message: message}, recheck
	}

	// A pod that only this plan stops has not held up the rollout.
	pods := workload.Filter(s.pods.stopping, func(pod *api.Pod) bool { return pod.Meta.IsDeleting() })
	if len(pods) == 0 {
		return &api.Cause{Reason: api.ReasonDeadline, Message: stall}, recheck
	}

	slices.SortFunc(pods, func(a, b *api.Pod) int {
		return cmp.Or(a.Meta.DeletedAt.Compare(*b.Meta.DeletedAt), strings.Compare(a.Meta.Name, b.Meta.Name))
	})
	first := pods[0]

	// A regular stop can take two grace periods: one for pending requests, and one after the stop signal.
	gracePeriod := api.Deref(first.Spec.Stop).GracePeriod.D()
	if left := deadline + 2*gracePeriod - s.state.Age(*first.Meta.DeletedAt); left > 0 {
		return nil, workload.Earlier(recheck, left)
	}

	return explain.PodCause(first, api.ReasonNotStopping, stall+". Pod "+describeStopping(pods, s.state.Nodes)), recheck
}

// mayStart reports whether an unhealthy pod may start without a change of the app or of the cluster's
// nodes.
func mayStart(pod *api.Pod) bool {
	return !workload.IsUnschedulable(pod) || pod.Status.AwaitsNode || pod.Status.AwaitsPool
}

// describeStopping returns why the first of the pods has not stopped, and the names of the others.
func describeStopping(pods []*api.Pod, nodes map[string]*api.Node) string {
	pod := pods[0]
	why := cmp.Or(pod.Status.Message, fmt.Sprintf("node %s has reported no reason", pod.Spec.Node))
	if n := nodes[pod.Spec.Node]; n == nil {
		why = fmt.Sprintf("node %s does not exist", pod.Spec.Node)
	} else if v := n.Status.Health.Verdict; v != "" && v != api.VerdictReady {
		why = fmt.Sprintf("node %s is %s", pod.Spec.Node, v)
	}

	text := fmt.Sprintf("%s has been stopping since %s: %s",
		pod.Meta.Name, pod.Meta.DeletedAt.Format(time.RFC3339), why)
	if len(pods) > 1 {
		text += ". Also stopping: " + workload.Names(pods[1:])
	}

	return text
}
