// Package job runs jobs: it decides when a run starts, creates its pods, retries failed ones, and
// keeps the history.
//
// Invariants: computePlan is pure. Each tick of a schedule is decided exactly once, whichever server
// leads and however old its snapshot is, because a plan is applied only to the revision of the job that
// it was computed from. A run ends once, and never starts again. All pods of a run have the same spec
// and the same versions of configs and secrets, unless a held secret is released meanwhile.
package job

import (
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// jobsWithoutPullSecret wait for the default pull secret of their namespace.
var jobsWithoutPullSecret = reconcile.NewSubset(api.Jobs, func(j *api.Job) bool {
	return api.Deref(j.Status.Refused).Reason == api.ReasonMissingSecret
})

// NewLoop returns the job controller.
func NewLoop() reconcile.Loop {
	return reconcile.Loop{
		Name:    "job",
		Workers: 2,
		Watch: append(workload.OnContents(listUsers),
			reconcile.Each(api.Jobs),
			reconcile.OnActivation(api.Jobs),
			reconcile.OnChange(api.Namespaces, selectPause, listJobsOfPaused),
			reconcile.OnChange(api.Volumes, selectRestore, listJobsBesideCopies),
			reconcile.OnChange(api.Apps, selectReadiness, listJobsBesideCopies),
			reconcile.OwnerOf(api.Pods, api.Jobs, func(p *api.Pod) string { return p.Spec.Job }),
			workload.OnNodes(listJobsOfNode),
		),
		Reconcile: reconcileJob,
	}
}

func selectPause(ns *api.Namespace) any { return ns.Status.SkipsSchedules() }

// listJobsOfPaused also gets the previous state of a namespace, which covers the end of a pause.
func listJobsOfPaused(snap *reconcile.Snapshot, ns *api.Namespace) []api.Ref {
	if !ns.Status.SkipsSchedules() {
		return nil
	}

	return reconcile.ListRefs(api.Jobs, reconcile.List(snap, api.Jobs, ns.Meta.Name)...)
}

func listJobsOfNode(snap *reconcile.Snapshot, n *api.Node) (refs []api.Ref) {
	for _, pod := range reconcile.By(snap, api.Pods, "node", "", n.Meta.Name) {
		if pod.Spec.Job != "" && !pod.Status.Phase.HasEnded() {
			refs = append(refs, api.Jobs.Ref(pod.Meta.Namespace, pod.Spec.Job))
		}
	}

	return refs
}

// listUsers returns the jobs that use a config or secret, or may wait for it. The argument of names it, as
// "config/NAME" or "secret/NAME".
func listUsers(snap *reconcile.Snapshot, namespace, of string) []api.Ref {
	users := append(jobsWithoutPullSecret.List(snap, namespace), workload.JobsByContent.List(snap, namespace, of)...)
	return reconcile.ListRefs(api.Jobs, users...)
}

func reconcileJob(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	job := reconcile.Get(r.Snapshot, api.Jobs, r.Ref.Namespace, r.Ref.Name)
	pods := reconcile.By(r.Snapshot, api.Pods, "job", r.Ref.Namespace, r.Ref.Name)

	state := workload.NewState(r, pods, api.Now())
	state.RefreshedCopy = findRefreshedCopy(r.Snapshot, job)

	// One refused pod, such as by a quota, fails the whole transaction. Plan again with that refusal, so that the
	// status reports it and the other writes go through.
	for replans := 0; ; replans++ {
		p := computePlan(job, state)
		workload.AddLog(ctx, r, p.overdue)

		err := apply(ctx, r, job, p)

		hasNewRefusal := state.Refused.AddFrom(err)
		if !hasNewRefusal || replans == batch.MaxReplans {
			return p.requeueAfter, err
		}
	}
}

// apply writes a plan in one transaction. job is nil if it does not exist any more.
func apply(ctx context.Context, r *reconcile.Request, job *api.Job, p plan) error {
	writes := p.writes(r.Ref, job)
	if len(writes) == 0 {
		return nil
	}

	r.LogPlan(p)

	if err := batch.Apply(ctx, r, writes); err != nil {
		return err
	}

	batch.RecordEvents(ctx, r, r.Ref, p.events)

	return nil
}
