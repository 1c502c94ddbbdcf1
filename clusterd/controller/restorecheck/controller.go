package restorecheck

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// cleanUpInterval is how often the deletion of a temporary volume is tried while the pod of its check stops.
const cleanUpInterval = time.Second

// NewLoop returns the controller of restore tests and copies. Every request is a reference to a volume, and advances
// its test or its copy. Their temporary volume and job have the same name, and a request with that name deletes both at
// the end.
func NewLoop() reconcile.Loop {
	return reconcile.Loop{
		Name: "restore-test",
		Watch: []reconcile.Source{
			reconcile.On(api.Volumes, func(_ *reconcile.Snapshot, v *api.Volume) []api.Ref {
				refs := append(listTemporary(&v.Meta), api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name))

				// Running names the temporary volume and job, which must be deleted if the tested volume is.
				if running := v.Status.RestoreTest.Running; running != "" {
					refs = append(refs, api.Volumes.Ref(v.Meta.Namespace, running))
				}

				if source, isCopy := api.FindPendingRestore(v).SharedSource(); isCopy && v.Status.Attempt.Name != "" {
					refs = append(refs, api.Volumes.Ref(source.Namespace, v.Status.Attempt.Name))
				}

				return refs
			}),
			reconcile.On(api.Jobs, func(_ *reconcile.Snapshot, j *api.Job) []api.Ref {
				return listTemporary(&j.Meta)
			}),
		},
		Reconcile: reconcileTest,
	}
}

// isTemporary reports whether a test or a copy has created a volume or job. An object with a claim is managed by a
// Terraform resource, and no longer belongs to them.
func isTemporary(m *api.Meta) bool {
	return m.Owner != nil && m.Owner.Kind == api.Volumes.Name && m.Claim == ""
}

// listTemporary returns what a change of a temporary object affects, and nil for other objects.
func listTemporary(m *api.Meta) []api.Ref {
	if !isTemporary(m) {
		return nil
	}

	return []api.Ref{api.Volumes.Ref(m.Namespace, m.Name), api.Volumes.Ref(m.Owner.Namespace, m.Owner.Name)}
}

func reconcileTest(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	job := reconcile.Get(r.Snapshot, api.Jobs, r.Ref.Namespace, r.Ref.Name)
	if job != nil && isLeftOver(r.Snapshot, &job.Meta) {
		return cleanUpInterval, remove(ctx, r, job.Ref(), job.Meta.UID)
	}

	switch v := reconcile.Get(r.Snapshot, api.Volumes, r.Ref.Namespace, r.Ref.Name); {
	case v == nil || v.Meta.IsDeleting():
		return 0, nil
	case isLeftOver(r.Snapshot, &v.Meta):
		return cleanUpInterval, remove(ctx, r, v.Ref(), v.Meta.UID)
	case api.IsPendingCopy(v):
		return advanceCopy(ctx, r, v)
	case v.Status.Attempt != api.CopyAttempt{}:
		return 0, putAttempt(ctx, r, v, api.CopyAttempt{})
	default:
		return advance(ctx, r, v)
	}
}

// isLeftOver reports whether an object is of a test or an attempt that has ended, and has yet to be deleted.
func isLeftOver(snap *reconcile.Snapshot, m *api.Meta) bool {
	if !isTemporary(m) || m.IsDeleting() {
		return false
	}

	owner := reconcile.Get(snap, api.Volumes, m.Owner.Namespace, m.Owner.Name)
	if owner == nil || owner.Meta.IsDeleting() {
		return true
	}

	attempt := api.FindCopyAttempt(owner)
	isOfAttempt := attempt.Name == m.Name && attempt.Step != api.CopyStepFailed

	return !isOfAttempt && owner.Status.RestoreTest.Running != m.Name
}

// remove deletes a temporary object. A conflict is no error: the API refuses to delete the volume while the pod of the
// check uses it, and the caller tries again.
func remove(ctx context.Context, r *reconcile.Request, ref api.Ref, uid string) error {
	err := batch.Apply(ctx, r, []batch.Write{batch.Delete(ref, uid)})
	if batch.IsGone(err) || api.Is(err, api.Conflict) {
		return nil
	}

	return err
}

// advance starts, continues or ends the test of a volume.
func advance(ctx context.Context, r *reconcile.Request, v *api.Volume) (time.Duration, error) {
	snap := r.Snapshot
	namespace := v.Meta.Namespace
	previous := v.Status.RestoreTest

	p := computePlan(state{
		Volume:   v,
		Restored: reconcile.Get(snap, api.Volumes, namespace, previous.Running),
		Job:      reconcile.Get(snap, api.Jobs, namespace, previous.Running),
		Tolerate: listTolerated(snap, namespace),
	}, api.Now())

	// If the API rejects the volume or job itself, the test fails and its status says why. Other errors are retried.
	if err := putTemporary(ctx, r, p.putVolume, p.createJob); batch.IsRefusal(err) {
		p = p.fail(err.Error())
	} else if err != nil {
		return 0, fmt.Errorf("create the objects for the restore test of %s: %w", v.Ref(), err)
	}

	if p.status == previous {
		return p.requeueAfter, nil
	}

	updated := &api.Volume{Meta: v.Meta, Status: api.VolumeStatus{RestoreTest: p.status}}
	if _, err := client.Of(r.Client, api.Volumes).PutPart(ctx, updated, "restore_test"); err != nil {
		return 0, fmt.Errorf("write the restore test of %s: %w", v.Ref(), err)
	}

	if !p.status.PassedAt.Equal(previous.PassedAt) {
		batch.RecordEvents(ctx, r, v.Ref(), []api.Event{{
			Reason:  api.ReasonCompleted,
			Message: "backup " + p.status.Snapshot + " has passed its restore test",
			By:      "restore-test",
		}})
	}

	return p.requeueAfter, nil
}

// listTolerated returns the taints that a job on restored data tolerates: all that its namespace allows.
func listTolerated(snap *reconcile.Snapshot, namespace string) []string {
	return api.Deref(api.Deref(reconcile.Get(snap, api.Namespaces, "", namespace)).Effective.Allow).Tolerate
}

// putTemporary writes the volume or the job. Both may be nil.
func putTemporary(ctx context.Context, r *reconcile.Request, v *api.Volume, job *api.Job) (err error) {
	switch {
	case v != nil:
		_, err = client.Of(r.Client, api.Volumes).Put(ctx, v)
	case job != nil:
		_, err = client.Of(r.Client, api.Jobs).Put(ctx, job)
	}

	return err
}
