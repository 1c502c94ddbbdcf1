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

// advanceCopy starts or continues the attempt to fill a pending copy.
func advanceCopy(ctx context.Context, r *reconcile.Request, v *api.Volume) (time.Duration, error) {
	source, _ := api.FindPendingRestore(v).SharedSource()

	s := readCopyState(r.Snapshot, v, source)
	if s.Namespace == nil {
		return 0, nil
	}

	p := planCopy(s, api.Now())

	if err := putTemporary(ctx, r, p.putVolume, p.createJob); batch.IsRefusal(err) {
		p = p.fail(s, "the quota or the rules of namespace "+source.Namespace+" do not allow to anonymize it",
			err.Error())
	} else if err != nil {
		return 0, fmt.Errorf("create the objects that anonymize %s: %w", v.Ref(), err)
	}

	if err := putAttempt(ctx, r, v, p.attempt); err != nil {
		return 0, err
	}

	if p.event != nil {
		p.event.By = "copy"
		batch.RecordEvents(ctx, r, source, []api.Event{*p.event})
	}

	return copyInterval, nil
}

func readCopyState(snap *reconcile.Snapshot, v *api.Volume, source api.Ref) copyState {
	s := copyState{
		Volume:    v,
		Namespace: reconcile.Get(snap, api.Namespaces, "", v.Meta.Namespace),
		Node:      reconcile.Get(snap, api.Nodes, "", v.Status.Node),
		Source:    reconcile.Get(snap, api.Volumes, source.Namespace, source.Name),
		Restored:  reconcile.Get(snap, api.Volumes, source.Namespace, v.Status.Attempt.Name),
		Job:       reconcile.Get(snap, api.Jobs, source.Namespace, v.Status.Attempt.Name),
		Tolerate:  listTolerated(snap, source.Namespace),
	}

	for _, other := range reconcile.List(snap, api.Volumes, source.Namespace) {
		isForCopy := isTemporary(&other.Meta) && other.Meta.Owner.Namespace != source.Namespace

		// One on a dead node stays until that is back, and must not hold up the copies on other nodes.
		if isForCopy && api.Deref(other.Spec.From).BackupOf == source.Name && other.Status.Phase != api.VolumeLost {
			s.Anonymizing++
		}
	}

	return s
}

func putAttempt(ctx context.Context, r *reconcile.Request, v *api.Volume, attempt api.CopyAttempt) error {
	if attempt == v.Status.Attempt {
		return nil
	}

	updated := &api.Volume{Meta: v.Meta, Status: api.VolumeStatus{Attempt: attempt}}
	if _, err := client.Of(r.Client, api.Volumes).PutPart(ctx, updated, "attempt"); err != nil {
		return fmt.Errorf("write the attempt to fill %s: %w", v.Ref(), err)
	}

	return nil
}
