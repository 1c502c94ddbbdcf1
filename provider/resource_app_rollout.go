package provider

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-log/tflog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/notice"
)

// revertTimeout limits how long apply waits for the previous spec after a rollback. Only
// with that spec the next plan shows the change again.
const revertTimeout = 30 * time.Second

type appResource = kindResource[*api.App]

// followRollout waits until the rollout of the app's generation has ended, and the nodes route to its pods.
func followRollout(ctx context.Context, r *appResource, written *api.App) *failure {
	const advice = "To wait longer, increase timeouts. To give up earlier, reduce update.deadline."

	generation := written.Meta.Generation

	// The plan was to retry a rollout that a secret has broken, but the same apply has written back the values with
	// which the pods run. That starts no rollout, so the wait would report the earlier failure.
	if st := &written.Status; st.HasRolledBack() && st.History[0].Generation == generation &&
		st.Rollout.Generation == generation && !st.Rollout.HasOutdatedContents() {
		return nil
	}

	end, f := awaitRollout(ctx, r, written, follow.OfGeneration(generation), "the rollout", advice)

	// The cluster first marks a rollout as rolled back, and then restores the previous spec as a new generation. If the
	// generation is still ours, apply waits for that. The exception is a rollback of only configs or secrets: it keeps
	// the spec, so no new generation will come.
	current := &end.App.Status.Rollout
	keepsSpec := current.IsRollback() && current.Generation == generation

	if end.Outcome == follow.RolledBack && end.App.Meta.Generation == generation && !keepsSpec {
		reverted := awaitReverted(ctx, r, end.App)
		return explainRollout(reverted, end.Rollout, r.readCauses(ctx, reverted, end.Rollout.Cause)...)
	}

	if f != nil {
		return f
	}

	if f := followOrdinalGrowth(ctx, r.cluster, end.App); f != nil {
		return f
	}

	if isFirstSuccess(end.App) {
		if f := awaitListeningForServices(ctx, r.cluster, end.App); f != nil {
			return f
		}
	}

	return cmp.Or(reportChecks(ctx, end), checkServedGauges(ctx, r.cluster, end.App))
}

// isFirstSuccess reports whether no rollout before the current one has completed.
func isFirstSuccess(a *api.App) bool {
	return !slices.ContainsFunc(a.Status.History, func(ro api.Rollout) bool { return ro.Phase == api.RolloutComplete })
}

// checkServedGauges returns a warning if a release has dropped a gauge by which another app scales. Only the rollout
// of that app would ask for it.
func checkServedGauges(ctx context.Context, c *cluster, source *api.App) *failure {
	if source.Effective.MetricsPort() == 0 {
		return nil
	}

	// The release is complete, so errors are no reason to say more.
	namespace := source.Meta.Namespace
	apps, _, _ := client.Of(c.client, api.Apps).List(ctx, namespace, nil)

	for _, app := range apps {
		if app.Meta.Name == source.Meta.Name || api.MetricSource(app) != source.Meta.Name {
			continue
		}

		pods, _, _ := client.Of(c.client, api.Pods).List(ctx, namespace, client.By("app", source.Meta.Name))
		pods = slices.DeleteFunc(pods, func(pod *api.Pod) bool { return !api.AcceptsConnections(pod) })

		var reading api.GaugeReading

		hasValue := func(pod *api.Pod) bool {
			var err error
			reading, err = c.client.ReadGauge(ctx, pod, app.Effective.Metric().Gauge())

			return err != nil || reading.Value != nil
		}
		if len(pods) > 0 && !slices.ContainsFunc(pods[:min(len(pods), 3)], hasValue) {
			return newWarning("App "+app.Meta.FormatID()+" cannot scale by its metric",
				"App "+source.Meta.Name+" is released, but "+reading.Message+". "+explain.MetricFix)
		}
	}

	return nil
}

// reportChecks prints what the cluster has checked in a complete rollout, or returns its warnings. Without
// that, a release that nobody has visited would look like one that has served thousands.
func reportChecks(ctx context.Context, end follow.RolloutState) *failure {
	rollout := api.Deref(end.Rollout)
	app := "App " + end.App.Meta.FormatID()

	switch {
	case rollout.Checks == nil && isFirstSuccess(end.App):
		// The same apply may still create what it fails to reach, so that is no warning.
		for _, c := range rollout.Unreached {
			notice.Print(ctx, app+": so far it "+explain.DescribeConnection(c))
		}
	case len(explain.ListRolloutWarnings(&rollout)) > 0:
		return newFailure(follow.NeedsAttention, end.App.Ref(), app+" is released, but may be broken for its visitors",
			describeChecks(&rollout)+" If that is not intended, revert the change and apply again.")
	case rollout.Checks != nil:
		notice.Print(ctx, app+": checked "+rollout.Checks.Summary())
	}

	return nil
}

// describeChecks returns the warnings about a rollout and what was checked, in sentences.
func describeChecks(rollout *api.Rollout) string {
	var sentences []string
	for _, warning := range explain.ListRolloutWarnings(rollout) {
		sentences = append(sentences, toSentence(warning))
	}

	if rollout.Checks != nil {
		sentences = append(sentences, "Checked "+rollout.Checks.Summary()+".")
	}

	return strings.Join(sentences, " ")
}

// awaitRollout waits for the selected rollout. It returns a failure unless the rollout is complete and served.
// Its message calls the rollout name, and gives advice if the wait times out.
func awaitRollout(
	ctx context.Context, r *appResource, app *api.App, selected follow.RolloutSelector, name, advice string,
) (follow.RolloutState, *failure) {
	defer r.cluster.waiter.BeginWork()()

	end := r.newFollower(ctx, app).Rollout(ctx, app, selected, newRolloutLog(ctx, r, app))

	return end, explainRolloutEnd(ctx, r, end, name, advice)
}

func newRolloutLog(ctx context.Context, r *appResource, app *api.App) func(follow.RolloutState) {
	log := r.newProgressLog(ctx, app)
	return func(s follow.RolloutState) { log(formatProgress(s.App)) }
}

// explainRolloutEnd returns the failure of a wait for a rollout, or nil.
func explainRolloutEnd(ctx context.Context, r *appResource, end follow.RolloutState, name, advice string) *failure {
	switch end.Outcome {
	case follow.AwaitsPromotion:
		return newPromotionNotice(end.App)
	case follow.Paused:
		m := &end.App.Meta

		return newWarning("App "+m.FormatID()+" is paused, so the change has not been tried",
			"The cluster has stored it, and rolls it out when the namespace is resumed: "+
				api.ResumeCommand(m.Namespace))
	case follow.Failed, follow.RolledBack:
		return explainRollout(end.App, end.Rollout, r.readCauses(ctx, end.App, end.Rollout.Cause)...)
	}

	rollout := process[*api.App]{name: name, progress: formatProgress, advice: advice}

	return rollout.explain(r, end.App, end.Outcome, end.Err)
}

// getPromotionDelay returns how long the canary of an app waits for auto_promote.
func getPromotionDelay(_ context.Context, _ *appResource, a *api.App) time.Duration {
	return follow.PromotionDelay(a)
}

// newPromotionNotice returns the notice that the canary of an app has to be promoted.
func newPromotionNotice(a *api.App) *failure {
	state := strings.TrimSpace(human.Capitalize(a.Status.Message) + ". " + describeChecks(&a.Status.Rollout))

	return newFailure(follow.AwaitsPromotion, a.Ref(), "App "+a.Meta.FormatID()+": the canary is waiting for promotion",
		state+"\n\nThe Terraform state has the new configuration. "+
			"Until the canary is promoted, the previous pods keep running.")
}

// newPullRefusedWarning returns that the registry refuses an app or job. Terraform may plan it before its secret, or in
// another state, so the warning cannot know whether the same plan has the new password.
func newPullRefusedWarning(subject string, p *api.HealingProblem) *failure {
	return newWarning(subject+" "+explain.PullRefused, "This warning describes the cluster before the apply. "+
		"If this plan sets the correct password, nothing else is needed.\n\n"+toSentence(p.Message))
}

// findRolloutProblem returns why an app does not run as declared although the cluster has its
// declaration: the rollout is in progress, has failed or is waiting. Without this, a plan
// would show no changes.
func findRolloutProblem(a *api.App) *failure {
	rollout, outcome := follow.OfGeneration(a.Meta.Generation)(a)
	app := "App " + a.Meta.FormatID()

	switch {
	case a.Status.IsPaused(): // it has no pods on purpose, and no apply could change that
	case outcome == follow.AwaitsPromotion:
		return newPromotionNotice(a)
	case outcome == follow.RolledBack && isContentRollback(a, rollout):
		trigger := cmp.Or(rollout.Reason, "change of its contents")

		return newFailure(
			outcome,
			a.Ref(),
			app+": rollout after a "+trigger+" failed and "+describeRollback(a, rollout),
			strings.Join(explain.FailureLines(rollout.Cause, a.Ref()), "\n")+
				"\n\nThe previous version keeps running until the config or secret changes again, "+
				"or an apply retries the rollout."+
				describeEarlierValues(a, rollout),
		).withLogOf(rollout.Cause)
	case outcome == follow.Ongoing:
		// The outcome Ongoing makes the next apply wait. That is right for the rollouts that this resource can start: a
		// change of the spec, which has no Reason, and a restart by retryRollout. Any other rollout is only a warning.
		// After a change of a config or secret, for example, the apply of that object does the waiting.
		if reason := api.Deref(rollout).Reason; reason != "" && reason != api.ReasonRestart {
			outcome = follow.NeedsAttention
		}

		return newFailure(outcome, a.Ref(), app+": the rollout is still in progress",
			"Current state: "+formatProgress(a)+".")
	case outcome == follow.Failed:
		return explainRollout(a, rollout)
	case a.Status.Ready == 0 && api.Desired(a) > 0 && !a.Effective.CanSleep(): // one that can may be waking
		return newWarning(app+" has no ready pod", fmt.Sprintf("Current state: %s. Details: clusterd why app/%s -n %s",
			formatProgress(a), a.Meta.Name, a.Meta.Namespace))
	case api.Deref(a.Status.CannotHeal).Reason == api.ReasonPullRefused:
		return newPullRefusedWarning(app, a.Status.CannotHeal)
	case a.Status.CannotHeal != nil:
		return newWarning(app+" cannot replace its pods", toSentence(a.Status.CannotHeal.Message))
	case a.Status.Missing != nil:
		return newMissingContentWarning(app, a.Status.Missing)
	case len(a.Status.SecretWaits) > 0:
		return newWarning(app+" "+a.Status.SecretWaits.List()[0].Describe(), explain.SecretHeldFix)
	case a.Status.MetricProblem.IsLasting(api.Now()):
		return newWarning(app+" cannot scale by its metric",
			toSentence(a.Status.MetricProblem.Message)+" "+explain.MetricFix)
	case a.Status.Unrouted:
		warning := api.NewNoRouteWarning(a)
		return newWarning(warning.Summary, warning.Message+" "+noRouteAdvice)
	}

	return nil
}

// newMissingContentWarning returns that a workload, such as "App shop/web", lacks a config, a secret or a key.
func newMissingContentWarning(workload string, missing *api.Cause) *failure {
	problem := " refers to a missing config or secret"
	if missing.Reason == api.ReasonFilesTooLarge {
		problem = " has configs or secrets that are too large"
	}

	return newWarning(workload+problem, toSentence(missing.Message)+" "+sameApplyAdvice)
}

// isContentRollback reports whether the rollback of a failed rollout restored earlier contents of configs
// or secrets, and not an earlier spec.
func isContentRollback(a *api.App, failed *api.Rollout) bool {
	current := &a.Status.Rollout
	keepsSpec := current.Generation == failed.Generation

	return keepsSpec && current.HasOutdatedContents()
}

// retryRollout restarts an app whose rollout failed. That starts a new rollout.
func retryRollout(ctx context.Context, r *appResource, a *api.App) (*api.App, error) {
	if f := findRolloutProblem(a); f == nil || f.isWarning() || f.outcome == follow.Ongoing {
		return a, nil // it is still in progress, or was corrected in the meantime
	}

	next := *a
	next.Status.Intent.Restart = api.Now()

	return writeIntent(ctx, r, &next, func(now *api.App) bool {
		return now.Status.RolloutOfRestart(next.Status.Intent.Restart) != nil
	})
}

// awaitReverted waits until the cluster has restored the previous spec.
func awaitReverted(ctx context.Context, r *appResource, a *api.App) *api.App {
	ctx, cancel := context.WithTimeout(ctx, revertTimeout)
	defer cancel()

	last := a

	err := r.watch(ctx, a, func(now *api.App) bool {
		if now == nil {
			return true
		}

		last = now

		return now.Meta.Generation > a.Meta.Generation
	})
	if err != nil {
		tflog.Warn(ctx, "previous spec is not restored yet", map[string]any{"ref": a.Ref().String()})
	}

	return last
}

// formatProgress returns the progress of an app in one line.
func formatProgress(a *api.App) string {
	s := fmt.Sprintf("%s, %d updated", formatReadyPods(a), a.Status.Updated)
	if a.Status.Reason != "" {
		s += " (" + a.Status.Message + ")"
	}

	return s
}

// formatReadyPods returns how many pods are ready. During a surge there can be more than
// declared.
func formatReadyPods(a *api.App) string {
	desired := api.Desired(a)
	if extra := a.Status.Ready - desired; extra > 0 {
		return fmt.Sprintf("%s ready, %d more than the app needs", human.Count(a.Status.Ready, "pod"), extra)
	}

	return fmt.Sprintf("%d of %d pods ready", a.Status.Ready, desired)
}

// explainRollout describes a rollout that did not complete: what failed, the cause with its
// evidence, what runs now, and what to do.
func explainRollout(a *api.App, failed *api.Rollout, explained ...api.Finding) *failure {
	summary := fmt.Sprintf("App %s: rollout of %s failed", a.Meta.FormatID(), cmp.Or(failed.Image, a.Spec.Image))
	outcome := follow.Failed

	switch failed.Phase {
	case api.RolloutRolledBack:
		outcome = follow.RolledBack

		summary += " and " + describeRollback(a, failed)
		if a.Spec.Image != failed.Image {
			summary += " to " + a.Spec.Image
		}
	case api.RolloutPaused:
		summary += " and is paused"
	}

	cause := "The cluster recorded no cause."
	if failed.Cause != nil {
		cause = strings.Join(explain.FailureLines(failed.Cause, a.Ref(), explained...), "\n")
	}

	now := formatReadyPods(a)
	if outcome == follow.RolledBack && isRollingBack(a) && a.Status.Updated < a.Status.Ready {
		now += ". The rollback has yet to stop " + human.Count(a.Status.Ready-a.Status.Updated, "pod") +
			" of the failed version"
	}

	return newFailure(outcome, a.Ref(), summary,
		fmt.Sprintf("%s\n\nNow: %s, %s.\n%s", cause, a.Spec.Image, now, adviseAfterRollout(a, failed))+
			describeEarlierValues(a, failed)).withLogOf(failed.Cause)
}

// describeEarlierValues returns a further paragraph for each kind of earlier values that pods still use.
func describeEarlierValues(a *api.App, failed *api.Rollout) (paragraphs string) {
	for _, text := range []string{explain.OutdatedSecrets(a, failed), explain.RestoredSettings(a, failed)} {
		if text != "" {
			paragraphs += "\n\n" + text
		}
	}

	return paragraphs
}

// adviseAfterRollout returns what the user should do about a failed rollout, and what happens until then.
func adviseAfterRollout(a *api.App, failed *api.Rollout) string {
	remedy := "Correct the configuration"
	if waitsForData(failed.Cause) {
		remedy = "Take one of these ways out"
	}

	retry := remedy + " and apply again."

	// A failed creation taints the resource, so the next plan replaces the app. A failed update does not.
	isTainted := failed.Generation == 1 && a.Status.LastHealthy() == nil

	switch {
	case failed.Phase == api.RolloutRolledBack:
		return retry + " Until then each plan shows this change."
	case failed.Phase == api.RolloutPaused && len(failed.Upgraded) > 0:
		return retry + " The current pods stay until then. " + explain.UpgradedData(a, failed).Fix
	case failed.Phase == api.RolloutPaused:
		return retry + " Because of update.on_failure = \"pause\", the current pods stay until then."
	case isTainted && api.Deref(a.Spec.DeletionProtection):
		return remedy + ", run terraform untaint for the resource, and apply again: " +
			"that updates the app in place. Without untaint, the next plan replaces the app, " +
			"which deletion_protection refuses."
	case isTainted:
		return retry + " The app and its logs are kept until then, and the next plan replaces the app."
	}

	return retry
}

// waitsForData reports whether the cause is a volume that waits for its data. Its message names the ways out.
func waitsForData(cause *api.Cause) bool {
	return cause != nil && api.VolumeStatus{Reason: cause.VolumeProblem}.IsHeld()
}

// describeRollback returns how far the rollback has progressed. Apply does not wait for its end.
func describeRollback(a *api.App, failed *api.Rollout) string {
	r := a.Status.Rollout

	// The cluster has decided to roll back, but has not started the rollout that does so.
	decided := r.Phase == api.RolloutRolledBack && r.Generation == failed.Generation
	if decided || isRollingBack(a) {
		return "is being rolled back"
	}

	return "was rolled back"
}

// isRollingBack reports whether an automatic rollback is in progress.
func isRollingBack(a *api.App) bool {
	return a.Status.Rollout.IsRollback() && !a.Status.Rollout.Phase.Terminal()
}
