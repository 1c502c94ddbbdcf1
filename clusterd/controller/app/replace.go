package app

import (
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

const (
	// The second failed pod in a row is replaced after minBackoff. The delay doubles with each
	// further failure.
	minBackoff = 10 * time.Second
	maxBackoff = 5 * time.Minute
	// failureMemory is how long a failure counts for the backoff.
	failureMemory = 10 * time.Minute
	// recoveryTime is how long a pod must be ready to count as healthy after a rollback has failed.
	recoveryTime = time.Minute
)

// failures counts the pods that have failed in a row.
type failures struct {
	count  int
	lastAt time.Time
}

func (f failures) plusOne(now time.Time) failures { return failures{count: f.count + 1, lastAt: now} }

// backoff returns how long the next pod must not be created because others have failed. It is zero or
// negative if there is no need to wait.
func (f failures) backoff(now time.Time) time.Duration {
	if f.count < 2 {
		return 0
	}

	return wait.ComputeDelay(minBackoff, maxBackoff, f.count-2) - clock.Since(f.lastAt, now)
}

// removeFailedPods stops pods that cannot run, removes ended pods for good, and counts those that failed.
func removeFailedPods(s situation) (api.Rollout, failures, changes) {
	var c changes

	if s.rollout.Phase == api.RolloutComplete && s.state.Age(s.failures.lastAt) >= failureMemory {
		s.failures = failures{}
	}

	// One pod that cannot run is replaced at a time, since another node may have what its own lacks.
	fatal := findFatalPod(s)
	if backoff := s.failures.backoff(s.now); fatal != nil && backoff > 0 {
		c.requeue(backoff)
	} else if fatal != nil {
		c.stopFatalPod(fatal)
		s.failures = s.failures.plusOne(s.now)

		if s.isRolloutFailure(fatal) {
			s.rollout.Failed++
		}
	}

	c.add(stopFatalStablePod(s))
	c.add(removeEndedPods(s))

	hasFailure := false
	for _, pod := range c.Finalize {
		// A deleted pod was stopped on purpose. If that was because it could not run, its failure is counted already.
		if pod.Meta.IsDeleting() {
			// The end of an old pod is progress, or a long grace period would use up the deadline of its replacement.
			if s.rollout.Phase == api.RolloutInProgress && pod.Spec.Revision != s.target.name {
				s.rollout.ProgressAt = s.now
			}

			continue
		}

		// Every failure adds to the backoff. Only a pod that can never run as declared (Status.Fatal) also counts
		// against the failure_budget of the rollout.
		hasFailure = hasFailure || s.isFailure(pod)
		if pod.Status.Fatal != nil && s.isRolloutFailure(pod) {
			s.rollout.Failed++
		}

		c.addWarning(api.ReasonReplaced, "%s is %s and is replaced: %s",
			pod.Meta.Name, pod.Status.Phase, explain.PodMessage(pod))
	}

	// Pods that fail together count once, or a single accident would lead to the longest backoff.
	if hasFailure {
		s.failures = s.failures.plusOne(s.now)
	}

	return s.rollout, s.failures, c
}

// removeEndedPods removes ended pods for good. A first rollout that failed keeps its failed pods for a while, because
// they show the cause, and then tries again.
func removeEndedPods(s situation) (c changes) {
	keepsCause := s.hasFailed() && s.healthy.name == ""
	for _, pod := range s.pods.ended {
		// A pod that was lost with its node, or deleted on purpose, says nothing about why the rollout failed.
		showsCause := pod.Status.Phase != api.PhaseLost && !pod.Meta.IsDeleting()
		if left := maxBackoff - s.state.Age(pod.Status.EndedAt); keepsCause && showsCause && left > 0 {
			c.requeue(left)
			continue
		}

		// Each new stateful pod needs a larger epoch than all before it. Until the stored status has this pod's epoch,
		// the pod is the only record of it, and must stay.
		if pod.Spec.Epoch <= s.app.Status.Epoch {
			c.Finalize = append(c.Finalize, pod)
		}
	}

	return c
}

// countRolledBackSurplus returns how many outdated pods may stop after a rollback has failed. By then, the current
// pods are those of the last healthy revision, to which the app tried to return, and outdated pods still serve in their
// place. These become surplus as current pods recover. The result is valid only if the plan stops no other pod.
func (s *situation) countRolledBackSurplus() int {
	losesPods := len(s.evictions) > 0 // the counts below would include pods that are leaving
	if !s.hasFailedRollback() || len(workload.Ready(s.pods.outdated)) == 0 || losesPods {
		return 0
	}

	// Until a pod of the rollback is healthy, the others stay even if they are too many. An app that is scaled to zero
	// has no such pod to wait for.
	recovered := s.countHealthy(s.pods.current)
	if recovered == 0 && s.desired > 0 {
		return 0
	}

	serving := s.countHealthy(s.pods.outdated) // a pod that has just become ready may crash again

	return min(serving, max(0, recovered+serving-s.desired))
}

// findFatalPod returns a running pod of the target revision that cannot run as declared, or nil. The pods of a failed
// rollout stay as they are.
func findFatalPod(s situation) *api.Pod {
	if s.hasFailed() {
		return nil
	}

	for _, pod := range s.pods.current {
		// Crashes within initial_grace_period are tolerated, because the program may still wait for a dependency.
		if !cannotRun(pod) || s.isTolerated(pod) {
			continue
		}

		// Outside a rollout, a container that exits is left to its node, which restarts it up to restart.attempts times
		// and then ends the pod.
		if s.rollout.Phase == api.RolloutInProgress || pod.Status.Fatal.ExitCode == nil {
			return pod
		}
	}

	return nil
}

// cannotRun reports whether a pod has a fatal cause and does not serve. A node withdraws a cause such as a crash loop
// only after the container has run for a while, so a pod that is ready again may still have one.
func cannotRun(pod *api.Pod) bool { return pod.Status.Fatal != nil && !pod.Status.Ready }

func (c *changes) stopFatalPod(pod *api.Pod) {
	c.stopPod(pod, pod.Status.Fatal.Reason, "cannot run: "+pod.Status.Fatal.Reason.Words())
	c.addWarning(api.ReasonReplaced, "%s cannot run and is replaced: %s", pod.Meta.Name, explain.PodMessage(pod))
}

// createPods plans a pod of the revision for each of the nodes. A node is "" if the scheduler may choose any.
func createPods(s situation, rev revision, nodes []string) (c changes) {
	if len(nodes) == 0 || !rev.isComplete() {
		return c // if a config or secret is missing or too large, the pods could not start
	}

	// Replicas that share data on their host must wait until the first one has chosen the node for all.
	if rev.awaitsHostNode(s.pods.running()) {
		return c
	}

	ref := batch.RefOf(api.Apps, s.app)
	mayBorrow := s.mayBorrow(rev)

	for i, name := range findFreeNames(ref.Name, rev.name, len(nodes), s.pods.all) {
		if refusal := s.state.Refused[api.Pods.Ref(ref.Namespace, name)]; refusal != nil {
			c.waitForRefused(refusal)
			continue
		}

		// Only stateful apps have a host node for each ordinal. The pods created here share that of ordinal 0.
		c.Create = append(c.Create, &api.Pod{
			Meta: api.Meta{Name: name, Namespace: ref.Namespace, Labels: s.app.Meta.Labels, Owner: &ref},
			Spec: api.PodSpec{
				PodTemplate: rev.template,
				App:         ref.Name,
				Revision:    rev.name,
				Contents:    rev.contents,
				Target:      nodes[i],
				HostNode:    rev.findHostNode(0),
				MayBorrow:   mayBorrow,
				Policy:      s.state.Policy, // for AssignNodes, which comes before admission
			},
		})

		if rev.awaitsHostNode(c.Create) {
			break // this pod is the first one
		}
	}

	return c
}

// findFreeNames returns the first n names of the form <app>-<revision>-<number> that none of the pods has.
func findFreeNames(app, revision string, n int, pods []*api.Pod) (names []string) {
	isTaken := map[string]bool{}
	for _, pod := range pods {
		isTaken[pod.Meta.Name] = true
	}

	for number := 0; len(names) < n; number++ {
		if name := api.Label(app, fmt.Sprintf("-%s-%d", revision, number)); !isTaken[name] {
			names = append(names, name)
		}
	}

	return names
}
