package restorecheck

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// cleanUpInterval is how often the deletion of a temporary volume is tried while the pod of its check stops.
const cleanUpInterval = time.Second

type controller struct {
	client *client.Client
	caches *reconcile.Caches
	log    hclog.Logger
}

// NewLoop returns the controller of restore tests. It reconciles volumes, and temporary objects under their name.
func NewLoop(c *client.Client, caches *reconcile.Caches, log hclog.Logger) reconcile.Loop {
	ctrl := &controller{client: c, caches: caches, log: log.Named("restore-test")}

	return reconcile.Loop{
		Name: "restore-test",
		Watch: []reconcile.Source{
			caches.Volumes.Refs(func(v *api.Volume) []api.Ref {
				refs := append(listTemporary(&v.Meta), api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name))
				if running := v.Status.RestoreTest.Running; running != "" {
					refs = append(refs, api.Volumes.Ref(v.Meta.Namespace, running))
				}

				return refs
			}),
			caches.Jobs.Refs(func(j *api.Job) []api.Ref { return listTemporary(&j.Meta) }),
		},
		Reconcile: ctrl.reconcile,
	}
}

func isTemporary(m *api.Meta) bool {
	return m.Owner != nil && m.Owner.Kind == api.Volumes.Name && m.Claim == ""
}

// listTemporary returns what a change of a temporary object affects, and nil for other objects.
func listTemporary(m *api.Meta) []api.Ref {
	if !isTemporary(m) {
		return nil
	}

	return []api.Ref{api.Volumes.Ref(m.Namespace, m.Name), api.Volumes.Ref(m.Namespace, m.Owner.Name)}
}

func (c *controller) reconcile(ctx context.Context, ref api.Ref) (time.Duration, error) {
	if job := c.caches.Jobs.Get(ref.Namespace, ref.Name); job != nil && c.isLeftOver(&job.Meta) {
		return cleanUpInterval, c.remove(ctx, job.Ref(), job.Meta.UID)
	}

	switch v := c.caches.Volumes.Get(ref.Namespace, ref.Name); {
	case v == nil || v.Meta.IsDeleting():
		return 0, nil
	case c.isLeftOver(&v.Meta):
		return cleanUpInterval, c.remove(ctx, v.Ref(), v.Meta.UID)
	default:
		return c.advance(ctx, v)
	}
}

// isLeftOver reports whether an object is of a test that has ended, and has yet to be deleted.
func (c *controller) isLeftOver(m *api.Meta) bool {
	if !isTemporary(m) || m.IsDeleting() {
		return false
	}

	owner := c.caches.Volumes.Get(m.Namespace, m.Owner.Name)

	return owner == nil || owner.Meta.IsDeleting() || owner.Status.RestoreTest.Running != m.Name
}

func (c *controller) remove(ctx context.Context, ref api.Ref, uid string) error {
	err := batch.Apply(ctx, c.client, nil, []batch.Write{batch.Delete(ref, uid)}, nil)
	if batch.IsGone(err) || api.Is(err, api.Conflict) {
		return nil
	}

	return err
}

// advance starts, continues or ends the test of a volume.
func (c *controller) advance(ctx context.Context, v *api.Volume) (time.Duration, error) {
	namespace := v.Meta.Namespace
	previous := v.Status.RestoreTest

	p := computePlan(state{
		Volume:   v,
		Restored: c.caches.Volumes.Get(namespace, previous.Running),
		Job:      c.caches.Jobs.Get(namespace, previous.Running),
		Tolerate: api.Deref(api.Deref(c.caches.Namespaces.Get("", namespace)).Effective.Powers).Tolerate,
	}, api.Now())

	var err error

	switch {
	case p.createVolume != nil:
		_, err = client.Of(c.client, api.Volumes).Put(ctx, p.createVolume)
	case p.createJob != nil:
		_, err = client.Of(c.client, api.Jobs).Put(ctx, p.createJob)
	}

	if batch.IsRefusal(err) {
		p = p.fail(err.Error())
	} else if err != nil {
		return 0, fmt.Errorf("create the objects for the restore test of %s: %w", v.Ref(), err)
	}

	if p.status == previous {
		return p.requeueAfter, nil
	}

	updated := &api.Volume{Meta: v.Meta, Status: api.VolumeStatus{RestoreTest: p.status}}
	if _, err := client.Of(c.client, api.Volumes).PutPart(ctx, updated, "restore_test"); err != nil {
		return 0, fmt.Errorf("write the restore test of %s: %w", v.Ref(), err)
	}

	if !p.status.PassedAt.Equal(previous.PassedAt) {
		batch.RecordEvents(ctx, c.client, c.log, v.Ref(), []api.Event{{
			Reason:  api.ReasonRestoreTestPassed,
			Message: "backup " + p.status.Snapshot + " has passed its restore test",
			By:      "restore-test",
		}})
	}

	return p.requeueAfter, nil
}
