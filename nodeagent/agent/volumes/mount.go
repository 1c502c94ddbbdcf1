package volumes

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// A node stores data under an ID, which changes when a user gives the volume other data. The label beside the data
// names its volume. It is marked as new until a server knows of the data, and as unconfirmed while newer data may exist
// elsewhere. Only data whose label has neither mark is mounted without an answer from a server.
//
// A volume is held while its pods must wait, because they could get empty or outdated data. Status.Hold records whether
// other data may be the right one. Status.IsHeld reports whether the status gives such a wait as its reason.

// Mount prepares the mounts of a pod. It fails unless each volume has the data that the pod is bound to.
func (r *Reconciler) Mount(ctx context.Context, p *api.Pod) (map[string]string, error) {
	uses := p.Spec.Uses()
	if len(uses) > 0 {
		defer r.wake.Notify() // reports what the attempt has created or found
	}

	for _, use := range uses {
		// A CSI volume has no data on the node's disk.
		if p.Spec.VolumeDrivers[use.Name] != "" {
			continue
		}

		label := volume.Label{Namespace: p.Meta.Namespace, Name: use.Name}
		if err := r.prepareAfterCheck(ctx, p.Spec.VolumeIDs[use.Name], label); err != nil {
			return nil, fmt.Errorf("volume %s: %w", use.Name, err)
		}
	}

	return r.Storage.Mount(ctx, p)
}

var errBackupsUnchecked = errors.New("waits until its node has looked for newer backups in its repository")

// prepareAfterCheck calls prepare, and retries briefly while the node looks for newer backups of the volume. That wait
// is normal, and should not be reported as a failed mount.
func (r *Reconciler) prepareAfterCheck(ctx context.Context, id string, label volume.Label) error {
	const patience, interval = 10 * time.Second, 250 * time.Millisecond

	deadline := time.Now().Add(patience)

	for {
		err := r.prepare(ctx, id, label)
		if !errors.Is(err, errBackupsUnchecked) || time.Now().After(deadline) {
			return err
		}

		if err := wait.Sleep(ctx, interval); err != nil {
			return err
		}
	}
}

// prepare returns nil if a pod may mount the data with an ID. It creates a volume that has never existed.
// confirmed is the label that the data has once a server has confirmed it: the volume's name, without marks.
func (r *Reconciler) prepare(ctx context.Context, id string, confirmed volume.Label) error {
	defer r.locks.Lock(id)()

	// A move may have left a received file here, or a sealed one, which its source has set aside. Settle makes the file
	// usable if the volume belongs to this node.
	if err := r.moves.Settle(ctx, id); err != nil {
		return fmt.Errorf("was moving, and only a server knows which node has it now: %w", err)
	}

	st, err := r.Inspect(id)

	switch {
	case err != nil:
		return err
	case st.IsSealed:
		return errors.New("is moving or has moved to another node: see clusterd get volumes -o wide")
	case st.IsMounted && st.Label.NamesOther(confirmed.Namespace, confirmed.Name):
		return fmt.Errorf("%s belongs to volume %s", st.Path, st.Label)
	case st.IsBroken: // a further pod would keep it mounted, and so from being checked
		return errors.New(st.Damage)
	case st.IsMounted:
		return nil // a restarted agent must not disturb running pods
	}

	v, err := r.lookup(ctx, confirmed.Namespace, confirmed.Name)

	switch {
	case isNotOnNode(err):
		return fmt.Errorf("is not on this node: %w", err)
	case err != nil && st.Exists && st.Label == confirmed:
		return nil // no server answers, but one has confirmed this data before
	case err != nil && st.Label.IsUnconfirmed:
		return fmt.Errorf("its data was not confirmed after a restore, and no server answers: %w", err)
	case err != nil:
		return fmt.Errorf("the node does not have its data, and no server answers: %w", err)
	case v.Meta.IsDeleting():
		return errors.New("is being deleted")
	case api.VolumeDataID(v) != id: // the pod would write to data that a user has replaced, and lose its writes
		return errors.New("got other data after the pod was placed")
	}

	if loss := describeLoss(v, st); loss != "" {
		return fmt.Errorf("is lost, because %s: bring the data back; %sto start with an empty volume, run %s",
			loss, volumehold.SuggestRestore(v), api.VolumeCommand("accept-empty", v))
	}

	// The data may be outdated: after a restore of the cluster another node may have newer data, or the repository may
	// have newer backups.
	isUnchecked := r.checksBackups && volumehold.NeedsBackupCheck(v, v.Status.Backup.Check)
	if volumehold.MayBeStale(v.Status.Hold) || isUnchecked {
		return r.refuseUnconfirmed(v, st)
	}

	// The volume is to get its data from a backup, and must not be used or created empty before that.
	if restore := api.DescribeRestore(v); restore != nil {
		return &api.Error{Reason: restore.Reason, Message: restore.Message} // the pod shows that reason
	}

	if !st.Exists || st.Label.IsNew {
		if err := r.create(ctx, v, st); err != nil {
			return err
		}
	}

	// A server has confirmed the data now, so this clears the marks new and unconfirmed.
	if st.Label != confirmed {
		if err := r.SetLabel(id, confirmed); err != nil {
			return err
		}
	}

	// The pod can run with less space than declared. The status of the volume reports the problem.
	if _, err := r.Resize(ctx, v); err != nil {
		r.log.Warn("volume not resized", "ref", v.Ref(), "error", err)
	}

	return nil
}

// refuseUnconfirmed returns why a pod must wait for newer data. It notes that in the label, so that the pod
// also waits while no server answers.
func (r *Reconciler) refuseUnconfirmed(v *api.Volume, st volume.State) error {
	label := volume.Label{Namespace: v.Meta.Namespace, Name: v.Meta.Name, IsUnconfirmed: true}

	// New data keeps its own mark, which already makes pods wait for a server.
	if st.Exists && !st.Label.IsNew && st.Label != label {
		if err := r.SetLabel(api.VolumeDataID(v), label); err != nil {
			return err
		}
	}

	// The pod waits in any case. If the status already explains why, its message is the most precise.
	if v.Status.IsHeld() {
		return errors.New(v.Status.Message)
	}

	if !volumehold.MayBeStale(v.Status.Hold) {
		return errBackupsUnchecked
	}

	return errors.New("waits until its data is confirmed, because the cluster was restored")
}

// create creates the empty data of a volume, and has a server record that. Only then may a pod write to
// it: otherwise a crash and the loss of the disk would leave no trace of the data.
func (r *Reconciler) create(ctx context.Context, v *api.Volume, st volume.State) error {
	// A held volume may have its data elsewhere, and an empty one must not take its place.
	if v.Status.IsHeld() {
		return errors.New(v.Status.Message)
	}

	id := api.VolumeDataID(v)
	data := api.VolumeData{ID: id, Size: formatSize(st.Size, v.Effective.Size), New: true}

	// Data that no server has accepted may be from a restore, such as a copy that its owner has refused since.
	if st.Exists && !v.Status.Data.HasExisted() {
		if err := r.Remove(ctx, id); err != nil {
			return err
		}

		st.Exists = false
	}

	if !st.Exists { // otherwise an earlier attempt has created it, and only the report is repeated
		label := volume.Label{Namespace: v.Meta.Namespace, Name: v.Meta.Name, IsNew: true}
		if err := r.Create(id, label, v.Effective.Size.Bytes()); err != nil {
			return err
		}

		data.Size = v.Effective.Size
	}

	return r.reportData(ctx, v, data)
}

// describeLoss returns why the node does not have the data that a volume has had, or "".
func describeLoss(v *api.Volume, st volume.State) string {
	label := st.Label
	data := v.Status.Data

	wasUsedHere := label.Name != "" && !label.IsNew // a restored cluster may not know that
	hasExisted := data.HasExisted() || wasUsedHere

	switch {
	case !st.Exists && hasExisted:
		return st.Path + " does not exist"
	case label.NamesOther(v.Meta.Namespace, v.Meta.Name):
		return st.Path + " belongs to volume " + label.String()
	case label.IsNew && data.HasExisted() && !data.New: // the cluster has seen it in use, so the disk was rolled back
		return st.Path + " is from before its first use"
	}

	return ""
}

// lookup asks a server for a volume of this node.
func (r *Reconciler) lookup(ctx context.Context, namespace, name string) (*api.Volume, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	v, err := client.Of(r.client, api.Volumes).Get(ctx, namespace, name)
	if err == nil && v.Status.Node != r.node { // both nodes of a move may read it
		return nil, api.Errorf(api.Denied, "volume %s is on node %s", name, v.Status.Node)
	}

	return v, err
}

// isNotOnNode reports whether an error of lookup is an answer: the volume does not exist, or has another node.
func isNotOnNode(err error) bool { return api.Is(err, api.NotFound) || api.Is(err, api.Denied) }
