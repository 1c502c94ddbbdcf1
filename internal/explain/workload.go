package explain

import (
	"cmp"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// This file has the findings that apps, jobs and pods have in common.

const secretGrace = 10 * time.Minute // how long a database may take to get a new password

func isLive(p *api.Pod) bool { return !p.Status.Phase.HasEnded() && !p.Meta.IsDeleting() }

func listLive(pods []*api.Pod) []*api.Pod {
	return slices.DeleteFunc(slices.Clone(pods), func(p *api.Pod) bool { return !isLive(p) })
}

func (d *diagnosis) diagnosePod(p *api.Pod) {
	d.pods = []*api.Pod{p}
	st := p.Status

	switch problem, state := podProblem(p); {
	case problem != nil:
		d.setActivity("", "", problem.Message)
		d.addPodProblem(state, p, *problem, cmp.Or(st.EndedAt, p.Meta.CreatedAt))

		// The job's retries decide whether a lost pod is replaced, so the fix of the cause just added points there.
		if p.Spec.Job != "" && isNodeLoss(problem.Reason) {
			d.causes[0].Fix = "To see whether another pod replaces it: " + whyCommand(api.WorkloadOf(p))
		}
	case state == api.StateDeleting:
		d.setActivity(state, "", "stopping since "+p.Meta.DeletedAt.UTC().Format(time.RFC3339))

		if st.Message != "" {
			d.summary += ": " + st.Message
		}
	case state == api.StateEnded:
		d.setActivity(state, "", "the pod has "+string(st.Phase))
	case state == api.StateHealthy:
		d.summary = "running on node " + p.Spec.Node + " and ready"
	default:
		d.setActivity(state, "", cmp.Or(st.Message, "the pod is "+string(cmp.Or(st.Phase, api.PhasePending))))
	}

	d.addDependencies(d.pods)
	d.addFacts(d.pods)
}

// addPods adds what is wrong with pods, and with what they depend on.
func (d *diagnosis) addPods(pods []*api.Pod) {
	isFine := func(p *api.Pod) bool { return p.Status.Ready && p.Status.Fatal == nil || p.Meta.IsDeleting() }
	suspects := slices.DeleteFunc(slices.Clone(pods), isFine)
	slices.SortStableFunc(suspects, func(a, b *api.Pod) int { return a.Meta.CreatedAt.Compare(b.Meta.CreatedAt) })

	for _, p := range suspects {
		if cause, state := podProblem(p); cause != nil && d.hasRoom(state) {
			d.addPodProblem(state, p, *cause, p.Meta.CreatedAt)
		}
	}

	d.addDependencies(pods)
}

// hasRoom reports whether a further cause would stay in the list. Describing one may search all services.
func (d *diagnosis) hasRoom(severity string) bool {
	return len(d.causes) < maxCauses || isWorse(severity, d.causes[maxCauses-1].Severity)
}

// addPodProblem adds what is wrong with a pod. A check may fail only because its container has just restarted, so the
// exit comes before it.
func (d *diagnosis) addPodProblem(severity string, p *api.Pod, c api.Cause, since time.Time) {
	if c.Reason == api.ReasonUnhealthy && c.ExitCode == nil {
		d.addLastExits([]*api.Pod{p}, severity)
	}

	// addFacts tells these as past.
	s := d.newSubject(api.Finding{Pod: p.Meta.Name})
	c.Facts.Connections = slices.DeleteFunc(slices.Clone(c.Facts.Connections), func(f api.FailedConnection) bool {
		return isLive(p) && slices.Contains(p.Status.Facts.Connections, f) && s.mayBeOver(f, s.findService(f))
	})

	d.addCause(severity, p.Ref(), c, since)
}

// addReplacedPod adds why the last pod of an app has failed. During the backoff, only an event has that.
func (d *diagnosis) addReplacedPod(severity string) {
	for _, e := range slices.Backward(api.Deref(d.cluster.inquiry).Events) {
		if e.Reason == api.ReasonReplaced {
			d.addCause(severity, d.object, api.Cause{Reason: e.Reason, Message: e.Message}, e.Last)
			return
		}
	}
}

// addObstacles adds a config, secret or key that does not exist, and why the API refuses to create what the object
// needs. Both may be nil.
func (d *diagnosis) addObstacles(missing, refused *api.Cause) {
	isKnown := func(f api.Finding) bool { return f.Message == missing.Message }

	switch {
	case missing == nil || slices.ContainsFunc(d.causes, isKnown):
	case missing.Reason == api.ReasonPreviousVersion: // pods start with an earlier version
		d.addCause(api.SeverityNotice, d.object, *missing, time.Time{})
	default:
		d.addCause(api.StateWaiting, d.object, *missing, time.Time{})
	}

	switch {
	case refused == nil:
	case refused.Reason == api.ReasonQuota:
		d.addCause(api.StateWaiting, api.Namespaces.Ref("", d.object.Namespace), *refused, time.Time{})
	default:
		d.addCause(api.StateWaiting, d.object, *refused, time.Time{})
	}
}

// addSecretWaits adds the secrets whose new versions are held back. That lasts until a job or a stateful app, such as
// the database, has them. Unless canBeProblem is set, they are only evidence.
func (d *diagnosis) addSecretWaits(who string, waits api.SecretWaits, canBeProblem bool) {
	held := waits.List()
	for _, wait := range held {
		cause := api.Cause{Reason: api.ReasonSecretHeld, Message: who + " " + wait.Describe()}
		d.addCause(api.SeverityNotice, d.object, cause, wait.Since)
	}

	for _, wait := range held {
		if canBeProblem && clock.Since(wait.Since, d.cluster.Now) > secretGrace {
			d.addProblem(api.Finding{Reason: api.ReasonSecretHeld, Since: wait.Since, Message: wait.Describe()})
			return
		}
	}
}

// PullRefused is what an api.HealingProblem with api.ReasonPullRefused means for an app or job.
const PullRefused = "is refused by its registry, so new pods start only while a node has their image"

// addCannotHeal adds why the next "pod" or "run" would not start. p may be nil. Unless isProblem is set, it is only
// evidence.
func (d *diagnosis) addCannotHeal(p *api.HealingProblem, next string, isProblem bool) {
	if p == nil {
		return
	}

	message := "cannot start its next " + next
	cause := newCause(d.object, api.ReasonCannotHeal, "its next pod would not start: "+p.Message,
		"Correct that before a pod has to be replaced. To see who has changed what: "+
			inNamespace("clusterd changes", d.object.Namespace))

	if p.Reason == api.ReasonPullRefused {
		message = PullRefused
		cause = newCause(d.object, api.ReasonCannotHeal, "it "+PullRefused+": "+p.Message,
			"If a job renews the password, see whether that has failed: clusterd status")
	}

	if !d.hasCause(p.Reason) { // otherwise a pod already fails for that reason
		cause.Since = p.Since
		d.addWarnings(cause)
	}

	if isProblem {
		d.addProblem(api.Finding{
			Reason:    api.ReasonCannotHeal,
			RootCause: p.Reason,
			Since:     p.Since,
			Message:   message,
			Detail:    p.Message,
		})
	}
}
