// Package backup backs up the volumes of a node with restic, and restores backups into new volumes.
//
// Terms (decision 92):
//   - The image is the file with a volume's filesystem. Backups read its shadow, a copy as of one point in time.
//   - A snapshot is one backup in a restic repository, and a pack is a file in which restic stores data.
//   - A scrub compares the whole image with the shadow. It finds data that has changed without a write.
//   - A read-back reads the repository, to find damaged packs. The backups from before a repair are suspect.
//   - The check task searches the repository for backups that are newer than the data which pods would get.
//   - A volume is held while its pods must wait, because they could get the wrong data.
//
// Invariants:
//   - A backup is a complete snapshot of a shadow that has passed its checks. It takes nothing from a suspect
//     backup, or from a pack that is known to be lost or damaged, unless the store refuses the repair.
//   - No backup is removed after a failed read-back, or after a change without a write until a user has chosen.
//   - The host name of a snapshot is the ID of the volume's data. Retention removes no snapshot of other data.
//   - A snapshot has the UID of its volume. A restore never guesses between other volumes with the same name.
//   - A volume gets its image only when all files are there.
//   - A volume is neither restored nor backed up while its repository may have newer data than a user has chosen.
//   - One restic at a time runs for a volume, in a sandbox.
package backup

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

// task is what a node does for a volume.
type task string

const (
	taskNone    task = ""
	taskCheck   task = "check"
	taskBackup  task = "backup"
	taskRestore task = "restore"

	// taskReadBack is a run between two scheduled backups. It makes a backup only if it has to repair the repository.
	taskReadBack task = "read-back"
)

// The delay after a failure is retryCost times its duration, within limits. A backup waits longer, because each
// attempt may freeze the volume.
const (
	retryCost       = 10
	minRestoreDelay = 15 * time.Second
	minBackupDelay  = 5 * time.Minute
	maxRetryDelay   = time.Hour

	unreachableDelay = 30 * time.Second
)

// scrubInterval is a bit less than a day, so that each daily backup is a scrub.
const scrubInterval = 23 * time.Hour

// pruneInterval is how often the space of removed backups is freed.
const pruneInterval = 23 * time.Hour

// readBackBytes is how much data of a volume one read-back covers. It delays a backup, and stores charge for it.
const readBackBytes = 32 << 30

// planTask returns the next task for a volume, and when it is due. st is the latest status.
func planTask(v *api.Volume, st api.BackupStatus, bootID string, now time.Time) (_ task, due time.Time) {
	data := v.Status.Data
	copied := api.FindCopyAttempt(v)

	switch {
	case v.Meta.IsDeleting() || volumehold.MayBeStale(v.Status.Hold) || data.Reason == api.ReasonDataMissing:
		// The data is about to be deleted, is missing, or may be outdated after a restore of the cluster.
		return taskNone, now
	case volumehold.NeedsBackupCheck(v, st.Check):
		// This comes before the case of a held volume, because the check can end a hold.
		return taskCheck, planCheck(v, st.Check, now)
	case v.Status.IsHeld():
		return taskNone, now
	case v.Status.Move.HoldsPods(): // a backup would delay the last round of the move, while the pods are down
		return taskNone, now
	case v.Status.Move.IsCommitted() && data.MoveID != v.Status.Move.ID: // the received file is no image yet
		return taskNone, now
	case api.IsPendingCopy(v) && (copied.Step != api.CopyStepReleased || copied.BootID != bootID):
		// A power cut may have undone the anonymization. The controller starts a new attempt for this boot.
		return taskNone, now
	case api.FindPendingRestore(v) != nil:
		return taskRestore, planRestore(v, st.Restore, now)
	case v.Effective.Backup.IsEnabled() && data.Size != "" && !data.New:
		// Without a size, the filesystem does not exist yet. A new one is empty, because no pod has had it.
		backupAt := planBackup(v, st, now)
		readBackAt := planReadBack(st.ReadBack, now)

		// A backup reads back, too. A failed one has its own delay, which a read-back must not cut short.
		isBackupNext := !backupAt.After(now) || !backupAt.After(readBackAt) || st.Run.Reason == api.ReasonBackupFailed
		if isBackupNext {
			return taskBackup, backupAt
		}

		return taskReadBack, readBackAt
	}

	return taskNone, now
}

// planReadBack returns when the read-back after the last one is due.
func planReadBack(last api.ReadBack, now time.Time) time.Time {
	switch {
	case clock.Believe(last.At, now).IsZero():
		return now
	case last.Error != "":
		return last.At.Add(restic.ReadBackRetryDelay)
	}

	return last.At.Add(restic.ReadBackInterval)
}

// chooseReadBack returns the part of the repository to read next. The parts take turns, and a failed one is repeated.
func chooseReadBack(last api.ReadBack, usedBytes int64) api.ReadBack {
	if last.Error != "" {
		return api.ReadBack{Part: last.Part, Parts: last.Parts}
	}

	parts := int(min(1+max(0, usedBytes-1)/readBackBytes, restic.MaxParts))

	return api.ReadBack{Part: last.Part%parts + 1, Parts: parts}
}

// planCheck returns when the next search for newer backups is due. A check has no delays of its own: it uses the short
// one of restores after an error, and otherwise the long one of backups.
func planCheck(v *api.Volume, last api.BackupCheck, now time.Time) time.Time {
	switch {
	case !volumehold.IsCheckCurrent(v, last) || clock.IsFuture(last.EndedAt, now):
		return now
	case last.Error != "":
		return last.EndedAt.Add(minRestoreDelay)
	}

	// The last check has found newer backups. It is repeated, because it passes once a user has removed them.
	return last.EndedAt.Add(minBackupDelay)
}

// findNewer returns the newest snapshot in the repository of a volume, if that may be newer than the data which pods
// would get. It returns the zero value if the snapshot is accounted for:
//   - The volume has had data, and the snapshot is a backup of it, was restored into it, or was already in the
//     repository at the last good backup (Backup.Kept).
//   - The volume has no data yet, and its pending restore reads this repository (restoresOwn) and picks the snapshot.
func findNewer(all []restic.Snapshot, v *api.Volume, restoresOwn bool) api.BackupInfo {
	if len(all) == 0 {
		return api.BackupInfo{}
	}

	newest := all[len(all)-1]
	isKnown := func(b api.BackupInfo) bool { return b.ID == newest.ShortID() }
	isAccountedFor := false

	switch st := v.Status; {
	case st.Data.HasExisted():
		isOwn := newest.Host == api.VolumeDataID(v)
		isAccountedFor = isOwn || isKnown(st.Data.Restored) || slices.ContainsFunc(st.Backup.Kept, isKnown)
	case restoresOwn:
		chosen, err := chooseSnapshot(all, api.FindPendingRestore(v).At, v.Meta.UID)
		isAccountedFor = err != nil || chosen.ID == newest.ID // the restore reports the error
	}

	if isAccountedFor {
		return api.BackupInfo{}
	}

	return describeSnapshot(newest)
}

func planRestore(v *api.Volume, last api.BackupRun, now time.Time) time.Time {
	// A new spec or attempt may have repaired the failure, so it does not wait for the retry delay.
	if isUnfinished(last, now) || last.Generation != v.Meta.Generation || last.Request != getRequest(v) {
		return now
	}

	return computeRetryTime(last, minRestoreDelay)
}

// getRequest returns the ID that the next run for a volume repeats in its status.
func getRequest(v *api.Volume) string {
	if api.FindPendingRestore(v) != nil {
		return api.FindCopyAttempt(v).Name
	}

	return v.Status.Intent.Backup
}

func planBackup(v *api.Volume, st api.BackupStatus, now time.Time) time.Time {
	backup := v.Effective.Backup
	last := st.Run

	hasFailed := last.Reason == api.ReasonBackupFailed
	hasNewTarget := st.Repository != backup.RepositoryOf(v.Meta.Namespace, v.Meta.Name)

	// A new spec may have repaired the failure, or names another repository, so it does not wait for the schedule.
	isCorrected := last.Generation != v.Meta.Generation && (hasFailed || hasNewTarget)

	// A user requests a backup by setting Intent.Backup to a new ID, which the run then repeats in Request.
	if isUnfinished(last, now) || isCorrected || last.Request != v.Status.Intent.Backup {
		return now
	}

	scheduled := api.NextScheduled(backup.Schedule, last.StartedAt)
	if retry := computeRetryTime(last, minBackupDelay); hasFailed && retry.Before(scheduled) {
		return retry
	}

	return scheduled
}

// awaitClock returns when a backup that is due begins, if the clock has run undisturbed for some time. A very late one
// waits a minute for each hour, and at most ten: the clock may have jumped, and a backup from the future would stop
// the retention (see checkClock).
func awaitClock(due, now time.Time, undisturbed time.Duration) time.Time {
	late := now.Sub(due)

	if left := min(late/60, 10*time.Minute) - undisturbed; late > maxClockError && left > 0 {
		return now.Add(left)
	}

	return due
}

// isUnfinished reports whether a run that is not in progress has never begun, was interrupted, or has the time of
// a wrong clock.
func isUnfinished(run api.BackupRun, now time.Time) bool {
	return clock.Believe(run.StartedAt, now).IsZero() || run.IsRunning()
}

func computeRetryTime(run api.BackupRun, minDelay time.Duration) time.Time {
	// Such an attempt has only waited. The failure is a problem until the next one, even if the store is back.
	if run.Unreachable {
		return run.EndedAt.Add(unreachableDelay)
	}

	delay := retryCost * run.EndedAt.Sub(run.StartedAt)

	return run.EndedAt.Add(min(max(delay, minDelay), maxRetryDelay))
}

// The keys of the tags of a snapshot, which are key=value.
const (
	tagVolume  = "volume"  // its UID, which outlasts moves and restores
	tagOwner   = "owner"   // of the top directory, as uid:gid; restic does not store it
	tagMode    = "mode"    // of the top directory, in octal
	tagSize    = "size"    // of the volume
	tagUsed    = "used"    // bytes
	tagEmpty   = "empty"   // the volume had no files, and the snapshot has a placeholder
	tagSuspect = "suspect" // the repository has lost data since
)

// volumeOf returns the UID of a snapshot's volume, or a substitute if another program has made it.
func volumeOf(s restic.Snapshot) string { return cmp.Or(s.Tag(tagVolume), s.Host, s.ShortID()) }

func isSuspect(s restic.Snapshot) bool { return s.Tag(tagSuspect) != "" }

// chooseTime returns the time of a new snapshot whose data is as of at. It is after that of its predecessors, because
// latest and retention must not depend on the clocks of nodes. restic has whole seconds.
func chooseTime(earlier []restic.Snapshot, uid string, at time.Time) time.Time {
	seconds := at.Unix()

	for _, s := range earlier {
		if volumeOf(s) == uid {
			seconds = max(seconds, s.Time.Unix()+1)
		}
	}

	return time.Unix(seconds, 0).UTC()
}

// maxClockError is how far the clock of another node may have been ahead.
const maxClockError = time.Hour

// checkClock returns an error if the newest snapshot is from the future. chooseTime then dates all further snapshots
// one second apart, so hourly or daily retention would keep only one of them.
func checkClock(newest, now time.Time) error {
	if newest.Sub(now) <= maxClockError {
		return nil
	}

	return fmt.Errorf("its newest backups have times up to %s, so a clock is or was wrong. "+
		"Correct the clock. Old backups are removed again from that time on. If that is too late, "+
		"remove the backups with future times, which are the newest, with restic forget, and back up again at once",
		newest.Format(time.RFC3339))
}

// checkNewest returns an error if at is "latest", and the chosen snapshot is older than one that the volume is known to
// have had. kept is the list from the volume's status, newest first.
func checkNewest(chosen restic.Snapshot, at string, kept []api.BackupInfo) error {
	kept = slices.DeleteFunc(slices.Clone(kept), func(b api.BackupInfo) bool { return b.Unrelated })
	if cmp.Or(at, api.AtLatest) != api.AtLatest || len(kept) == 0 || !kept[0].Time.After(chosen.Time) {
		return nil
	}

	return fmt.Errorf("it lacks the newest backup, %s of %s, which may be in a directory of another node or disk. "+
		"Bring that backup back, or set at = %q to restore the backup of %s",
		kept[0].ID, kept[0].Time.Format(time.RFC3339), chosen.ShortID(), chosen.Time.UTC().Format(time.RFC3339))
}

// checkNotReplaced returns an error if at is "latest", and another volume has newer snapshots than the chosen one.
// After a restore of the cluster, that volume may be the successor of this one.
func checkNotReplaced(chosen restic.Snapshot, at string, all []restic.Snapshot) error {
	if cmp.Or(at, api.AtLatest) != api.AtLatest || chosen.ID == all[len(all)-1].ID {
		return nil
	}

	return errors.New("it has newer backups of a volume that the restored cluster does not know: set at to an ID" +
		listChoices(all))
}

// suggestSize returns the size for a restore that has not fit. original is that of the volume that was backed up, and
// files the length of its files. All are in bytes.
func suggestSize(tooSmall, original, files int64) string {
	const journal = 16 << 20

	// The result is only an estimate, with a fifth as a margin beside the journal of the filesystem.
	needed := max(tooSmall, files)
	needed += needed/5 + journal

	return fmt.Sprintf("%dMi", max(needed, original)>>20)
}

// chooseSnapshot returns the snapshot that from.at names for the volume with a UID. all is sorted by time.
func chooseSnapshot(all []restic.Snapshot, at, uid string) (restic.Snapshot, error) {
	limit, err := time.Parse(time.RFC3339, at)
	isTime := err == nil

	if at = cmp.Or(at, api.AtLatest); !isTime && at != api.AtLatest {
		i := slices.IndexFunc(all, func(s restic.Snapshot) bool { return strings.HasPrefix(s.ID, at) })
		if i < 0 {
			return restic.Snapshot{}, fmt.Errorf("it has no backup with the ID %s%s", at, listChoices(all))
		}

		return all[i], nil
	}

	// The repository is named after the volume, so it may also have backups of earlier volumes with that name
	// (decision 92).
	hasOwn := slices.ContainsFunc(all, func(s restic.Snapshot) bool { return volumeOf(s) == uid })
	candidates := slices.DeleteFunc(slices.Clone(all), func(s restic.Snapshot) bool {
		isTooNew := isTime && s.Time.After(limit)
		isForeign := hasOwn && volumeOf(s) != uid

		return isTooNew || isForeign
	})

	if len(candidates) == 0 {
		return restic.Snapshot{}, fmt.Errorf("it has no backup for at = %q%s", at, listChoices(all))
	}

	newest := candidates[len(candidates)-1]
	if slices.ContainsFunc(candidates, func(s restic.Snapshot) bool { return volumeOf(s) != volumeOf(newest) }) {
		return restic.Snapshot{}, errors.New("it has backups of several volumes with this name, " +
			"for example because an empty volume replaced a lost one: set at to an ID" + listChoices(candidates))
	}

	if isSuspect(newest) {
		return restic.Snapshot{}, fmt.Errorf("its backup %s is suspect: set at to that ID, or to another time",
			newest.ShortID())
	}

	return newest, nil
}

// listChoices returns the end of an error message: the newest snapshot of each data ID.
func listChoices(all []restic.Snapshot) string {
	const maxChoices = 5

	var choices, hosts []string

	for _, s := range slices.Backward(all) {
		if len(choices) < maxChoices && !slices.Contains(hosts, s.Host) {
			info := describeSnapshot(s)
			hosts = append(hosts, s.Host)
			choices = append(choices,
				fmt.Sprintf("%s (%s, %s)", info.ID, info.Time.Format(time.RFC3339), human.Size(info.UsedBytes)))
		}
	}

	if len(choices) == 0 {
		return ""
	}

	return "; the newest backup of each volume: " + strings.Join(choices, ", ")
}

func describeSnapshot(s restic.Snapshot) api.BackupInfo {
	used, _ := strconv.ParseInt(s.Tag(tagUsed), 10, 64) // snapshots of other programs have no tags
	return api.BackupInfo{ID: s.ShortID(), Time: s.Time.UTC(), UsedBytes: used, Suspect: isSuspect(s)}
}

// listKept returns the newest snapshots for the status of the volume with a UID.
func listKept(all []restic.Snapshot, uid string) (kept []api.BackupInfo) {
	for _, s := range slices.Backward(all[max(0, len(all)-api.MaxListedBackups):]) {
		info := describeSnapshot(s)
		info.Unrelated = volumeOf(s) != uid
		kept = append(kept, info)
	}

	return kept
}

// listUnmarkedSuspects returns the IDs of the suspect snapshots that still lack tagSuspect. Snapshots are suspect if
// they are of the data with st.ID, and from after the last good scrub up to st.SuspectUntil.
func listUnmarkedSuspects(all []restic.Snapshot, st api.BackupStatus) (ids []string) {
	for _, s := range all {
		if s.Host == st.ID && s.Time.After(st.ScrubbedAt) && !s.Time.After(st.SuspectUntil) && !isSuspect(s) {
			ids = append(ids, s.ID)
		}
	}

	return ids
}

// canPrune reports whether old backups of a volume may be removed now. v may be nil. They must stay in two cases:
//   - A restore test is running. It does not lock the repository, so its backup could disappear while it is read.
//   - The volume has moved to another node, and the copy there is not yet verified or accepted by a user. If that copy
//     is damaged, so are the new backups.
func canPrune(v *api.Volume) bool {
	return v != nil && v.Status.RestoreTest.Running == "" && !v.Status.Move.IsCommitted()
}

func toRetention(keep *api.BackupKeep) restic.Retention {
	return restic.Retention{
		Last:    api.Deref(keep.Last),
		Hourly:  api.Deref(keep.Hourly),
		Daily:   api.Deref(keep.Daily),
		Weekly:  api.Deref(keep.Weekly),
		Monthly: api.Deref(keep.Monthly),
		Yearly:  api.Deref(keep.Yearly),
	}
}
