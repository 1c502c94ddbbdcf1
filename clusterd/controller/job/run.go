package job

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// The phases of a run. A run ends once, and never starts again:
//
//	            completions pods succeeded
//	running ─────────────────────────────────────────► succeeded
//	   │ more than retries pods failed, the deadline
//	   │ passed, or no node can run its pods ──────────► failed
//	   └─ a user, or a run that replaces it ──────────► cancelled
//	 (concurrency, catch_up or suspend) ──────────────► skipped
//
// Pods are named <run>-<index>-<attempt>. Ended pods stay until their run is removed from the history,
// because they show which indexes are done, and have the logs. A pod that was stopped or lost its node
// is no evidence against the job: its index is tried again at once, and counts as no retry.

const (
	// A failed pod is retried after minRetryDelay. The delay doubles with each further failure.
	minRetryDelay = time.Second
	maxRetryDelay = time.Minute
	// maxListedPods limits how many pods the status of a run names.
	maxListedPods = 20
	// schedulingTimeout is how long a run waits for a pod that fits no node, even if the node were empty.
	schedulingTimeout = 20 * time.Second
)

// Reasons for which pods are stopped, beside those of failures and evictions.
const (
	runEnded api.Reason = "run_ended"
	noRun    api.Reason = "no_run" // the job has no such run
)

// endedOnItsOwn reports whether a pod ended before it was asked to stop.
// Otherwise its exit code says nothing about its work: many programs exit with 0 on SIGTERM.
func endedOnItsOwn(pod *api.Pod) bool {
	if !pod.Meta.IsDeleting() {
		return true
	}

	return !pod.Status.EndedAt.IsZero() && !pod.Status.EndedAt.After(*pod.Meta.DeletedAt)
}

// updateRun updates the status of a run from its pods, and ends the run if its result is certain.
func (p *planner) updateRun(run *api.Run) {
	if run.Phase == api.RunSkipped {
		return
	}

	pods := p.podsOf[run.Name]
	run.Pods = pods.nameNewest()

	run.Active = 0
	for _, pod := range pods.open {
		if !workload.HasEnded(pod) {
			run.Active++
		}
	}

	if run.Phase != api.RunRunning {
		p.stopRemainingPods(run) // a plan stops at most maxDeleted pods, so some may be left
		return
	}

	// A pod may start as soon as it has a node. A restored run without pods does nothing until the activation.
	hasNode := func(pod *api.Pod) bool { return pod.Spec.Node != "" }
	isParked := run.Active == 0 && p.awaitsActivation(run)
	run.IsUnderway = slices.ContainsFunc(pods.all, hasNode) && !isParked

	retries := api.Deref(p.specOf(run).Retries)
	for _, pod := range pods.open {
		isFailure := hasFailed(pod) || wasItsOnlyAttempt(pod, retries)
		if isFailure && !slices.Contains(run.FailedPods, pod.Meta.Name) {
			p.recordFailure(run, pod, retries)
		}
	}

	p.stopOverduePods(pods.open, retries)
	run.Succeeded = len(pods.succeeded)
	run.Failed = len(run.FailedPods)

	timeout, recheck := p.findTimeout(run, pods.open)
	p.requeue(recheck)

	switch {
	case run.Succeeded >= run.Completions:
		p.status.LastSuccess = p.now
		p.endRun(run, api.RunSucceeded, "", "", nil)
		p.addEvent(api.ReasonCompleted, "run %s succeeded after %s",
			run.Name, p.now.Sub(run.StartedAt).Round(time.Second))
	case run.Failed > retries:
		p.failRun(run, run.Cause) // recordFailure has set it
	case timeout != nil:
		if first := run.Cause; first != nil {
			timeout.Message += ". Before that, pod " + first.Pod + " failed: " + first.Message
		}

		p.overdue = timeout
		p.failRun(run, timeout)
	}
}

func hasSucceeded(pod *api.Pod) bool {
	return pod.Status.Phase == api.PhaseSucceeded && endedOnItsOwn(pod)
}

// hasFailed reports whether the node has ended a pod as failed. Status.Fatal alone is no failure: it may be about a
// sidecar, beside which the work goes on.
func hasFailed(pod *api.Pod) bool {
	return pod.Status.Phase == api.PhaseFailed && endedOnItsOwn(pod)
}

// wasItsOnlyAttempt reports whether a pod must not be replaced although it did not fail by itself, for example because
// its node has died. With retries = 0 a program runs at most once, also that of an init container.
func wasItsOnlyAttempt(pod *api.Pod, retries int) bool {
	hasRun := func(c api.Init) bool { return pod.Status.Containers[c.Name].Last != nil }
	mayHaveStarted := pod.Status.Phase == api.PhaseLost || !pod.Status.StartedAt.IsZero() ||
		slices.ContainsFunc(pod.Spec.Init, hasRun)

	return retries == 0 && workload.HasEnded(pod) && !hasSucceeded(pod) && mayHaveStarted
}

// recordFailure counts a failed pod and delays the next one.
func (p *planner) recordFailure(run *api.Run, pod *api.Pod, retries int) {
	run.FailedPods = append(run.FailedPods, pod.Meta.Name)
	cause := explain.PodFailure(pod)

	// A retry often fails only because of what the first attempt has left, such as half a migration. So the first error
	// of the program stays. A pod without an exit code has none, as when its node has lost it.
	if api.Deref(api.Deref(run.Cause).ExitCode) == 0 {
		run.Cause = cause
	}

	run.RetryAt = p.now.Add(wait.ComputeDelay(minRetryDelay, maxRetryDelay, len(run.FailedPods)-1))

	next := "no retries are left"
	if n := len(run.FailedPods); n <= retries {
		next = fmt.Sprintf("retry %d of %d follows", n, retries)
	}

	p.addWarning(api.ReasonPodFailed, "%s failed, and %s: %s", pod.Meta.Name, next, cause.Message)
}

// stopOverduePods stops evicted pods whose deadline has passed. Before that, they may finish their
// work.
func (p *planner) stopOverduePods(pods []*api.Pod, retries int) {
	for _, pod := range pods {
		e, isEvicted := p.state.EvictionOf(pod)
		if !isEvicted || e.Deadline.IsZero() || workload.HasEnded(pod) || pod.Meta.IsDeleting() || p.isStopped(pod) {
			continue
		}

		if left := e.Deadline.Sub(p.now); left > 0 {
			p.requeue(left)
			continue
		}

		p.stopPod(pod, e.Reason, e.Message+", and the deadline has passed")

		next := "tried again on another node"
		if retries == 0 {
			next = "not replaced, because retries is 0"
		}

		p.addWarning(api.ReasonStopping, "%s is stopped and %s: %s, and the deadline has passed",
			pod.Meta.Name, next, e.Message)
	}
}

func (p *planner) stopPod(pod *api.Pod, reason api.Reason, message string) {
	p.stop = append(p.stop, workload.Stop{Pod: pod, Reason: reason, Message: message})
}

// isStopped reports whether the plan already stops the pod.
func (p *planner) isStopped(pod *api.Pod) bool {
	return slices.ContainsFunc(p.stop, func(s workload.Stop) bool { return s.Pod == pod })
}

// findTimeout returns a cause if the deadline of the run has passed, or if its pods have waited too
// long for a node that does not exist. recheck is the time after which the result may change.
func (p *planner) findTimeout(run *api.Run, pods []*api.Pod) (c *api.Cause, recheck time.Duration) {
	active := workload.Filter(pods, func(pod *api.Pod) bool { return !workload.HasEnded(pod) })
	if deadline := p.specOf(run).Deadline.D(); deadline > 0 {
		// The pods may have succeeded in time, while the control plane was away.
		recheck = max(deadline-p.state.Age(run.StartedAt), p.state.CatchUpLeft(run.StartedAt))
		if recheck <= 0 {
			return p.describeDeadline(run, active), 0
		}
	}

	// A pod that waits for room on a full node, or for a node to become ready, can still be scheduled later.
	needsNode := func(pod *api.Pod) bool {
		return workload.IsUnschedulable(pod) && !pod.Status.AwaitsCapacity && !pod.Status.AwaitsNode &&
			!pod.Status.AwaitsPool
	}
	if len(active) == 0 || len(workload.Filter(active, needsNode)) < len(active) {
		return nil, recheck // a pod runs, or will run when there is room
	}

	if left := schedulingTimeout - p.state.Age(active[0].Meta.CreatedAt); left > 0 {
		return nil, workload.Earlier(recheck, left)
	}

	return &api.Cause{
		Reason:  api.ReasonUnschedulable,
		Message: active[0].Status.Message,
		Pod:     active[0].Meta.Name,
	}, recheck
}

// describeDeadline returns the cause of a run whose deadline has passed. It names the oldest active pod.
func (p *planner) describeDeadline(run *api.Run, active []*api.Pod) *api.Cause {
	message := fmt.Sprint("has not ended within ", p.specOf(run).Deadline.D())
	if len(active) == 0 {
		return &api.Cause{Reason: api.ReasonDeadline, Message: message}
	}

	pod := active[0]

	return explain.PodCause(pod, api.ReasonDeadline, message+". Pod "+pod.Meta.Name+": "+describeActive(pod))
}

// describeActive returns what an active pod does. Unlike the pods of an app, it need not become ready.
func describeActive(pod *api.Pod) string {
	if st := pod.Status; st.Phase == api.PhaseRunning && st.Reason == "" && st.Fatal == nil {
		return "still running"
	}

	return explain.PodMessage(pod)
}

func (p *planner) failRun(run *api.Run, c *api.Cause) {
	p.endRun(run, api.RunFailed, c.Reason, c.Message, c)
	p.addWarning(api.ReasonRunFailed, "run %s failed: %s", run.Name, c.Message)
}

// endRun ends a run and stops its pods.
func (p *planner) endRun(run *api.Run, phase api.RunPhase, reason api.Reason, message string, c *api.Cause) {
	run.Phase = phase
	run.Reason = reason
	run.Message = message
	run.Cause = c
	run.EndedAt = p.now
	run.RetryAt = time.Time{}
	run.IsUnderway = false

	// The versions of configs and secrets that a run names are protected from removal, so release them.
	run.Contents = nil

	p.stopRemainingPods(run)
}

// stopRemainingPods stops the pods of a run that has ended.
func (p *planner) stopRemainingPods(run *api.Run) {
	for _, pod := range p.podsOf[run.Name].open {
		if !workload.HasEnded(pod) && !pod.Meta.IsDeleting() && !p.isStopped(pod) {
			p.stopPod(pod, runEnded, "its run has ended: "+string(run.Phase))
		}
	}
}

// createPods creates the pods that a run needs now.
func (p *planner) createPods(run *api.Run) {
	// A run from a restored snapshot waits until the cluster is activated: the original cluster may have finished it.
	if run.Phase != api.RunRunning || p.findBlocker(run) != nil || p.awaitsActivation(run) {
		return
	}

	if clock.IsWaiting(run.RetryAt, maxRetryDelay, p.now) {
		p.requeue(run.RetryAt.Sub(p.now))
		return
	}

	// Contents are the versions of the configs and secrets that the pods get.
	contents := maps.Clone(run.Contents)

	switch resolved := p.state.ResolveContents(p.specOf(run).PodTemplate); {
	case contents != nil: // the first pod has decided, but a retry with the password of then could not log in
		maps.Copy(contents, resolved.Released)
	case resolved.Missing != nil:
		p.waitForContent(run, resolved.Missing)
		return
	default:
		contents = resolved.Contents
	}

	pods := p.podsOf[run.Name]
	isTaken := map[string]bool{} // names
	isActive := map[int]bool{}   // indexes

	for _, pod := range pods.open {
		isTaken[pod.Meta.Name] = true
		if !workload.HasEnded(pod) {
			isActive[indexOf(pod)] = true
		}
	}

	slots := api.Deref(p.specOf(run).Parallelism) - run.Active
	for i := 0; i < run.Completions && slots > 0 && len(p.create) < maxCreated; i++ {
		if _, isDone := slices.BinarySearch(pods.succeeded, i); isDone || isActive[i] {
			continue
		}

		pod := p.newPod(run, i, isTaken)
		if refusal := p.state.Refused[api.Pods.Ref(pod.Meta.Namespace, pod.Meta.Name)]; refusal != nil {
			p.handleRefusal(run, refusal)
			return
		}

		pod.Spec.Contents = contents
		run.Contents = contents
		p.create = append(p.create, pod)
		slots--
	}
}

// waitForContent fails a run if the missing config or secret was not created in time. It waits first, because the same
// terraform apply may be about to create it.
func (p *planner) waitForContent(run *api.Run, missing *api.Cause) {
	if left := workload.ContentGrace - p.state.Age(run.StartedAt); left > 0 {
		p.requeue(min(left, time.Second))
		return
	}

	p.failRun(run, missing)
}

// handleRefusal fails a run whose pods the API refuses permanently, and else retries later.
func (p *planner) handleRefusal(run *api.Run, refusal *api.Cause) {
	if batch.IsPermanent(refusal) {
		p.create = slices.DeleteFunc(p.create, func(pod *api.Pod) bool { return pod.Spec.Run == run.Name })
		p.failRun(run, refusal)

		return
	}

	p.status.Refused = refusal
	p.requeue(batch.RefusalRetry)
}

// findBlocker returns another run whose pods have to stop before this run may create pods, or nil.
func (p *planner) findBlocker(run *api.Run) *api.Run {
	if p.spec.Concurrency == api.ConcurrencyAllow {
		return nil
	}

	for i := range p.status.Runs {
		other := &p.status.Runs[i]
		isCreated := func(pod *api.Pod) bool { return pod.Spec.Run == other.Name }

		isActive := other.Active > 0 || slices.ContainsFunc(p.create, isCreated)
		if other.Name != run.Name && isActive {
			return other
		}
	}

	return nil
}

// newPod returns the pod for the next attempt at an index.
func (p *planner) newPod(run *api.Run, index int, isTaken map[string]bool) *api.Pod {
	name := ""
	for attempt := 0; name == "" || isTaken[name]; attempt++ {
		name = fmt.Sprintf("%s-%d-%d", run.Name, index, attempt)
	}

	spec := p.specOf(run)

	t := spec.PodTemplate
	t.Env = maps.Clone(t.Env)
	if t.Env == nil {
		t.Env = map[string]string{}
	}

	if _, isSet := t.Env[api.IndexEnv]; !isSet {
		t.Env[api.IndexEnv] = strconv.Itoa(index)
	}

	ref := batch.RefOf(api.Jobs, p.job)

	// As in an indexed job of Kubernetes. Scripts take their index from the end of the host name.
	if t.Hostname == "" && run.Completions > 1 {
		t.Hostname = api.Label(ref.Name, "-"+strconv.Itoa(index))
	}

	return &api.Pod{
		Meta: api.Meta{Name: name, Namespace: ref.Namespace, Labels: p.job.Meta.Labels, Owner: &ref},
		Spec: api.PodSpec{
			PodTemplate: t,
			Job:         ref.Name,
			Run:         run.Name,
			Revision:    spec.Revision(),
			Once:        true,
		},
	}
}

// indexOf returns the index in the name of a pod, <run>-<index>-<attempt>, or -1.
func indexOf(pod *api.Pod) int {
	withoutAttempt, _, _ := strings.CutLast(pod.Meta.Name, "-")
	_, index, _ := strings.CutLast(withoutAttempt, "-")

	n, err := strconv.Atoi(index)
	if err != nil {
		return -1
	}

	return n
}
