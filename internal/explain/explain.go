// Package explain explains why an app, job, pod, service or route is in its state, and how to fix
// problems. It also lists the problems of a whole cluster. The API server, the controllers, the CLI
// and the Terraform provider use it, so a problem has the same words everywhere.
package explain

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// maxCauses is the number of causes in one explanation.
const maxCauses = 10

// IsSupported reports whether objects of the kind have an explanation.
func IsSupported(kind string) bool {
	kinds := []string{api.Apps.Name, api.Jobs.Name, api.Pods.Name, api.Services.Name, api.Routes.Name}
	return slices.Contains(kinds, kind)
}

// explanation collects the causes of one object's state.
//
// State starts as healthy. The object's own status sets State and Summary first. The add methods then add causes, and
// most of them may also change State. add and addWarning never do.
type explanation struct {
	api.Explanation
	pods []*api.Pod // of the object, to find out whose logs can be read
	deps Dependencies

	exits []string // the kinds of exits that addLastExits has added
}

func explain(ref api.Ref, pods []*api.Pod, deps Dependencies) *explanation {
	return &explanation{Explanation: api.Explanation{Object: ref, State: api.StateHealthy}, pods: pods, deps: deps}
}

// addToSummary appends a sentence, without its full stop, to the summary.
func (x *explanation) addToSummary(format string, args ...any) {
	x.Summary = joinSentences(x.Summary, fmt.Sprintf(format, args...))
}

// Pod explains the state of a pod.
func Pod(p *api.Pod, deps Dependencies) api.Explanation {
	x := explain(api.Pods.Ref(p.Meta.Namespace, p.Meta.Name), []*api.Pod{p}, deps)

	st := p.Status
	problem, state := podProblem(p)
	x.State = state

	switch {
	case problem != nil:
		x.Summary = problem.Message
		x.addPodProblem(p, *problem, cmp.Or(st.EndedAt, p.Meta.CreatedAt))

		// The job's retries decide whether a lost pod is replaced, so the fix of the cause just added points there.
		if p.Spec.Job != "" && isNodeLoss(problem.Reason) {
			x.Causes[0].Fix = "To see whether another pod replaces it: " + whyCommand(api.WorkloadOf(p))
		}
	case state == api.StateDeleting:
		x.Summary = "stopping since " + p.Meta.DeletedAt.UTC().Format(time.RFC3339)
		if st.Message != "" {
			x.Summary += ": " + st.Message
		}
	case state == api.StateEnded:
		x.Summary = "the pod has " + string(st.Phase)
	case state == api.StateHealthy:
		x.Summary = "running on node " + p.Spec.Node + " and ready"
	default:
		x.Summary = cmp.Or(st.Message, "the pod is "+string(cmp.Or(st.Phase, api.PhasePending)))
	}

	x.addDependencies(x.pods)
	x.addFacts(x.pods, refusesWork)
	x.addLoggedError(x.pods)

	return x.Explanation
}

// App explains the state of an app from its rollout and its pods.
//
// The rollout gives the first state, and later steps override it in this order:
//   - A missing primary makes a healthy app waiting.
//   - A missing config or secret, a canary that awaits promotion, or a refused write makes the app waiting,
//     unless it is failing.
//   - If the app is still healthy or progressing, it gets the state of its worst pod.
//   - A failed pod that has no replacement yet makes it failing, whatever its state was.
//   - Volumes that keep it from waking, closed ports, limits and failing routes change the state only if it is still
//     healthy.
func App(a *api.App, pods []*api.Pod, deps Dependencies) api.Explanation {
	x := explain(api.Apps.Ref(a.Meta.Namespace, a.Meta.Name), pods, deps)

	st := a.Status

	// An app that scales itself, or runs on each node, declares no number.
	wanted := cmp.Or(api.Deref(a.Effective.Replicas), st.Replicas)

	// After a scale to zero, st.Replicas may still count a stopping pod, which is not wanted.
	if a.Effective.CanSleep() {
		wanted = st.Desired
	}

	ready := fmt.Sprintf("%d of %d pods are ready", st.Ready, wanted)
	addRollout := func(r *api.Rollout) {
		if r.Cause != nil {
			x.add(x.Object, *r.Cause, r.EndedAt)
		}
	}

	switch ro := st.Rollout; {
	case a.Meta.IsDeleting():
		x.State = api.StateDeleting
		x.Summary = cmp.Or(st.Message, "the app is being deleted")

		return x.Explanation
	case st.IsPaused():
		x.State = api.StatePaused
		x.Summary = describePaused(a.Meta.Namespace)

		if st.ObservedGeneration < a.Meta.Generation {
			x.Summary = fmt.Sprintf("generation %d has not rolled out, because %s", a.Meta.Generation, x.Summary)
		}

		return x.Explanation
	case st.ObservedGeneration < a.Meta.Generation:
		// This comes before the phases, because the status still describes the previous rollout.
		x.State = api.StateProgressing
		x.Summary = fmt.Sprintf("the rollout of generation %d has not started yet", a.Meta.Generation)
	case ro.Phase == api.RolloutFailed || ro.Phase == api.RolloutPaused:
		failed := "failed"
		if ro.Phase == api.RolloutPaused {
			failed = "failed and is paused"
		}

		x.State = api.StateFailing
		x.Summary = fmt.Sprintf("the rollout of generation %d %s. %s", ro.Generation, failed, ready)
		addRollout(&st.Rollout)
	case ro.Phase == api.RolloutInProgress:
		x.State = api.StateProgressing
		x.Summary = fmt.Sprintf("rolling out generation %d%s: %s",
			ro.Generation, describePreviousPods(pods, ro.Revision), cmp.Or(st.Message, ready))
	case st.IsSleeping():
		x.Summary = st.Message
	case st.Ready < wanted:
		x.State = api.StateProgressing
		x.Summary = cmp.Or(st.Message, ready)
	case st.Reason == "" && st.Message != "":
		// A message without a reason is a remark about a healthy app, such as why it stays awake.
		x.Summary = ready + ". The app " + st.Message
	default:
		x.Summary = ready
	}

	if metric := a.Effective.Metric(); metric != nil && st.MetricValue != nil && st.MetricProblem == nil {
		x.addToSummary("The metric %s is %.10g, and the target is %d per pod",
			metric.Name, st.MetricValue.Value, metric.PerPod)
	}

	if st.HasRolledBack() {
		x.addToSummary("Generation %d failed and was rolled back", st.History[0].Generation)
		addRollout(&st.History[0])
	}

	x.addPrimary(a)
	x.addMissing(st.Missing)
	x.addCanary(a)
	x.addRefused(st.Refused)
	x.addSharedFailure(a)
	x.addPods(pods)
	x.addWakeProblems(a)

	// A failed pod is gone, and its replacement does not exist yet.
	if st.Failures > 0 && st.Ready < wanted && st.Replicas < wanted {
		if x.addReplacedPod() {
			x.State = api.StateFailing
		}
	}

	x.adviseOnStuckDrains(st)

	x.addFacts(pods, refusesWork)
	x.addSecretWaits("the app", st.SecretWaits)

	if st.Unrouted {
		fix := api.NewNoRouteWarning(a).Message
		x.addWarning(newCause(x.Object, api.ReasonNoRoute, "no route leads to the app", fix))
	}

	x.addMetricProblem(st.MetricProblem)
	x.addCannotHeal(st.CannotHeal)
	x.addMajority(a)
	x.addWayBack(a)

	for _, route := range deps.Routes {
		if route.Status.Failure.App == a.Meta.Name {
			x.addFailingRoute(route)
		}
	}

	x.addChecked(pods)
	x.addLoggedError(pods)

	return x.Explanation
}

// describePaused returns the summary of an object with the state paused.
func describePaused(namespace string) string {
	return "its namespace is paused until somebody runs " + api.ResumeCommand(namespace)
}

// describePreviousPods returns a clause that counts the ready pods of other revisions, or "" if there are none.
func describePreviousPods(pods []*api.Pod, revision string) string {
	n := 0

	for _, p := range pods {
		if api.AcceptsConnections(p) && p.Spec.Revision != revision {
			n++
		}
	}

	switch n {
	case 0:
		return ""
	case 1:
		return ", while 1 previous pod serves"
	}

	return fmt.Sprintf(", while %d previous pods serve", n)
}

// addPrimary names the primary of an app, or reports that it has none.
func (x *explanation) addPrimary(a *api.App) {
	if a.Status.Primary != "" {
		x.addToSummary("The primary is %s", a.Status.Primary)
	}

	if !a.Status.LacksPrimary {
		return
	}

	x.addToSummary("No member is the primary")

	if x.State == api.StateHealthy {
		x.State = api.StateWaiting
	}

	x.addWarning(newCause(x.Object, api.ReasonNoPrimary, "no member passes health.primary",
		"The members elect the primary themselves, usually within a minute. To see why they do not: "+
			inNamespace("clusterd logs app/"+a.Meta.Name, a.Meta.Namespace)))
}

// addMajority warns if one node has most members of a stateful app.
func (x *explanation) addMajority(a *api.App) {
	desired := api.Desired(a)
	members := map[string]int{} // by node

	for _, p := range x.pods {
		// A member without a node will return to its data. Ordinals from desired on are being scaled down.
		node := cmp.Or(p.Spec.Node, p.Status.DataNode)
		if p.Spec.Ordinal != nil && *p.Spec.Ordinal < desired && node != "" && !p.Status.Phase.HasEnded() {
			members[node]++
		}
	}

	for node, n := range members {
		// An app with a single member gets no warning, because it has nothing to spread.
		if n > 1 && 2*n > desired {
			x.addWarning(newCause(
				api.Nodes.Ref("", node),
				api.ReasonMajorityOnNode,
				fmt.Sprintf("node %s has the majority of the members (%d of %d), so they lose their quorum if it fails",
					node, n, desired),
				"Add nodes until each member can have its own, and drain "+node+". "+
					`To keep members apart, set placement.one_per = "node".`,
			))
		}
	}
}

// Job explains the state of a job from its runs and its pods.
func Job(j *api.Job, pods []*api.Pod, deps Dependencies) api.Explanation {
	x := explain(api.Jobs.Ref(j.Meta.Namespace, j.Meta.Name), pods, deps)
	st := j.Status
	run := st.LastRun()

	switch {
	case j.Meta.IsDeleting():
		x.State = api.StateDeleting
		x.Summary = cmp.Or(st.Message, "the job is being deleted")

		return x.Explanation
	case st.Reason == api.ReasonPaused:
		x.State = api.StatePaused
		x.Summary = describePaused(j.Meta.Namespace)

		return x.Explanation
	case run.Phase == api.RunRunning:
		x.State = api.StateProgressing
		x.Summary = fmt.Sprintf("run %s is in progress: %d of %d pods succeeded",
			run.Name, run.Succeeded, run.Completions)

		if waiting := api.DescribeWaitingChange(j); waiting != "" {
			x.addToSummary("%s", human.Capitalize(waiting))
		}
	case run.Phase == api.RunFailed:
		x.State = api.StateFailing
		x.Summary = fmt.Sprintf("run %s failed: %s", run.Name, cmp.Or(run.Message, string(run.Reason)))
	case run.Name == "":
		x.State = api.StateWaiting
		x.Summary = cmp.Or(st.Message, "the job has not run yet")
	default:
		x.State = api.StateEnded
		x.Summary = fmt.Sprintf("run %s %s", run.Name, run.Phase)
	}

	if run.Cause != nil {
		x.add(x.Object, *run.Cause, run.EndedAt)

		if run.Phase == api.RunFailed && isNodeLoss(run.Cause.Reason) {
			x.Causes[0].Fix = "Nothing repeats the run. If the program may run again, start it with " +
				inNamespace("clusterd job run "+j.Meta.Name, j.Meta.Namespace)
		}
	}

	if j.Spec.Schedule != "" {
		x.addMissedRuns(st.Runs, st.LastSuccess)
	}

	if !st.Next.IsZero() {
		x.addToSummary("The next run is at %s", st.Next.UTC().Format(time.RFC3339))
	}

	x.addMissing(st.Missing)
	x.addSecretWaits("the job", st.SecretWaits)
	x.addRefused(st.Refused)

	// The run's cause covers pods that ended, or other pods have replaced them.
	isCovered := func(p *api.Pod) bool { return p.Status.Phase.HasEnded() || p.Spec.Run != run.Name }
	x.addPods(slices.DeleteFunc(slices.Clone(pods), isCovered))
	x.addFacts(pods, refusesWork)
	x.addCannotHeal(st.CannotHeal)
	x.addLoggedError(pods)

	return x.Explanation
}

// Service explains whether a service accepts connections, from the pods of its app.
func Service(s *api.Service, backend Backend, pods []*api.Pod, deps Dependencies) api.Explanation {
	x := explain(api.Services.Ref(s.Meta.Namespace, s.Meta.Name), pods, deps)

	x.Summary = "forwards connections to " + human.Count(s.Status.Endpoints, "pod") + " of " + s.Spec.DescribeTarget()
	if s.Spec.IsHeadless() {
		x.Summary = fmt.Sprintf("resolves to %d ready pods of %s", s.Status.Endpoints, s.Spec.DescribeTarget())
	}

	if ports := listTCPPorts(s); len(ports) > 0 {
		x.addToSummary("It has TCP %s", formatPorts(ports))
	}

	switch {
	case s.Meta.IsDeleting():
		x.State = api.StateDeleting
		x.Summary = "the service is being deleted"

		return x.Explanation
	case s.Spec.IsOutside():
		x.Summary = "resolves to " + s.Spec.DescribeTarget() + ", which the cluster does not check"

		return x.Explanation
	case s.Status.Reason == api.ReasonAppMissing && s.Status.Endpoints > 0:
		const fix = "Create the app, or correct the attribute apps of the service."

		x.addWarning(newCause(x.Object, s.Status.Reason, s.Status.Message, fix))
	case s.Status.Reason == api.ReasonPaused:
		x.State = api.StatePaused
		x.Summary = describePaused(s.Meta.Namespace)

		return x.Explanation
	case s.Status.Reason == api.ReasonSleeping:
		x.Summary = s.Status.Message + ". Until then, other connections are refused"
	case s.Status.Reason == api.ReasonNoReplicas:
		x.addProblem(api.StateFailing, newCause(x.Object, s.Status.Reason,
			s.Status.Message+", so connections are refused",
			"Raise replicas of the app. To see who has changed it: "+
				inNamespace("clusterd changes app/"+s.Spec.App, s.Meta.Namespace)))
	case s.Status.Endpoints == 0:
		x.State = api.StateWaiting
		x.Summary = cmp.Or(s.Status.Message, "the app has no ready pod: connections are refused")

		if api.Deref(s.Effective.AllPorts) && s.Status.Reason == api.ReasonPodsNotReady {
			x.addToSummary("Until a pod is ready, connections go to the running pods, but requests of routes do not")
		}

		if api.Deref(s.Effective.PublishNotReady) && s.Status.Reason == api.ReasonPodsNotReady {
			x.addToSummary("The name resolves to the running pods")
		}
	}

	if external := s.Status.External; external.Reason != "" {
		x.State = api.StateWaiting
		x.addToSummary("Its external address does not answer")
		x.add(x.Object, api.Cause{Reason: external.Reason, Node: external.Node, Message: external.Message}, time.Time{})
	} else if external.Node != "" {
		x.addToSummary("Node %s holds %s", external.Node, external.FormatAddresses())
	}

	x.addSharedFailure(backend.App)
	x.addPods(pods)
	x.addWakeProblems(backend.App)
	x.addFacts(pods, closesPortOf(s))

	for _, problem := range FindAccessProblems(s, backend) {
		x.addWarning(problem)
	}

	x.addLoggedError(pods)

	return x.Explanation
}

// addPods adds what is wrong with pods, failing pods first, and with what they depend on.
// The object is then at most as healthy as its worst pod.
func (x *explanation) addPods(pods []*api.Pod) {
	type problem struct {
		pod   *api.Pod
		cause *api.Cause
		state string
	}

	var failing, waiting []problem
	for _, p := range pods {
		cause, state := podProblem(p)
		switch {
		case cause == nil || p.Meta.IsDeleting():
		case state == api.StateFailing:
			failing = append(failing, problem{p, cause, state})
		default:
			waiting = append(waiting, problem{p, cause, state})
		}
	}

	oldestFirst := func(a, b problem) int {
		return cmp.Or(
			a.pod.Meta.CreatedAt.Compare(b.pod.Meta.CreatedAt),
			strings.Compare(a.pod.Meta.Name, b.pod.Meta.Name),
		)
	}
	slices.SortFunc(failing, oldestFirst)
	slices.SortFunc(waiting, oldestFirst)

	all := append(failing, waiting...)
	for _, p := range all {
		x.addPodProblem(p.pod, *p.cause, p.pod.Meta.CreatedAt)
	}

	if len(all) > 0 && (x.State == api.StateProgressing || x.State == api.StateHealthy) {
		x.State = all[0].state
	}

	x.addDependencies(pods)
}

// addPodProblem adds what is wrong with a pod. A check may fail only because its container has just restarted, so the
// exit comes before it.
func (x *explanation) addPodProblem(p *api.Pod, c api.Cause, since time.Time) {
	if c.Reason == api.ReasonUnhealthy && c.ExitCode == nil {
		x.addLastExits([]*api.Pod{p})
	}

	// addFacts tells these as past.
	s := subject{owner: x.Object, pod: p, deps: x.deps}
	c.Facts.Connections = slices.DeleteFunc(slices.Clone(c.Facts.Connections), func(f api.FailedConnection) bool {
		return len(x.Causes) < maxCauses && isLive(p) && slices.Contains(p.Status.Facts.Connections, f) &&
			s.mayBeOver(f, s.findService(f))
	})

	x.add(api.Pods.Ref(p.Meta.Namespace, p.Meta.Name), c, since)
}

// addReplacedPod adds why the last pod of an app has failed. During the backoff, only an event has that.
func (x *explanation) addReplacedPod() (isKnown bool) {
	for _, e := range slices.Backward(x.deps.Events) {
		if e.Reason == api.ReasonReplaced {
			x.add(x.Object, api.Cause{Reason: e.Reason, Message: e.Message}, e.Last)
			return true
		}
	}

	return false
}

// addMissing adds a config, secret or key that the object names and that does not exist.
func (x *explanation) addMissing(missing *api.Cause) {
	if missing == nil || x.hasMessage(missing.Message) {
		return
	}

	// Pods can start while an earlier version stands in for the missing one.
	isBlocking := missing.Reason != api.ReasonPreviousVersion
	hasNoProblem := x.State == api.StateHealthy || x.State == api.StateEnded || x.State == api.StateProgressing
	if isBlocking && hasNoProblem {
		x.State = api.StateWaiting
	}

	x.add(x.Object, *missing, time.Time{})
}

func (x *explanation) addSecretWaits(who string, waits api.SecretWaits) {
	for _, wait := range waits.List() {
		x.add(x.Object, api.Cause{Reason: api.ReasonSecretHeld, Message: who + " " + wait.Describe()}, wait.Since)
	}
}

// hasMessage reports whether the explanation has a cause with this message.
func (x *explanation) hasMessage(message string) bool {
	return slices.ContainsFunc(x.Causes, func(c api.ObjectCause) bool { return c.Message == message })
}

// addCanary adds that a rollout waits until a user promotes or aborts its canary, and what speaks against that.
func (x *explanation) addCanary(a *api.App) {
	ro := a.Status.Rollout
	promotesItself := api.Deref(a.Effective.Update).AutoPromote != ""

	if ro.HeldSince.IsZero() || ro.Phase != api.RolloutInProgress {
		return
	}

	for _, warning := range ListCheckWarnings(ro.Checks) {
		x.addWarning(newCause(x.Object, api.ReasonCanaryHeld, warning,
			"If that is not intended: "+inNamespace("clusterd rollout abort app/"+a.Meta.Name, a.Meta.Namespace)))
	}

	if promotesItself {
		return
	}

	message := cmp.Or(a.Status.Message, "the canary is healthy and waits to be promoted")

	x.State = api.StateWaiting
	x.add(x.Object, api.Cause{Reason: api.ReasonCanaryHeld, Message: message}, ro.HeldSince)
}

// addRefused adds why the API refuses to create what the object needs.
func (x *explanation) addRefused(refused *api.Cause) {
	if refused == nil {
		return
	}

	about := x.Object
	if refused.Reason == api.ReasonQuota {
		about = api.Namespaces.Ref("", x.Object.Namespace)
	}

	if x.State != api.StateFailing {
		x.State = api.StateWaiting
	}

	x.add(about, *refused, time.Time{})
}

// add adds a cause, unless the explanation has the same one of the same pod. Repeated exits
// of one container are one cause, even if their messages have different counts.
func (x *explanation) add(ref api.Ref, c api.Cause, since time.Time) {
	// A failed rollout keeps the message of its time. That of its pod comes later, and has the time of the next try.
	isPull := c.Reason == api.ReasonImageUnavailable || c.Reason == api.ReasonPullRefused
	for i, other := range x.Causes {
		if isPull && other.Reason == c.Reason && other.Pod == c.Pod && other.Container == c.Container {
			x.Causes[i].Message = c.Message
			return
		}
	}

	isSame := func(other api.ObjectCause) bool {
		repeats := other.ExitCode != nil && c.ExitCode != nil && other.Container == c.Container
		return other.Reason == c.Reason && other.Pod == c.Pod && (repeats || other.Message == c.Message)
	}
	if len(x.Causes) == maxCauses || slices.ContainsFunc(x.Causes, isSame) {
		return
	}

	var pod *api.Pod
	if i := slices.IndexFunc(x.pods, func(p *api.Pod) bool { return p.Meta.Name == c.Pod }); i >= 0 {
		pod = x.pods[i]
	}

	fix := fixOf(c, subject{owner: x.Object, about: ref, pod: pod, deps: x.deps})

	// The usual fix for a lost node does not apply if one of its pods is not replaced until an operator acts.
	if slices.ContainsFunc(x.pods, func(p *api.Pod) bool { return isPinnedBy(c, p) }) {
		fix = "Start node " + c.Node + " again: pods wait for it, and are not replaced. " +
			"If the machine stays off: clusterd node confirm-off " + c.Node
	}

	x.Causes = append(x.Causes, api.ObjectCause{Object: ref, Cause: c, Since: since, Fix: fix})
}
