package admission

import (
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// jobRules are the admission rules of jobs. status.revision is the revision of the last run. replace clears it, so that
// the controller treats a replaced job like a new one.
var jobRules = Rules{
	admit:   admitJob,
	replace: func(_ *Txn, o *state.Object) error { return restartWorkload(o, "", "revision") },
	charge:  chargeJob,
	observe: observeWorkload,
	plan:    planWorkload,
	workload: &workloadRules{
		podIndex: "job",
		planPods: planJobPods,
		getTemplates: func(o api.Any) (declared, effective api.PodTemplate) {
			job := o.(*api.Job)
			return job.Spec.PodTemplate, job.Effective.PodTemplate
		},
		applyDefaults: applyJobDefaults,
	},
}

// applyJobDefaults gives a job the current defaults of its namespace. It keeps its built-in ones, because a job without
// a schedule runs again if they change.
func applyJobDefaults(o api.Any, old *state.Object, in *Write, defaults *api.Defaults) error {
	job := o.(*api.Job)
	job.Effective = api.Clone(job.Spec).In(defaults).WithDefaults()

	previous, err := state.View[*api.Job](old)
	if err != nil || previous == nil || in.Takeover.isReplacement() {
		return err
	}

	declared, stored := previous.Spec.PodTemplate, previous.Effective.PodTemplate
	recomputed := api.Clone(previous.Spec).In(new(api.DefaultsOf(declared, stored))).WithDefaults()
	api.KeepDefaults(&job.Effective, job.Spec, previous.Effective, recomputed.Pinned(api.DigestsOf(declared, stored)))

	return nil
}

func admitJob(t *Txn, old, o *state.Object, in *Write) error {
	digests, err := admitPodTemplate(t, old, o, in)
	if err != nil {
		return err
	}

	job := in.Typed.(*api.Job)
	job.Effective = job.Effective.Pinned(digests)

	return checkWorkloadPolicy(t, job.Ref(), job.Effective.PodTemplate, job.Spec.Access)
}

func chargeJob(_ *Txn, _ *api.Quota, _ *state.Object, typed api.Any, r *quotaRequest) error {
	r.perPod = typed.(*api.Job).Effective.ChargePod()
	return nil
}

// planJobPods adds the warnings about the pods of a job to p. It returns the field that declares the number of pods,
// or "" if the job does not set it.
func planJobPods(run *dryRun, next api.Any, p *Plan) (countField string, err error) {
	job := next.(*api.Job)

	if err := p.warnAnyHost(run.base, job.Effective.PodTemplate, 1); err != nil {
		return "", err
	}

	if job.Spec.Parallelism != nil {
		countField = "spec.parallelism"
	}

	return countField, nil
}
