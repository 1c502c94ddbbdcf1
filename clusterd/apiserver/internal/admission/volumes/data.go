package volumes

import (
	"cmp"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

// The data of a volume has an ID of its own, at first the UID of the volume, which only a user changes (decision 58).
// An empty ID in a report stands for that UID.
//
// Data on a node that belongs to no volume is an orphaned volume. If it has the name of a volume, it is a twin of that
// volume. A volume is held while its pods must wait, because they could get empty or outdated data.
//
// Two things can be restored: the cluster from a snapshot of its store, and a volume from a backup (a pending restore).

// checkVolumeNotHeld refuses a write to the object ref if pods must wait for the data of v.
func checkVolumeNotHeld(t *admission.Txn, ref api.Ref, v *api.Volume) error {
	nodes := state.ViewAll(t.Snapshot(), api.Nodes)

	if hold := volumehold.Find(v, nodes); hold != nil {
		return state.Conflict(api.Conflict, ref, "volume %s is unavailable: %s", v.Meta.Name, hold.Message)
	}

	return nil
}

// AcceptEmpty lets a volume whose pods wait for its data start empty. The data gets a new ID, so the
// previous data is an orphaned volume if it comes back.
func AcceptEmpty(t *admission.Txn, old *state.Object) (*state.Object, error) {
	v := state.Clone[*api.Volume](old)

	isWaiting := v.Status.IsHeld() || v.Status.Reason == api.ReasonRestoreFailed

	awaitsFirstData := isWaiting && !v.Status.Data.HasExisted()
	if v.Status.Phase != api.VolumeLost && !awaitsFirstData {
		return nil, state.Conflict(api.Conflict, old.Ref(),
			"is %s, not lost: to discard its data, delete the volume", cmp.Or(v.Status.Phase, api.VolumePending))
	}

	return replaceVolumeData(t, old, v, api.VolumeStatus{
		Phase:    api.VolumePending,
		DataID:   api.NewUID(),
		Hold:     volumehold.Next(v.Status.Hold, volumehold.DataChosen, ""),
		Replaced: v.Status.Replaced,
	})
}

// KeepData confirms the data that a volume has after a restore of the cluster, or the backup that its spec.from
// names, whatever other data nodes and backups have. It also confirms data that has changed without a write.
func KeepData(t *admission.Txn, old *state.Object) (*state.Object, error) {
	v := state.Clone[*api.Volume](old)

	hasData := v.Status.Data.HasExisted() && v.Status.Data.Reason != api.ReasonDataMissing
	isHeldByBackups := volumehold.FindBackupHold(v) != nil // newer ones exist, or they could not be listed
	hasHeldRestore := api.FindPendingRestore(v) != nil && isHeldByBackups

	if !hasData && !hasHeldRestore {
		return nil, state.Conflict(api.Conflict, old.Ref(),
			"has no data to keep: clusterd get volumes -o wide says what it waits for")
	}

	// One command answers one question. A hold comes first, because it is the one that the volume reports.
	switch intent := v.Status.Intent; {
	case volumehold.MayBeStale(v.Status.Hold) || isHeldByBackups:
		return putHold(t, old, volumehold.Keep(v))
	case v.Status.Backup.HasUnconfirmedChange(intent.Keep):
		intent.Keep = v.Status.Backup.ChangedAfter.ID
		return putStatusField(t, old, "intent", intent)
	}

	return old, nil // the data is not in doubt, so there is nothing to confirm
}

// putHold writes a volume with another hold.
func putHold(t *admission.Txn, old *state.Object, hold api.VolumeHold) (*state.Object, error) {
	return putStatusField(t, old, "hold", hold)
}

// putStatusField writes an object with another value in one field of its status.
func putStatusField(t *admission.Txn, old *state.Object, field string, value any) (o *state.Object, err error) {
	o = old.Copy()
	if o.Status, err = admission.SetField(o.Status, value, field); err != nil {
		return nil, err
	}

	return o, t.Put(o)
}

// AdoptData gives a volume its replaced data back, or the orphaned data that has its name. Parameters node and id
// choose among several, and may be empty. authorize returns an error if the caller may not adopt orphaned data.
//
// Working data changes places with the replaced data. Otherwise the volume's data becomes an orphaned volume.
func AdoptData(t *admission.Txn, old *state.Object, node, id string, authorize func() error) (*state.Object, error) {
	var err error

	v := state.Clone[*api.Volume](old)
	nodes := state.ViewAll(t.Snapshot(), api.Nodes)

	twin, goesBack := chooseReplaced(v, nodes, node, id)
	if !goesBack {
		if err := authorize(); err != nil {
			return nil, err
		}

		if twin, err = chooseTwin(v, nodes, node, id); err != nil {
			return nil, err
		}
	}

	if declared := v.Effective.Node; declared != "" && declared != twin.Node {
		return nil, state.Conflict(api.Conflict, old.Ref(),
			"is declared on node %s, but the data is on node %s: change or remove node of the volume first",
			declared, twin.Node)
	}

	if err := checkProtection(t, v, nil, false); err != nil && isWorking(v) {
		return nil, err
	}

	// Any node can pretend to have data, and would get the pods with their secrets. So the volume must be on that node
	// already or have been there, or the user must have named it.
	if !goesBack && !slices.Contains([]string{node, v.Status.Node, v.Effective.Node}, twin.Node) {
		return nil, state.Conflict(api.Conflict, old.Ref(),
			"would move to node %s, which reports data with its name: if you expect the data there, add --node %s",
			twin.Node, twin.Node)
	}

	// The twin is no longer an orphaned volume. This write conflicts with a concurrent request to delete its data.
	_, err = changeOrphanedVolume(t, twin.Node, twin.ID, func(all []api.StoredVolume, i int) []api.StoredVolume {
		return slices.Delete(all, i, i+1)
	})
	if err != nil {
		return nil, err
	}

	// Data.Size must not be empty: it marks that the data has existed, so that the volume is not created again.
	status := api.VolumeStatus{
		Phase:    api.VolumeBound,
		Node:     twin.Node,
		DataID:   twin.ID,
		Hold:     volumehold.Adopt(v),
		Replaced: v.Status.Replaced,
		Data:     api.VolumeData{ID: twin.ID, Size: cmp.Or(twin.Size, v.Effective.Size)},
	}

	if goesBack {
		status.Origin = v.Status.Replaced.Origin
		status.Replaced = api.ReplacedData{}
		v.Status.Replaced = api.ReplacedData{} // so that retireData does not delete it
	}

	if goesBack && isWorking(v) && hasSettledData(v) {
		if status.Replaced, err = retireData(t, v); err != nil {
			return nil, err
		}
	}

	// Kept lists the backups that the cluster knows. It is carried over, or they would count as newer data.
	if v.Effective.Backup.IsEnabled() {
		status.Backup = api.BackupStatus{ID: twin.ID, Kept: v.Status.Backup.Kept}
	}

	return replaceVolumeData(t, old, v, status)
}

// chooseTwin returns the only orphaned data with the name of a volume that matches node and id.
func chooseTwin(v *api.Volume, nodes []*api.Node, node, id string) (volumehold.Twin, error) {
	twins := slices.DeleteFunc(volumehold.FindTwins(v, nodes), func(twin volumehold.Twin) bool {
		return cmp.Or(node, twin.Node) != twin.Node || cmp.Or(id, twin.ID) != twin.ID
	})

	switch len(twins) {
	case 0:
		return volumehold.Twin{}, state.Conflict(api.Conflict, v.Ref(),
			"no node has such data with its name: clusterd get volumes lists the orphaned volumes")
	case 1:
		return twins[0], nil
	}

	return volumehold.Twin{}, state.Conflict(api.Conflict, v.Ref(),
		"%d orphaned volumes have its name: choose one with --node and --id; clusterd get volumes lists them",
		len(twins))
}

// replaceVolumeData writes a volume with a status that has other data.
func replaceVolumeData(
	t *admission.Txn, old *state.Object, v *api.Volume, status api.VolumeStatus,
) (*state.Object, error) {
	o := old.Copy()
	if err := setVolumeData(t, o, v, status); err != nil {
		return nil, err
	}

	return o, t.Put(o)
}

// setVolumeData gives o, the next version of v, a status with other data. The pods of the volume are stopped, because
// each is bound to the previous data.
func setVolumeData(t *admission.Txn, o *state.Object, v *api.Volume, status api.VolumeStatus) error {
	if v.Meta.IsDeleting() {
		return state.Conflict(api.Conflict, o.Ref(), "is being deleted")
	}

	if d := v.Effective.Driver; d != nil { // the new status would lack its handle, and so lose its data
		return state.Conflict(api.Conflict, o.Ref(), "cannot switch to other data, because it has driver %s", d.Name)
	}

	// The guard conflicts with a concurrent binding, whose pod would get the previous data and not be stopped.
	t.WriteGuard(volumeGuard(v.Meta.Namespace, v.Meta.Name))

	if err := replaceVolumeUsers(t, v); err != nil {
		return err
	}

	o.Status = state.Marshal(status)

	// The user has given up the previous data. Otherwise the next apply could delete or leave the new data, too.
	o.Meta.UnprotectedUntil = time.Time{}

	return nil
}

// replaceVolumeUsers stops the pods that mount a volume, so that their owners create new ones.
func replaceVolumeUsers(t *admission.Txn, v *api.Volume) error {
	for _, pod := range listVolumeUsers(t, v) {
		if current := t.Read(pod.Key); current != nil {
			if _, err := admission.MarkDeleted(t, current); err != nil {
				return err
			}
		}
	}

	return nil
}

// DeleteOrphan asks a node to delete the data of an orphaned volume, and returns the node. It accepts replaced data,
// too, so that an operator can empty a node.
func DeleteOrphan(t *admission.Txn, node, id string) (*state.Object, error) {
	var stored api.StoredVolume

	o, err := changeOrphanedVolume(t, node, id, func(all []api.StoredVolume, i int) []api.StoredVolume {
		all[i].Deleting = true
		all[i].Replaced = false
		stored = all[i]

		return all
	})
	if err != nil {
		return nil, err
	}

	owner := findOwnerOfReplaced(t, node, stored)
	if owner != nil {
		_, err = putStatusField(t, t.Read(owner.Key), "replaced", api.ReplacedData{})
	}

	return o, err
}

// changeOrphanedVolume writes a node with the orphaned volumes that change returns. Its argument i is the
// index of the one with the ID.
func changeOrphanedVolume(
	t *admission.Txn, name, id string, change func(all []api.StoredVolume, i int) []api.StoredVolume,
) (*state.Object, error) {
	old := t.Read(state.Nodes.Key("", name))
	if old == nil {
		return nil, t.Missing(api.Nodes.Ref("", name))
	}

	node := state.View[*api.Node](old)

	volumes := node.Status.Volumes

	i := slices.IndexFunc(volumes.Orphaned, func(stored api.StoredVolume) bool { return stored.ID == id })
	if i < 0 {
		return nil, state.Conflict(api.Conflict, old.Ref(),
			"has no orphaned volume with the ID %q: clusterd describe node %s lists them", id, name)
	}

	// The data of an unreadable volume is listed as orphaned, too, and must not be deleted or given to another volume.
	if err := t.CheckReadableIn(state.Volumes.Prefix("")); err != nil {
		return nil, err
	}

	volumes.Orphaned = change(slices.Clone(volumes.Orphaned), i)

	return putStatusField(t, old, "volumes", volumes)
}
