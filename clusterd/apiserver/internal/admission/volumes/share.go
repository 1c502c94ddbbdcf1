package volumes

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A copy starts from the backups that a volume of another namespace shares (decision 135). The share is checked three
// times, because its owner can change it at any moment: when the copy is declared, when its node asks for the keys, and
// when that node reports the data. Pods get only data whose report was accepted.

// checkShare refuses a new share that has nothing to give, that would give all data by omission, or whose command the
// namespace does not allow.
func checkShare(c *admission.PolicyCheck, was api.VolumeSpec, v *api.Volume) error {
	share := v.Spec.Share
	if share == nil || reflect.DeepEqual(share, was.Share) {
		return nil
	}

	if !share.IsDecided() {
		return state.InvalidField(v.Ref(), "spec.share",
			"would give the other namespaces all data. Set anonymize, or to accept that, add:\n\n  all_data = true")
	}

	checkCommand(c, "share.anonymize", share.Anonymize)

	if !v.Effective.Backup.IsEnabled() {
		return state.InvalidField(v.Ref(), "spec.share",
			"needs backups, from which the copies start: set backup on the volume or its namespace",
		).BlockedBy(api.BlockedSetting, api.Namespaces.Ref("", v.Meta.Namespace))
	}

	return nil
}

// checkCopy refuses a from that names a volume of another namespace which is not shared with that of v.
func checkCopy(t *admission.Txn, v *api.Volume, from *api.VolumeFrom) error {
	ref, isShared := from.SharedSource()
	if !isShared {
		return nil
	}

	if ref.Namespace == v.Meta.Namespace {
		return state.InvalidField(v.Ref(), "spec.from.backup_of", "must be %q, without its own namespace", ref.Name)
	}

	source, receiver := readShare(t, ref, v)

	// Only a plan gets here before the namespace exists. It may become a preview, so any entry for its name passes.
	if receiver == nil {
		fits := func(entry string) bool { return api.MatchesNamespace(entry, v.Meta.Namespace) }
		if slices.ContainsFunc(api.Deref(api.Deref(source).Effective.Share).With, fits) {
			return nil
		}

		receiver = &api.Namespace{Meta: api.Meta{Name: v.Meta.Namespace}}
	}

	if err := api.CheckShare(ref, source, receiver); err != nil {
		return state.InvalidField(v.Ref(), "spec.from.backup_of", "%v", err).BlockedBy(api.BlockedNotAllowed, ref)
	}

	return nil
}

// checkBackupFitsCommand refuses a backup that the controller would not anonymize, because it is older than the last
// change of its source. The controller finds that out only after the pods of the copy have stopped.
func checkBackupFitsCommand(source *api.Volume, at string, now time.Time) error {
	if source.Effective.Share.Anonymize == nil {
		return nil
	}

	st := source.Status
	changedAt := source.Meta.WrittenAt
	cannotBackUp := st.Backup.Run.Reason == api.ReasonBackupFailed || st.Phase == api.VolumeLost || st.IsHeld()

	switch taken, isKnown := findBackupTime(st.Backup, at, now); {
	case isKnown && taken.Before(changedAt):
		return state.Conflict(api.Conflict, source.Ref(),
			"was changed on %s, and its command may not anonymize all of an older backup. "+
				"Set at to a later backup, or to latest", admission.FormatTime(changedAt))
	case cannotBackUp && st.Backup.LastGood.Time.Before(changedAt):
		return state.Conflict(api.Conflict, source.Ref(),
			"has changed since its last backup, and cannot make a new one: ask its owner to repair its backups")
	}

	return nil
}

// findBackupTime returns the latest time that the backup for a value of from.at can have. That is unknown for latest,
// and for an ID that the status does not list.
func findBackupTime(st api.BackupStatus, at string, now time.Time) (_ time.Time, isKnown bool) {
	limit, err := time.Parse(time.RFC3339, at)
	isTime := err == nil

	// A backup that has yet to end may also be from before the limit.
	if isTime && (limit.After(now) || (st.Run.IsRunning() && !st.Run.StartedAt.After(limit))) {
		return limit, true
	}

	for _, b := range st.Kept {
		if strings.HasPrefix(at, b.ID) || (isTime && !b.Unrelated && !b.Time.After(limit)) {
			return b.Time, true
		}
	}

	return limit, isTime
}

// readShare returns the volume at ref, and the namespace of its copy v. Each may be nil. The transaction conflicts with
// a concurrent change of the share.
func readShare(t *admission.Txn, ref api.Ref, v *api.Volume) (source *api.Volume, receiver *api.Namespace) {
	source = state.View[*api.Volume](t.Read(state.Volumes.Key(ref.Namespace, ref.Name)))
	receiver = state.View[*api.Namespace](t.Peek(state.Namespaces.Key("", v.Meta.Namespace)))

	return source, receiver
}

// readOrigin returns the volume whose backups v gets with from. It is nil if there is none, or if it is not shared.
func readOrigin(t *admission.Txn, v *api.Volume, from *api.VolumeFrom) *api.Volume {
	ref, isShared := from.SharedSource()
	if !isShared {
		return state.View[*api.Volume](t.Peek(state.Volumes.Key(v.Meta.Namespace, from.BackupOf)))
	}

	source, receiver := readShare(t, ref, v)
	if receiver == nil || api.CheckShare(ref, source, receiver) != nil {
		return nil
	}

	return source
}

// placeCopy gives a new copy the node of its source if the backups are in a directory, which other nodes may not have.
func placeCopy(t *admission.Txn, o *state.Object, v *api.Volume) {
	if _, isShared := v.Spec.From.SharedSource(); !isShared || v.Spec.Node != "" {
		return
	}

	source := readOrigin(t, v, v.Spec.From)
	if source == nil || !api.IsDirectoryRepository(source.Effective.Backup.To) {
		return
	}

	node := state.View[*api.Node](t.Peek(state.Nodes.Key("", source.Status.Node)))
	receiver := state.View[*api.Namespace](t.Peek(state.Namespaces.Key("", v.Meta.Namespace)))

	if node == nil {
		return
	}

	if api.Untolerated(node.Effective.Taints, api.Deref(receiver.Effective.Allow).Tolerate) == "" {
		o.Status = state.Marshal(api.VolumeStatus{Phase: api.VolumePending, Node: node.Meta.Name})
	}
}

// FindReleasedSource returns the source of a pending copy. It fails unless the attempt of the copy is released, under
// the terms that the source has now.
func FindReleasedSource(t *admission.Txn, v *api.Volume) (*api.Volume, error) {
	ref, _ := api.FindPendingRestore(v).SharedSource()

	source, receiver := readShare(t, ref, v)

	if err := api.CheckShare(ref, source, cmp.Or(receiver, &api.Namespace{})); err != nil {
		return nil, state.Conflict(api.Conflict, v.Ref(), "%v", err)
	}

	attempt := v.Status.Attempt
	if attempt.Step != api.CopyStepReleased || attempt.Terms != api.HashCopyTerms(v, source, attempt.BootID) {
		return nil, state.Conflict(api.Conflict, v.Ref(), "waits until its copy of %s is released", ref)
	}

	return source, nil
}

// checkCopiedData refuses the first data of a volume if it should be a copy and is not, or if its attempt is outdated.
// A node may have finished a restore while the owner revoked the share, or added a command that anonymizes it.
func checkCopiedData(t *admission.Txn, v *api.Volume, data api.VolumeData) error {
	expected := ""

	if api.IsPendingCopy(v) {
		if _, err := FindReleasedSource(t, v); err != nil {
			return err
		}

		expected = v.Status.Attempt.Name
	}

	if data.Attempt != expected {
		return state.Conflict(api.Conflict, v.Ref(), "takes no data from an earlier attempt to fill it")
	}

	return nil
}

// readOriginNow returns the origin that a copy of a volume, named as NAMESPACE/NAME, would have now.
func readOriginNow(t *admission.Txn, volume string) api.CopyOrigin {
	namespace, name, _ := strings.Cut(volume, "/")
	source := state.View[*api.Volume](t.Read(state.Volumes.Key(namespace, name)))
	share := state.Marshal(api.Deref(source).Effective.Share)

	return api.CopyOrigin{Volume: volume, Share: fmt.Sprintf("%.16x", sha256.Sum256(share))}
}

// isOutdatedCopy reports whether data was copied under another share than its owner has now. It may then have what the
// owner no longer gives out. An unknown share counts as another one.
func isOutdatedCopy(t *admission.Txn, origin api.CopyOrigin) bool {
	return origin.Volume != "" && origin != readOriginNow(t, origin.Volume)
}

// completeCopy records the origin of a copy whose node reports its first data in o, and deletes replaced data that is
// an outdated copy. Until then that data stays, so that the team can go back after a refresh that fails.
func completeCopy(t *admission.Txn, old, o *state.Object) error {
	v := state.View[*api.Volume](old)
	if !api.IsPendingCopy(v) {
		return nil
	}

	next, err := state.Parse[*api.Volume](o)
	if err != nil || next.Status.Data.Size == "" {
		return err
	}

	o.Status, err = admission.SetField(o.Status, readOriginNow(t, api.FindPendingRestore(v).BackupOf), "origin")
	if err != nil || !isOutdatedCopy(t, v.Status.Replaced.Origin) {
		return err
	}

	if o.Status, err = admission.SetField(o.Status, api.ReplacedData{}, "replaced"); err != nil {
		return err
	}

	return discardReplaced(t, v)
}

// admitAttempt replaces the pods that wait for a copy whose attempt has failed. The new ones are unschedulable, so an
// apply fails early instead of waiting for its deadline.
func admitAttempt(t *admission.Txn, v *api.Volume, status *api.VolumeStatus) error {
	if status.Attempt.Step == api.CopyStepFailed && api.IsPendingCopy(v) {
		return replaceVolumeUsers(t, v)
	}

	return nil
}
