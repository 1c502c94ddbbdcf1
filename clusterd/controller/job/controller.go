// Package job runs jobs: it decides when a run starts, creates its pods, retries failed ones, and
// keeps the history.
//
// Invariants: computePlan is pure. Each tick of a schedule is decided exactly once, whichever server
// leads and however old its caches are, because a plan is applied only to the revision of the job that
// it was computed from. A run ends once, and never starts again. All pods of a run have the same spec
// and the same versions of configs and secrets.
package job

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

type controller struct {
	client *client.Client
	jobs   *client.Kind[*api.Job]
	caches *reconcile.Caches
	now    func() time.Time
	log    hclog.Logger

	wroteJob  reconcile.Written
	wrotePods reconcile.Written
}

// NewLoop returns the job controller. Schedules follow the clock now; nil is the clock of the machine.
func NewLoop(c *client.Client, caches *reconcile.Caches, now func() time.Time, log hclog.Logger) reconcile.Loop {
	if now == nil {
		now = api.Now
	}

	ctrl := &controller{
		client: c,
		jobs:   client.Of(c, api.Jobs),
		caches: caches,
		now:    now,
		log:    log.Named("job"),
	}

	caches.Jobs.AddIndex(workload.ByRefusal, func(j *api.Job) []string {
		return workload.ListRefusal(j.Status.Refused)
	})

	return reconcile.Loop{
		Name:    "job",
		Workers: 2,
		Watch: []reconcile.Source{
			caches.Jobs.Each(),
			caches.Pods.Refs(func(p *api.Pod) []api.Ref {
				if p.Spec.Job == "" {
					return nil
				}

				return []api.Ref{api.Jobs.Ref(p.Meta.Namespace, p.Spec.Job)}
			}),
			caches.Nodes.Refs(func(n *api.Node) (refs []api.Ref) {
				for _, pod := range caches.Pods.By("node", "", n.Meta.Name) {
					if pod.Spec.Job != "" && !pod.Status.Phase.HasEnded() {
						refs = append(refs, api.Jobs.Ref(pod.Meta.Namespace, pod.Spec.Job))
					}
				}

				return refs
			}),
			caches.Configs.Refs(func(c *api.Config) []api.Ref {
				return ctrl.listUsers(c.Meta.Namespace, "config/"+c.Meta.Name)
			}),
			caches.Secrets.Refs(func(s *api.Secret) []api.Ref {
				return ctrl.listUsers(s.Meta.Namespace, "secret/"+s.Meta.Name)
			}),
			caches.Contents.Refs(func(c *api.Content) []api.Ref { return ctrl.listUsers(c.Meta.Namespace, c.Spec.Of) }),
		},
		Reconcile: ctrl.reconcile,
	}
}

// listUsers returns the jobs that use a config or secret, and those that wait for the default pull
// secret of the namespace.
func (c *controller) listUsers(namespace, of string) (refs []api.Ref) {
	for _, job := range c.caches.Jobs.By(workload.ByRefusal, namespace, string(api.MissingSecret)) {
		refs = append(refs, batch.RefOf(api.Jobs, job))
	}

	for _, job := range c.caches.Jobs.By(workload.ByContent, namespace, of) {
		refs = append(refs, batch.RefOf(api.Jobs, job))
	}

	return refs
}

func (c *controller) reconcile(ctx context.Context, ref api.Ref) (requeueAfter time.Duration, err error) {
	if err := c.caches.Jobs.WaitForRevision(ctx, c.wroteJob.Of(ref)); err != nil {
		return 0, err
	}

	if err := c.caches.Pods.WaitForRevision(ctx, c.wrotePods.Of(ref)); err != nil {
		return 0, err
	}

	job := c.caches.Jobs.Get(ref.Namespace, ref.Name)
	pods := c.caches.Pods.By("job", ref.Namespace, ref.Name)
	if job == nil {
		return 0, c.removeOrphans(ctx, ref, pods)
	}

	isChanged := job.Status.ObservedGeneration < job.Meta.Generation
	if !job.Meta.IsDeleting() && (isChanged || isRunRequested(&job.Status)) {
		if err := workload.AwaitContents(ctx, c.caches, ref.Namespace, job.Effective.PodTemplate); err != nil {
			return 0, err
		}
	}

	err = workload.CheckVersionsCached(ctx, c.client, c.caches, ref.Namespace, job.Effective.PodTemplate)
	if err != nil {
		return 0, err
	}

	state := workload.NewState(c.caches, ref.Namespace, pods, c.now())
	for replans := 0; ; replans++ {
		p := computePlan(job, state)
		err := c.apply(ctx, ref, job, p)

		hasNewRefusal := state.Refused.AddFrom(err)
		if !hasNewRefusal || replans == batch.MaxReplans {
			return p.requeueAfter, err
		}
	}
}

// removeOrphans removes the pods of a job that is missing in the cache, if the API does not have it either.
func (c *controller) removeOrphans(ctx context.Context, ref api.Ref, pods []*api.Pod) error {
	if len(pods) == 0 {
		c.wroteJob.Forget(ref)
		c.wrotePods.Forget(ref)

		return nil
	}

	if err := batch.CheckAbsent(ctx, c.jobs, ref.Namespace, ref.Name); err != nil {
		return err
	}

	return c.apply(ctx, ref, nil, computePlan(nil, workload.State{Pods: pods}))
}

// apply writes a plan in one transaction. The transaction fails if the job, including its status, has
// changed since the plan was computed.
func (c *controller) apply(ctx context.Context, ref api.Ref, job *api.Job, p plan) error {
	writes := p.writes(ref, job)
	if len(writes) == 0 {
		return nil
	}

	if c.log.IsDebug() {
		c.log.Debug("plan", "ref", ref, "plan", p.String())
	}

	var preconditions []api.BatchPrecondition
	if job != nil {
		preconditions = []api.BatchPrecondition{{Ref: ref, UID: job.Meta.UID, Revision: job.Meta.Revision}}
	}

	err := batch.Apply(ctx, c.client, preconditions, writes, func(written api.Ref, revision int64) {
		if written.Kind == api.Pods.Name {
			c.wrotePods.Note(ref, revision)
		} else {
			c.wroteJob.Note(ref, revision)
		}
	})
	if err != nil {
		return err
	}

	batch.RecordEvents(ctx, c.client, c.log, ref, p.events)

	return nil
}
