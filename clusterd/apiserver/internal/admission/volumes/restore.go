package volumes

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

// Restore lets a volume get new data from one of its backups. Data that works becomes its replaced data. The
// quota is not checked for that, because it must not prevent the restore in an emergency. Data that is lost or in doubt
// may be the newest, so it becomes an orphaned volume if it comes back.
func Restore(t *admission.Txn, old *state.Object, request api.RestoreRequest) (*state.Object, error) {
	v := state.Clone[*api.Volume](old)

	from := chooseRestoreSource(v)
	if from == nil {
		return nil, state.Conflict(api.Conflict, old.Ref(), "has no backups: set backup on the volume or its namespace")
	}

	// The newest backup has the change, and the restored volume would no longer report it.
	if backup := v.Status.Backup; request.At == "" && backup.HasUnconfirmedChange(v.Status.Intent.Keep) {
		return nil, state.Conflict(api.Conflict, old.Ref(), "has changed without a write, so the backups after %s "+
			"may have damaged files: choose with %s --at %[1]s, or with --at latest",
			backup.ChangedAfter.ID, api.VolumeCommand("restore", v))
	}

	from.At = cmp.Or(request.At, from.At)
	if err := from.Validate(); err != nil {
		return nil, state.Conflict(api.BadRequest, old.Ref(), "%v", err)
	}

	if err := checkCopy(t, v, from); err != nil {
		return nil, err
	}

	status, err := stageRestore(t, v, from, request.Node, isWorking(v))
	if err != nil {
		return nil, err
	}

	return replaceVolumeData(t, old, v, status)
}

// stageRestore returns the status with which a volume waits for a backup. requestedNode may be "". givesUp means that
// the user gives up data, and does not just repair a loss. If no doubt exists about that data, it becomes the replaced
// data. Otherwise the replaced data stays, so that a series of failed restores does not lose the last good data.
func stageRestore(
	t *admission.Txn, v *api.Volume, from *api.VolumeFrom, requestedNode string, givesUp bool,
) (status api.VolumeStatus, err error) {
	retires := givesUp && hasSettledData(v)

	if givesUp {
		if err := checkOtherMembers(t, v, from); err != nil {
			return status, err
		}

		if err := cmp.Or(checkProtection(t, v, from, retires), checkBackupExists(t, v, from)); err != nil {
			return status, err
		}
	}

	node, err := chooseRestoreNode(t, v, requestedNode)
	if err != nil {
		return status, err
	}

	if err := checkRoomForRestore(t, v, node); err != nil {
		return status, err
	}

	if node != v.Status.Node {
		if err := authorizeRestoreNode(t, v, from, node); err != nil {
			return status, err
		}
	}

	// The user has chosen the data, which ends any hold. But the newest backups under this name may be those of another
	// volume: if this one never had data, or if the cluster was restored and has not checked the repository since.
	// BackupChosenInDoubt makes the node refuse "latest" if it finds such backups.
	event := volumehold.DataChosen
	if !v.Status.Data.HasExisted() || volumehold.NeedsBackupCheck(v, v.Status.Backup.Check) {
		event = volumehold.BackupChosenInDoubt
	}

	id := api.NewUID()
	status = api.VolumeStatus{
		Phase:       api.VolumePending,
		Node:        node,
		DataID:      id,
		Hold:        volumehold.Next(v.Status.Hold, event, ""),
		Replaced:    v.Status.Replaced,
		RestoreFrom: from,
		Backup:      api.BackupStatus{ID: id, Kept: v.Status.Backup.Kept},
	}

	if from.BackupOf == v.Meta.Name { // the backup of a copy is a copy, too
		status.Origin = api.FindCopyOrigin(v)
	}

	if retires {
		status.Replaced, err = retireData(t, v)
	}

	return status, err
}

// checkOtherMembers refuses to replace the working data of one ordinal while its app has further pods. If they
// replicate, they would overwrite the new data, or serve another database beside it. Damaged data may be repaired.
func checkOtherMembers(t *admission.Txn, v *api.Volume, from *api.VolumeFrom) error {
	if !isWorking(v) || v.Status.Data.HasProblem() {
		return nil
	}

	for _, app := range listLiveApps(t, v.Meta.Namespace) {
		// An app that is scaled to 0 may have had several members.
		members := app.Effective.ListMemberVolumes(v.Meta.Name, cmp.Or(api.DesiredResumed(app), 2))
		if len(members) < 2 {
			continue
		}

		// Only the first member of postgres-ha starts from a copy, and the others replicate it. Stopping them would
		// not help, because they cannot be refreshed.
		hasNoOrigin := func(name string) bool {
			member := state.View[*api.Volume](t.Peek(state.Volumes.Key(v.Meta.Namespace, name)))
			return name != v.Meta.Name && member.HasData() && member.Spec.From == nil
		}

		switch isRefresh := from.BackupOf != v.Meta.Name; {
		case isRefresh && app.Effective.ChecksPrimary() && slices.ContainsFunc(members, hasNoOrigin):
			return state.Conflict(api.Conflict, v.Ref(),
				"cannot be refreshed, because the other members of app %s would keep their data: "+
					"to get newer data, destroy the app with all its volumes, and apply it again", app.Meta.Name)
		case api.Desired(app) > 0:
			return state.Conflict(api.Conflict, v.Ref(),
				"belongs to one member of app %s, whose other members would keep running on their data, and may "+
					"overwrite the new data: first run clusterd scale %[1]s 0 -n %[2]s, and then replace the "+
					"data of all members that replicate each other", app.Meta.Name, v.Meta.Namespace)
		}
	}

	return nil
}

// chooseRestoreSource returns whose backups a volume gets, or nil. The order of preference is the source of a pending
// restore, the volume's own backups, and the source in its spec.
func chooseRestoreSource(v *api.Volume) *api.VolumeFrom {
	pending := api.FindPendingRestore(v)

	// A cluster that was itself restored from a snapshot may show a finished restore as pending. The volume's
	// own backups are then the newer ones. The sign of that is a hold, which makes pods wait until a user chooses data.
	hasNewerBackup := volumehold.FindBackupHold(v) != nil && v.Status.Backup.Check.Newer.ID != ""
	keepsPending := pending != nil && !hasNewerBackup && v.Status.Hold.State != api.HoldAmbiguous

	// After a failed refresh, a user who asks for a restore must still get the volume's own backups.
	isRefreshing := pending != nil && pending.BackupOf != v.Meta.Name && len(v.Status.Backup.Kept) > 0

	if (!keepsPending || isRefreshing) && v.Effective.Backup.IsEnabled() {
		return &api.VolumeFrom{BackupOf: v.Meta.Name}
	}

	return cmp.Or(pending, v.Effective.From)
}

// authorizeRestoreNode refuses a node that the namespace may not use. A restore has no pod, so the checks of a pod's
// placement do not cover it.
func authorizeRestoreNode(t *admission.Txn, v *api.Volume, from *api.VolumeFrom, node string) error {
	c := admission.NewPolicyCheck(t, v.Meta.Namespace)
	checkRestoreNode(c, t, from, node)

	return c.Err(v.Ref())
}

// checkBackupExists refuses to stop the pods of a volume for a restore that is known to fail.
func checkBackupExists(t *admission.Txn, v *api.Volume, from *api.VolumeFrom) error {
	origin := readOrigin(t, v, from)
	if origin == nil {
		return nil
	}

	at := from.At
	kept := origin.Status.Backup.Kept
	limit, err := time.Parse(time.RFC3339, at)
	isTime := err == nil
	isLatest := at == "" || at == api.AtLatest
	isID := !isLatest && !isTime
	listsAll := len(kept) > 0 && len(kept) < api.MaxListedBackups // a full list may omit older backups

	// The list has short IDs, and the user may give a full one. An unrelated backup is of another volume with this
	// name.
	hasID := slices.ContainsFunc(kept, func(b api.BackupInfo) bool { return strings.HasPrefix(at, b.ID) })
	hasTime := slices.ContainsFunc(kept, func(b api.BackupInfo) bool { return !b.Unrelated && !b.Time.After(limit) })
	hasNone := origin.Effective.Backup.IsEnabled() && len(kept) == 0 && origin.Status.Backup.LastGood.ID == ""
	list := api.VolumeCommand("backups", origin)

	switch {
	case isID && listsAll && !hasID:
		return state.Conflict(api.Conflict, origin.Ref(), "has no backup with the ID %s: %s lists them", at, list)
	case isTime && listsAll && !hasTime:
		return state.Conflict(api.Conflict, origin.Ref(), "has no backup up to %s: %s lists them", at, list)
	case isLatest && hasNone && from.BackupOf == v.Meta.Name:
		return state.Conflict(api.Conflict, v.Ref(),
			"has no good backup yet: to restore an earlier one from its repository, set --at")
	case isLatest && hasNone && isWorking(v): // its pods would stop, and wait for a backup that may never come
		return state.Conflict(api.Conflict, origin.Ref(), "has no good backup yet, so %s keeps its data", v.Ref())
	case origin.Meta.Namespace != v.Meta.Namespace:
		return checkBackupFitsCommand(origin, at, t.Now)
	}

	return nil
}

// checkRoomForRestore refuses to stop the pods of a working volume if a node has no space for its restored data.
func checkRoomForRestore(t *admission.Txn, v *api.Volume, node string) error {
	if !isWorking(v) {
		return nil
	}

	n := state.View[*api.Node](t.Peek(state.Nodes.Key("", node)))

	free := api.Deref(n).Status.Volumes.Free

	needed := v.Effective.Size.Bytes()
	if node == v.Status.Node {
		needed -= estimateReclaimed(v)
	}

	if node == v.Status.Replaced.Node { // the current data takes its place
		needed -= v.Status.Replaced.UsedBytes
	}

	// A node that reports next to no space may have used up part of the disk reserve of its daemons. Reclaimed space
	// would refill that first, so such a node is refused even if nothing more seems to be needed.
	const noSpace = 1 << 20

	// The free space is empty if it is unknown, which is no reason to refuse.
	if free == "" || free.Bytes() >= max(needed, noSpace+1) {
		return nil
	}

	return state.Conflict(api.Conflict, v.Ref(), "needs %s on node %s beside its previous data, and the disk has no "+
		"room for that: free space there, or choose another node with --node", v.Effective.Size, node)
}

// estimateReclaimed returns the bytes that a node gets back when the data of a volume is replaced: the copy that
// backups read, and the free space within the previous data.
func estimateReclaimed(v *api.Volume) (bytes int64) {
	size := api.VolumeSize(v).Bytes()
	used := api.VolumeUsedBytes(v)
	backup := v.Status.Backup

	// A failed backup may have left no copy: the node removes it when the disk is full.
	if v.Effective.Backup.IsEnabled() && backup.Run.Reason != api.ReasonBackupFailed {
		bytes = min(max(0, backup.LastGood.UsedBytes), used)
	}

	// The node does not trim a damaged file system, so data with a problem may free nothing. A tenth of the size is for
	// the journal and the inodes, and for what was written since the report.
	if used > 0 && !v.Status.Data.HasProblem() {
		bytes += max(0, size-used-size/10)
	}

	return bytes
}

// chooseRestoreNode returns the node that gets the restored data, or "" for that of the next pod.
func chooseRestoreNode(t *admission.Txn, v *api.Volume, requested string) (string, error) {
	declared := v.Effective.Node
	absences := []api.Reason{api.ReasonNodeDead, api.ReasonNodeLeft, api.ReasonNodeDeleted}
	isGone := slices.Contains(absences, v.Status.Reason)
	isDeclaredGone := isGone && declared == v.Status.Node
	isOtherRequested := declared != "" && cmp.Or(requested, declared) != declared

	switch {
	case isDeclaredGone || isOtherRequested:
		return "", state.Conflict(api.Conflict, v.Ref(), "is declared on node %s: remove node from the volume first",
			declared)
	case requested != "" && t.Read(state.Nodes.Key("", requested)) == nil:
		return "", t.Missing(api.Nodes.Ref("", requested))
	case isGone:
		return cmp.Or(requested, declared), nil
	}

	return cmp.Or(requested, declared, v.Status.Node), nil
}
