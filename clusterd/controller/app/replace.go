package app

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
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

// maintainPods replaces failed and evicted pods while no rollout is in progress. After a failed
// rollout it creates pods of the last healthy revision. A first rollout that failed keeps its failed
// pods for a while, because they show the cause, and then tries again.
func (p *planner) maintainPods() {
	if p.rollout.Phase == api.RolloutComplete {
		if p.now.Sub(p.Status.FailedAt) >= failureMemory {
			p.Status.Failures = 0
			p.Status.FailedAt = time.Time{}
		}

		p.replaceFatalPod()
		p.removeEndedPods(p.pods.ended)
		p.updatePods()

		return
	}

	// The rollout has failed. healthy has a name only if an earlier rollout has completed.
	if p.healthy.name != "" {
		p.removeEndedPods(p.pods.ended)

		// The previous version may not be able to read upgraded data, unless it still runs with it. A stateful app
		// decides that for each ordinal.
		rev := p.healthy
		isUpgraded := len(p.rollout.Upgraded) > 0 && p.app.Effective.Stateful == nil

		if isUpgraded && !slices.ContainsFunc(workload.Ready(p.pods.running()), p.isStable) {
			rev = p.target
		}

		p.chooseMode().fillGaps(rev)

		return
	}

	var removable []*api.Pod
	for _, pod := range p.pods.ended {
		// A pod that was lost with its node, or deleted on purpose, says nothing about why the rollout failed.
		showsCause := pod.Status.Phase != api.PhaseLost && !pod.Meta.IsDeleting()
		if left := maxBackoff - p.now.Sub(pod.Status.EndedAt); left > 0 && showsCause {
			p.requeue(left)
		} else {
			removable = append(removable, pod)
		}
	}

	p.removeEndedPods(removable)
	p.chooseMode().fillGaps(p.target)
}

// countRolledBackSurplus returns how many outdated pods may stop after a rollback has failed. By then, the current
// pods are those of the last healthy revision, to which the app tried to return, and outdated pods still serve in their
// place. These become surplus as current pods recover.
func (p *planner) countRolledBackSurplus() int {
	losesPods := len(p.Stop) > 0 || len(p.evictions) > 0 // the counts below would include pods that are leaving
	if !p.hasFailedRollback() || len(workload.Ready(p.pods.outdated)) == 0 || losesPods {
		return 0
	}

	// Until a pod of the rollback is healthy, the others stay even if they are too many. An app that is scaled to zero
	// has no such pod to wait for.
	recovered := p.countHealthy(p.pods.current)
	if recovered == 0 && p.desired > 0 {
		return 0
	}

	serving := p.countHealthy(p.pods.outdated) // a pod that has just become ready may crash again

	return min(serving, max(0, recovered+serving-p.desired))
}

// removeEndedPods removes ended pods for good, and counts those that failed.
func (p *planner) removeEndedPods(ended []*api.Pod) {
	hasFailure := false
	for _, pod := range ended {
		// Each new stateful pod needs a larger epoch than all before it. Until the stored status has this pod's epoch,
		// the pod is the only record of it, and must stay.
		if pod.Spec.Epoch > p.app.Status.Epoch {
			continue
		}

		p.Finalize = append(p.Finalize, pod)

		// A deleted pod was stopped on purpose. If replaceFatalPod stopped it, its failure is counted already.
		if pod.Meta.IsDeleting() {
			continue
		}

		// Every failure adds to the backoff. Only a pod that can never run as declared (Status.Fatal) also counts
		// against the failure_budget of the rollout.
		hasFailure = hasFailure || p.isFailure(pod)
		if pod.Status.Fatal != nil && p.isRolloutFailure(pod) {
			p.rollout.Failed++
		}

		p.addWarning(api.ReasonPodReplaced, "%s is %s and is replaced: %s",
			pod.Meta.Name, pod.Status.Phase, explain.PodMessage(pod))
	}

	// Pods that fail together count once, or a single accident would lead to the longest backoff.
	if hasFailure {
		recordFailure(&p.Status, p.now)
	}
}

// replaceFatalPod stops one running pod that cannot run as declared, since another node may have what
// this one lacks.
func (p *planner) replaceFatalPod() {
	isRollingOut := p.rollout.Phase == api.RolloutInProgress
	isReplaceable := func(pod *api.Pod) bool {
		// Crashes within initial_grace_period are tolerated, because the program may still wait for a dependency.
		if !cannotRun(pod) || p.isTolerated(pod) {
			return false
		}

		// Outside a rollout, a container that exits is left to its node, which restarts it up to restart.attempts times
		// and then ends the pod.
		return isRollingOut || pod.Status.Fatal.ExitCode == nil
	}

	i := slices.IndexFunc(p.pods.current, isReplaceable)
	if i < 0 {
		return
	}

	if backoff := p.backoff(); backoff > 0 {
		p.requeue(backoff)
		return
	}

	pod := p.pods.current[i]
	p.pods.current = slices.Delete(p.pods.current, i, i+1)
	p.stopFatalPod(pod)

	recordFailure(&p.Status, p.now)

	if p.isRolloutFailure(pod) {
		p.rollout.Failed++
	}
}

// cannotRun reports whether a pod has a fatal cause and does not serve. A node withdraws a cause such as a crash loop
// only after the container has run for a while, so a pod that is ready again may still have one.
func cannotRun(pod *api.Pod) bool { return pod.Status.Fatal != nil && !pod.Status.Ready }

// stopFatalPod stops a pod that cannot run. The caller has removed it from the running pods.
func (p *planner) stopFatalPod(pod *api.Pod) {
	p.pods.stopping = append(p.pods.stopping, pod)
	p.stopPod(pod, pod.Status.Fatal.Reason, "cannot run: "+pod.Status.Fatal.Reason.Words())
	p.addWarning(api.ReasonPodReplaced, "%s cannot run and is replaced: %s", pod.Meta.Name, explain.PodMessage(pod))
}

func recordFailure(st *api.AppStatus, now time.Time) {
	st.Failures++
	st.FailedAt = now
}

// backoff returns how long the next pod must not be created because others have failed. It is zero or
// negative if there is no need to wait.
func (p *planner) backoff() time.Duration {
	if p.Status.Failures < 2 {
		return 0
	}

	doublings := min(p.Status.Failures-2, 10) // many more would overflow
	delay := min(minBackoff<<doublings, maxBackoff)

	return delay - p.now.Sub(p.Status.FailedAt)
}

// createPod plans a pod of the revision. node is "" if the scheduler may choose any.
func (p *planner) createPod(rev revision, node string) {
	if !rev.isComplete() {
		return // a config or secret is missing or too large, so the pod could not start
	}

	// Replicas that share data on their host must wait until the first one has chosen the node for all.
	if p.awaitsHostNode(rev) {
		return
	}

	ref := batch.RefOf(api.Apps, p.app)
	name := p.names.next(rev.name)
	if c := p.state.Refused[api.Pods.Ref(ref.Namespace, name)]; c != nil {
		p.waitForRefused(c)
		return
	}

	// Only stateful apps have a host node for each ordinal. The pods created here share that of ordinal 0.
	p.Create = append(p.Create, &api.Pod{
		Meta: api.Meta{Name: name, Namespace: ref.Namespace, Labels: p.app.Meta.Labels, Owner: &ref},
		Spec: api.PodSpec{
			PodTemplate: rev.template,
			App:         ref.Name,
			Revision:    rev.name,
			Contents:    rev.contents,
			Target:      node,
			HostNode:    rev.findHostNode(0),
			MayBorrow:   p.mayBorrow(rev),
			Policy:      p.state.Policy, // for AssignNodes, which comes before admission
		},
	})
}

// waitForRefused reports in the status why the API refuses a pod or volume, and retries later.
func (p *planner) waitForRefused(c *api.Cause) {
	p.Status.Refused = cmp.Or(p.Status.Refused, c)

	p.requeue(batch.RefusalRetry)
}

// podNames finds free names for the pods of an app.
type podNames struct {
	app   string
	taken map[string]bool
	first map[string]int // by revision: all smaller numbers are taken
}

func newPodNames(app string, pods []*api.Pod) podNames {
	n := podNames{app: app, taken: map[string]bool{}, first: map[string]int{}}
	for _, pod := range pods {
		n.taken[pod.Meta.Name] = true
	}

	return n
}

// next returns the first free name of the form <app>-<revision>-<number>.
func (n podNames) next(revision string) string {
	for {
		name := api.Label(n.app, fmt.Sprintf("-%s-%d", revision, n.first[revision]))
		n.first[revision]++
		if !n.taken[name] {
			return name
		}
	}
}
