package app

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// describeStatus returns what the app waits for, for programs and for people. The reason is "" if all
// pods are ready.
func (p *planner) describeStatus() (reason api.Reason, message string) {
	st := p.Status
	ro := p.rollout

	// The plan that starts a rollback shows the cause of the failed rollout, which is first in the history. Later plans
	// show the progress of the rollback.
	hasJustRolledBack := ro.IsRollback() && ro.StartedAt.Equal(p.now)
	hasFailed := ro.Phase == api.RolloutFailed || ro.Phase == api.RolloutPaused

	switch {
	case hasJustRolledBack && len(st.History) > 0 && st.History[0].Cause != nil:
		return api.ReasonRolledBack, fmt.Sprintf("%s: %s", ro.Reason, st.History[0].Cause.Message)
	case ro.Phase == api.RolloutInProgress:
		return p.describeRollout()
	case hasFailed && ro.Cause != nil:
		return ro.Cause.Reason, "rollout " + string(ro.Phase) + ": " + ro.Cause.Message + p.describeQuotaWait()
	case st.Refused != nil:
		return st.Refused.Reason, batch.DescribeRefusal(st.Refused)
	case st.IsSleeping() && p.app.Effective.Metric() != nil:
		return api.ReasonSleeping, fmt.Sprintf("sleeping since %s, after %s; a value above 0 wakes it",
			st.Sleep.Since.Format(time.RFC3339), describeIdleness(p.app.Effective))
	case st.IsSleeping():
		return api.ReasonSleeping, fmt.Sprintf(
			"sleeping since %s, after %s without a request; the next request through a route wakes it",
			st.Sleep.Since.Format(time.RFC3339), p.app.Effective.Scale.Idle)
	case st.Ready >= p.desired && len(p.evictions) == 0 && p.goal.silentEdge != "":
		return "", "stays awake, because the edge of node " + p.goal.silentEdge + " does not answer"
	case st.Ready >= p.desired:
		return p.describeEvictions()
	}

	message = fmt.Sprintf("%d of %d pods are ready", st.Ready, p.desired)
	if i := slices.IndexFunc(p.pods.current, isUnready); i >= 0 {
		message += "; " + p.pods.current[i].Meta.Name + ": " + explain.PodMessage(p.pods.current[i])
	}

	if backoff := p.backoff(); backoff > 0 && len(p.Create) == 0 && len(p.pods.current) < p.desired {
		message += fmt.Sprintf("; the next pod is created at %s, because %d pods have failed",
			p.now.Add(backoff).UTC().Format(time.RFC3339), st.Failures)
	}

	return api.ReasonPodsNotReady, message
}

// describeQuotaWait returns the end of a message if pods of the last healthy revision lack quota, or "".
func (p *planner) describeQuotaWait() string {
	refusal := p.Status.Refused

	// If the quota has also failed the rollout, the message says so already.
	if api.Deref(refusal).Reason != api.ReasonQuota || api.Deref(p.rollout.Cause).Reason == api.ReasonQuota {
		return ""
	}

	return "; the app " + batch.DescribeRefusal(refusal)
}

// describeRollout returns how far the rollout in progress is, and what it waits for.
func (p *planner) describeRollout() (reason api.Reason, message string) {
	ro := p.rollout
	switch missing := p.findMissingContent(); {
	case !ro.HeldSince.IsZero():
		return api.ReasonCanaryHeld, p.describeCanary() + p.describeQuotaWait()
	case missing != nil:
		return missing.Reason, "waits: " + missing.Message
	case p.Status.Refused != nil:
		return p.Status.Refused.Reason, batch.DescribeRefusal(p.Status.Refused)
	}

	message = p.describeProgress(p.countHealthy(p.pods.current), "revision "+ro.Revision)
	if ro.Wave > 0 {
		message = fmt.Sprintf("wave %d of %d: %s", ro.Wave, ro.Waves, message)
	}

	if ro.Reason != "" {
		message = ro.Reason + ": " + message
	}

	switch {
	case p.awaitsRequests && ro.Checks == nil:
		return api.ReasonRollingOut, message + "; waits for the front pages of its routes"
	case p.awaitsRequests && p.state.Requests.IsPending:
		return api.ReasonRollingOut, message + "; waits for the edges to report its requests"
	case p.awaitsRequests:
		return api.ReasonRollingOut, message + "; waits for more requests, because the new pods have failed or not answered some"
	}

	if end := ro.CrashedAt.Add(p.initialGrace); p.initialGrace > 0 && p.now.Before(end) {
		message += "; exits are tolerated until " + end.UTC().Format(time.RFC3339) + " (initial_grace_period)"
	}

	for _, pod := range p.pods.current {
		hasProblem := pod.Status.Reason != "" || pod.Status.Fatal != nil
		if !pod.Status.Ready && hasProblem {
			return api.ReasonRollingOut, message + "; " + pod.Meta.Name + ": " + explain.PodMessage(pod)
		}
	}

	if m := p.state.Metric; m != nil && awaitsMetric(ro, p.app.Effective.Metric()) {
		message += "; waits for a value of scale.metric: " + m.Problem
	}

	return api.ReasonRollingOut, message + p.describeWaveWait()
}

// describeWaveWait returns the end of a message if a wave waits for more than the start of its pods, or "".
func (p *planner) describeWaveWait() string {
	ro := p.rollout
	if ro.Wave == 0 {
		return ""
	}

	lacksPods := p.countHealthy(p.pods.current) == len(p.pods.current) && len(p.pods.current) < p.desired
	isStopping := len(p.pods.stopping)+len(p.Stop) > 0

	switch {
	case p.state.MaxSurge > 0: // set only if the previous plan had no room for the full surge
		return fmt.Sprintf("; quota or nodes limit the surge to %d", p.surge)
	case lacksPods && isStopping && len(p.Create) == 0 && p.countFreeSlots() == 0:
		return fmt.Sprintf("; waits for old pods to end, because the surge is %d", p.surge)
	case ro.Healthy == 0 && p.stableFor > 0:
		return fmt.Sprintf("; the first one must stay ready for %s", p.stableFor)
	}

	return ""
}

// describeProgress returns how many pods of a revision are healthy, and how many are needed now.
func (p *planner) describeProgress(healthy int, revision string) string {
	needed := p.desired
	if n := p.countCanary(); n > 0 {
		needed = n
	}

	if extra := healthy - needed; extra > 0 {
		return fmt.Sprintf("%d pods of %s are healthy, %d more than needed", healthy, revision, extra)
	}

	return fmt.Sprintf("%d of %d pods of %s are healthy", healthy, needed, revision)
}

// describeCanary returns since when the canary is healthy, and how to continue the rollout.
func (p *planner) describeCanary() string {
	app := fmt.Sprintf("app/%s -n %s", p.app.Meta.Name, p.app.Meta.Namespace)
	since := p.rollout.HeldSince

	next := "promote it with clusterd rollout promote " + app +
		", or abort the rollout with clusterd rollout abort " + app
	if delay := p.update.AutoPromote.D(); delay > 0 {
		next = fmt.Sprintf("it is promoted automatically at %s; to promote it now, run clusterd rollout promote %s",
			since.Add(delay).Format(time.RFC3339), app)
	}

	return fmt.Sprintf("canary of %d is healthy since %s: %s", p.countCanary(), since.Format(time.RFC3339), next)
}

// describeEvictions returns why pods have to leave their nodes, which pods, and the replacement that
// they wait for. Both results are "" if there are none.
func (p *planner) describeEvictions() (reason api.Reason, message string) {
	if len(p.evictions) == 0 {
		return "", ""
	}

	pods := slices.SortedFunc(maps.Keys(p.evictions), func(a, b *api.Pod) int {
		return strings.Compare(a.Meta.Name, b.Meta.Name)
	})

	var deadline time.Time
	for _, e := range p.evictions {
		isEarlier := !e.Deadline.IsZero() && e.Deadline.Before(deadline)
		if deadline.IsZero() || isEarlier {
			deadline = e.Deadline
		}
	}

	first := p.evictions[pods[0]]
	message = fmt.Sprintf("%s: replacing %s", first.Message, workload.Names(pods))
	for _, pod := range p.pods.current {
		if _, isEvicted := p.evictions[pod]; isEvicted || pod.Status.Ready {
			continue
		}

		until := ""
		if !deadline.IsZero() {
			until = " until " + deadline.Format(time.RFC3339)
		}

		return first.Reason, fmt.Sprintf("%s; waits for %s%s: %s",
			message, pod.Meta.Name, until, explain.PodMessage(pod))
	}

	return first.Reason, message
}
