package workloads

import (
	"cmp"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// JobRules are the admission rules of jobs. status.revision is the revision of the last run. Replace clears it, so that
// the controller treats a replaced job like a new one.
var JobRules = admission.Rules{
	Admit:   admitJob,
	Replace: func(_ *admission.Txn, o *state.Object) error { return restartWorkload(o, "", "revision") },
	Charge:  chargeJob,
	Observe: observeWorkload,
	Plan:    planWorkload,

	CheckStatus:   checkJobStatus,
	CheckDeletion: checkWorkloadDeletion,
	Workload: &admission.WorkloadRules{
		PodIndex: "job",
		PlanPods: planJobPods,
		GetTemplates: func(o api.Any) (declared, effective api.PodTemplate) {
			job := o.(*api.Job)
			return job.Spec.PodTemplate, job.Effective.PodTemplate
		},
		ApplyDefaults: applyJobDefaults,
	},
}

// applyJobDefaults gives a job the current defaults of cpu and memory only if its revision changes anyway. Otherwise a
// change of retries would run a migration again.
func applyJobDefaults(o api.Any, old *state.Object, in *admission.Write, defaults *api.Defaults) {
	job := o.(*api.Job)
	job.Effective = api.Clone(job.Spec).In(defaults).WithDefaults()

	previous := state.View[*api.Job](old)
	if previous == nil || in.Takeover.IsReplacement() {
		return
	}

	declared, stored := previous.Spec.PodTemplate, previous.Effective.PodTemplate
	previousDefaults, digests := api.DefaultsOf(declared, stored), api.DigestsOf(declared, stored)
	recomputed := api.Clone(previous.Spec).In(&previousDefaults).WithDefaults().Pinned(digests)

	kept := api.Clone(job.Spec).In(&previousDefaults).WithDefaults()
	api.KeepDefaults(&kept, job.Spec, previous.Effective, recomputed)

	if kept.Pinned(digests).Revision() == previous.Effective.Revision() && !job.Spec.NeedsNewDefaults(declared) {
		job.Effective = kept
	} else {
		api.KeepDefaults(&job.Effective, job.Spec, previous.Effective, recomputed)
	}

	// The controller does not keep an earlier default of catch_up, so the effective spec must not show it.
	job.Effective.CatchUp = api.Clone(job.Spec).WithDefaults().CatchUp
}

func admitJob(t *admission.Txn, old, o *state.Object, in *admission.Write) error {
	digests, err := admitPodTemplate(t, old, o, in)
	if err != nil {
		return err
	}

	job := in.Typed.(*api.Job)
	job.Effective = job.Effective.Pinned(digests)

	previous := state.View[*api.Job](old)

	// Any change repeats a run that has not succeeded.
	status := api.Deref(previous).Status
	phase := status.LastRun().Phase
	isDue := status.Revision != job.Effective.Revision() || phase == api.RunFailed || phase == api.RunCancelled

	if api.StartsRun(job) && (isDue || in.Takeover.IsReplacement()) {
		if err := admission.RefuseWhilePaused(t, job.Ref(), "run"); err != nil {
			return err
		}
	}

	err = admission.CheckWorkloadPolicy(t, job.Ref(), job.Effective.PodTemplate, job.Spec.Access)
	if err := t.PostponeBlocked(err); err != nil {
		return err
	}

	// The plan of a replacement must fail for all that the create would fail for.
	if t.Replaced != nil {
		previous = nil
	}

	return checkOtherHostWriters(t, job.Ref(), asHostWriter(previous), asHostWriter(job))
}

// checkJobStatus refuses the request for a run in a paused namespace.
func checkJobStatus(t *admission.Txn, old, o *state.Object, part string) error {
	if part != "intent" {
		return nil
	}

	previous := state.View[*api.Job](old)

	job, err := state.Parse[*api.Job](o)
	if err != nil || job.Status.Intent.Run == "" || job.Status.Intent.Run == previous.Status.Intent.Run {
		return err
	}

	return admission.RefuseWhilePaused(t, job.Ref(), "run")
}

func chargeJob(_ *admission.Txn, _ *api.Quota, _ *state.Object, typed api.Any, r *admission.QuotaRequest) {
	r.PerPod = typed.(*api.Job).Effective.ChargePod()
}

// planJobPods adds the warnings about the pods of a job to p. It returns the field that declares the number of pods,
// or "" if the job does not set it.
func planJobPods(run *admission.DryRun, next api.Any, p *admission.Plan) (countField string) {
	job := next.(*api.Job)

	warnAnyHost(p, run.Base, job.Effective.PodTemplate, 1)
	warnAwaitedRun(p, run, job)

	if job.Spec.Parallelism != nil {
		countField = "spec.parallelism"
	}

	return countField
}

// warnAwaitedRun adds a warning if the apply would wait for a run in progress, because it starts another run or renames
// the job.
func warnAwaitedRun(p *admission.Plan, run *admission.DryRun, next *api.Job) {
	stored := state.View[*api.Job](cmp.Or(run.Replaced, run.Old))
	if stored == nil {
		return
	}

	job := *stored
	if run.Replaced == nil {
		job.Spec = next.Spec
		job.Effective = next.Effective

		if api.DescribeWaitingChange(&job) == "" || job.Spec.Concurrency == api.ConcurrencyAllow {
			return
		}
	}

	if awaited := api.FindAwaitedRun(&job); awaited != nil {
		p.Warn(api.PlanWarning{
			Reason:  api.WarnAwaitsRun,
			Summary: "Run " + awaited.Name + " is still in progress",
			Message: "The apply waits until it has ended. To end it now, run `" + api.CancelCommand(stored) + "`",
		})
	}
}
