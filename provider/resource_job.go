package provider

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

// newJob returns clusterd_job. It has all fields of api.JobSpec:
//
//	resource "clusterd_job" "migrate" {
//	  name     = "migrate"
//	  image    = "shop/api:1.4"
//	  command  = ["/api", "migrate"]
//	  triggers = { schema = filesha256("schema.sql") }
//	}
//
// Apply waits until the run has ended, and fails with its cause. It does not wait for the
// runs of a job with a schedule.
func newJob() resource.Resource {
	return &kindResource[*api.Job]{
		kind:     api.Jobs,
		hclNames: map[string]string{"driver": "-"}, // only apps can be CSI drivers
		options: map[string]schema.Attribute{
			"wait": schema.BoolAttribute{
				Optional: true,
				MarkdownDescription: "Wait until the run has ended. If the run fails, the apply fails with the " +
					"cause. Has no effect for a job with a `schedule`. Default: `true`.",
			},
			"on_create_failure": newCreateFailureAttribute("job whose first run failed"),
			ignoreImageChanges:  ignoreImageChangesAttribute,
		},
		computedMap:     newImageDigests[*api.Job](),
		checkOptions:    checkCreateFailure,
		usesContents:    func(j *api.Job) bool { return len(j.Effective.ContentUses()) > 0 },
		follow:          followRun,
		findProblem:     findRunProblem,
		hasNeverWorked:  hasNeverSucceeded,
		retry:           retryRun,
		prepareDeletion: awaitRunBeforeDeletion,
		describeBlocker: func(j *api.Job) string { return j.Status.Message },
	}
}

type jobResource = kindResource[*api.Job]

// followRun waits until the run that a change of the job starts has ended.
func followRun(ctx context.Context, r *jobResource, written *api.Job) *failure {
	if !api.StartsRun(written) {
		return nil
	}

	const advice = "To wait longer, increase timeouts. To limit how long later runs may take, set deadline."

	return awaitRun(ctx, r, written, follow.RunOfGeneration(written.Meta.Generation), advice)
}

// awaitRun waits for the selected run, and returns a failure unless it succeeds. advice is what to do if it takes
// too long.
func awaitRun(ctx context.Context, r *jobResource, job *api.Job, selected follow.RunSelector, advice string) *failure {
	// Blocked resources give up when the apply makes no progress. The run counts as progress, so they keep waiting.
	defer r.cluster.waiter.BeginWork()()

	run := process[*api.Job]{
		name: "the run",
		progress: func(now *api.Job) string {
			last, _ := selected(now)
			return formatRun(now, last)
		},
		advice: advice + " To end this run: " + api.CancelCommand(job),
	}
	log := r.newProgressLog(ctx, job)

	end := r.newFollower(ctx, job).Run(ctx, job, selected, func(s follow.RunState) { log(formatRun(s.Job, s.Run)) })
	if end.Outcome == follow.Failed {
		return explainRun(end.Job, end.Run, r.readCauses(ctx, end.Job, end.Run.Cause)...)
	}

	return run.explain(r, end.Job, end.Outcome, end.Err)
}

// awaitRunBeforeDeletion lets a run that is underway end. Terraform also deletes a job to rename it, and to replace it
// after its first apply was interrupted. The provider cannot tell these from a destroy.
func awaitRunBeforeDeletion(ctx context.Context, r *jobResource, job *api.Job) error {
	isIdle := func(now *api.Job) bool { return now.Meta.IsDeleting() || api.FindAwaitedRun(now) == nil }
	if isIdle(job) {
		return nil
	}

	advice := "To wait longer, apply again. To end this run: " + api.CancelCommand(job)
	if job.Spec.Schedule != "" && job.Spec.Concurrency == api.ConcurrencyAllow {
		advice = "If its runs always overlap, first apply suspend = true. " + advice
	}

	_, f := awaitEnd(ctx, r, job, process[*api.Job]{
		name:     "the run",
		progress: func(now *api.Job) string { return now.Status.Message },
		advice:   advice,
	}, isIdle)
	if f == nil || f.outcome == follow.Deleted {
		return nil
	}

	return errors.New(f.summary + ". " + f.detail)
}

// formatRun returns the progress of a run in one line. run is nil if it has not started.
func formatRun(job *api.Job, run *api.Run) string {
	if run == nil || !run.Phase.HasEnded() { // the message of the job names what it waits for
		return cmp.Or(job.Status.Message, "the run has not started")
	}

	return fmt.Sprintf("run %s %s: %d of %d pods succeeded, %d failed",
		run.Name, run.Phase, run.Succeeded, run.Completions, run.Failed)
}

// hasNeverSucceeded reports whether the run of a job that runs once has failed or not ended, and none has succeeded.
func hasNeverSucceeded(j *api.Job) bool {
	_, outcome := follow.RunOfGeneration(j.Meta.Generation)(j)
	isUnfinished := outcome == follow.Failed || outcome == follow.Ongoing

	return isUnfinished && api.StartsRun(j) && j.Status.LastSuccess.IsZero()
}

// findRunProblem returns that the last run of a job has failed or not ended, or that its next run would lack a
// config or secret, or nil. For a job that runs once, it is no mere warning: resources that depend on the job must
// wait until a run has succeeded.
func findRunProblem(j *api.Job) *failure {
	run, outcome := follow.RunOfGeneration(j.Meta.Generation)(j)
	job := "Job " + j.Meta.FormatID()

	switch runsOnce := api.StartsRun(j); {
	case runsOnce && outcome == follow.Ongoing:
		return newFailure(outcome, j.Ref(), job+": the run has not ended", "Current state: "+formatRun(j, run)+".")
	case runsOnce && outcome == follow.Failed:
		return explainRun(j, run)
	case runsOnce: // it has no next run to warn about
	// The remaining cases only warn, and are for scheduled and suspended jobs.
	case api.Deref(run).Phase == api.RunFailed:
		f := explainRun(j, run)
		f.outcome = follow.NeedsAttention

		return f
	// The status of an earlier generation may name a config or secret that the job no longer uses.
	case j.Status.Missing != nil && j.Status.ObservedGeneration >= j.Meta.Generation:
		return newMissingContentWarning(job, j.Status.Missing)
	case api.Deref(j.Status.CannotHeal).Reason == api.ReasonPullRefused:
		return newPullRefusedWarning(job, j.Status.CannotHeal)
	case j.Status.CannotHeal != nil:
		return newWarning(job+" cannot start its next run", toSentence(j.Status.CannotHeal.Message))
	}

	return nil
}

// retryRun starts another run of a job whose last run failed.
func retryRun(ctx context.Context, r *jobResource, j *api.Job) (*api.Job, error) {
	if _, outcome := follow.RunOfGeneration(j.Meta.Generation)(j); outcome != follow.Failed {
		return j, nil // it is still in progress, or was restarted in the meantime
	}

	next := *j
	next.Status.Intent = api.NewJobIntent()

	return writeIntent(ctx, r, &next, func(now *api.Job) bool {
		return now.Status.LastIntent == next.Status.Intent.Run
	})
}

// explainRun describes a run that failed, was cancelled or was skipped.
func explainRun(job *api.Job, run *api.Run, explained ...api.Finding) *failure {
	name := "Job " + job.Meta.FormatID() + ": run " + run.Name
	if run.Phase != api.RunFailed {
		return newFailure(follow.Failed, job.Ref(), name+" was "+string(run.Phase), toSentence(run.Message))
	}

	problem := newFailure(follow.Failed, job.Ref(), name+" failed", "").withLogOf(run.Cause)
	if run.Cause != nil {
		problem.detail = strings.Join(explain.FailureLines(run.Cause, job.Ref(), explained...), "\n") + "\n\n"
	}

	problem.detail += fmt.Sprintf("%d of %d pods succeeded, %d failed, in %s.",
		run.Succeeded, run.Completions, run.Failed,
		run.EndedAt.Sub(run.StartedAt).Round(time.Second))

	if job.Spec.Schedule == "" {
		problem.detail += "\nThe next apply runs the job again, unless wait = false. " +
			"To run it now: clusterd job run " + job.Meta.Name + " -n " + job.Meta.Namespace
	}

	return problem
}
