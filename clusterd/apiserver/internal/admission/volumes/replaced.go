package volumes

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

// A volume owns the data that its last restore or refresh has replaced, and has it in status.replaced (decision 136).
// To its node, that data is an orphaned volume: the node trims it, and deletes it once its own status says so.

// isWorking reports whether pods can use the data of a volume.
func isWorking(v *api.Volume) bool {
	return v.Status.Phase == api.VolumeBound && v.Status.Data.HasExisted()
}

// hasSettledData reports whether a volume has data of which no doubt exists, although its node may be away.
func hasSettledData(v *api.Volume) bool {
	return v.Status.Data.HasExisted() && !v.Status.IsHeld() && !volumehold.MayBeStale(v.Status.Hold)
}

// hasOwnData reports whether a refresh takes something from a volume: data that it has had, or the backup of its own
// for which it waits. A copy that still waits for its origin has nothing to lose.
func hasOwnData(v *api.Volume) bool {
	return v.Status.Data.HasExisted() || api.Deref(v.Status.RestoreFrom).BackupOf == v.Meta.Name
}

// checkProtection refuses to give up the data of a protected volume without the consent of a user. from is the backup
// that takes its place, or nil. retires means that retireData would delete the replaced data.
func checkProtection(t *admission.Txn, v *api.Volume, from *api.VolumeFrom, retires bool) error {
	alternative := ""
	if api.Deref(from).BackupOf == v.Meta.Name {
		alternative = "; to restore into a new volume, add --to NAME"
	}

	switch {
	case !api.HasDeletionProtection(v):
	case !v.Meta.IsUnprotected(t.Now):
		return state.Conflict(api.Conflict, v.Ref(), "has its data and is protected: to replace it, first run %s%s",
			formatUnprotect(v), alternative)
	case retires && v.Status.Replaced.ID != "":
		// After an emergency restore, the replaced data has the only copy of the newest writes.
		return state.Conflict(api.Conflict, v.Ref(),
			"still keeps the data that was replaced on %s, and keeps only one such copy. "+
				"To delete that data, first run %s%s",
			admission.FormatTime(v.Status.Replaced.At), api.VolumeCommand("delete-replaced", v), alternative)
	}

	return nil
}

// retireData makes the current data of a volume its replaced data, and deletes the one that it has had before. The
// caller stores the result in the status, and gives the volume other data.
func retireData(t *admission.Txn, v *api.Volume) (api.ReplacedData, error) {
	if err := discardReplaced(t, v); err != nil {
		return api.ReplacedData{}, err
	}

	replaced := api.ReplacedData{
		ID:        api.VolumeDataID(v),
		Node:      v.Status.Node,
		Size:      api.VolumeSize(v),
		UsedBytes: api.VolumeUsedBytes(v),
		At:        t.Now,
		Origin:    api.FindCopyOrigin(v),
	}

	return replaced, listOnNode(t, v, replaced, api.StoredVolume{Replaced: true})
}

// discardReplaced asks the node that has the replaced data of a volume to delete it.
func discardReplaced(t *admission.Txn, v *api.Volume) error {
	return listOnNode(t, v, v.Status.Replaced, api.StoredVolume{Deleting: true})
}

// listOnNode puts data of a volume into the status of its node, with the flags of entry. It does not wait for the node
// to report the data, because the node may be off until the volume and its namespace are gone.
func listOnNode(t *admission.Txn, v *api.Volume, data api.ReplacedData, entry api.StoredVolume) error {
	if data.ID == "" {
		return nil
	}

	old := t.Read(state.Nodes.Key("", data.Node))

	node := state.View[*api.Node](old)
	if node == nil {
		return nil
	}

	entry.ID = data.ID
	entry.Namespace = v.Meta.Namespace
	entry.Name = v.Meta.Name
	entry.Size = data.Size

	isSame := func(stored api.StoredVolume) bool { return stored.ID == data.ID }

	volumes := node.Status.Volumes
	volumes.Orphaned = append(slices.DeleteFunc(slices.Clone(volumes.Orphaned), isSame), entry)

	_, err := putStatusField(t, old, "volumes", volumes)

	return err
}

// findOwnerOfReplaced returns the volume whose replaced data a node reports, or nil. The names in stored are valid or
// empty.
func findOwnerOfReplaced(t *admission.Txn, node string, stored api.StoredVolume) *state.Object {
	o := t.Peek(state.Volumes.Key(stored.Namespace, stored.Name))

	v := state.View[*api.Volume](o)
	if v == nil || !v.Status.Replaced.Is(node, stored.ID) {
		return nil
	}

	return o
}

// DeleteReplaced deletes the replaced data of a volume, which frees its quota.
func DeleteReplaced(t *admission.Txn, old *state.Object) (*state.Object, error) {
	v := state.Clone[*api.Volume](old)

	switch {
	case v.Status.Replaced.ID == "":
		return nil, state.Conflict(api.Conflict, old.Ref(), "has no replaced data")
	case admission.IsProtected(old, t.Now):
		return nil, state.Conflict(api.Conflict, old.Ref(), "is protected: to delete its replaced data, first run %s",
			formatUnprotect(v))
	}

	if err := discardReplaced(t, v); err != nil {
		return nil, err
	}

	return putStatusField(t, old, "replaced", api.ReplacedData{})
}

// releaseVolume deletes what a removed volume still has beside its own data.
func releaseVolume(t *admission.Txn, old *state.Object, typed api.Any) error {
	t.RemoveIfExists(volumeGuard(old.Meta.Namespace, old.Meta.Name))

	return discardReplaced(t, typed.(*api.Volume))
}

// explainCharge lets a refusal of the quota name the replaced data, which the spec of a volume does not show.
func explainCharge(_ *admission.Txn, _ *api.Quota, _ *state.Object, typed api.Any, r *admission.QuotaRequest) {
	if size := typed.(*api.Volume).Status.Replaced.Size; size != "" {
		r.StorageNote = fmt.Sprintf("%s of that for the replaced data that it keeps", size)
	}
}

// chooseReplaced returns the replaced data of a volume if a user who adopts data means that. node and id may be empty.
// If the volume is held, or nodes have other data with its name, the advice to adopt is about other data. The ID is
// required then.
func chooseReplaced(v *api.Volume, nodes []*api.Node, node, id string) (twin volumehold.Twin, isChosen bool) {
	replaced := v.Status.Replaced
	isOnlyChoice := !v.Status.IsHeld() && len(volumehold.FindTwins(v, nodes)) == 0

	if id == "" && isOnlyChoice {
		id = replaced.ID
	}

	twin = volumehold.Twin{Node: replaced.Node, StoredVolume: api.StoredVolume{ID: replaced.ID, Size: replaced.Size}}

	return twin, replaced.Is(cmp.Or(node, replaced.Node), id)
}

func formatUnprotect(v *api.Volume) string {
	return fmt.Sprintf("clusterd unprotect volume/%s -n %s", v.Meta.Name, v.Meta.Namespace)
}
