//go:build linux

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/backup/sandbox"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/blockcopy"
)

// restic does not read the volume, but its shadow: a copy of the image file at one point in time (decision 92). Usually
// only the chunks that are marked as written are copied. A scrub compares all of them. If it finds a change without a
// mark, only a user can tell whether the volume or its earlier backups are right: see recordChange.
//
// In the status, the suspect backups are those after ScrubbedAt, up to SuspectUntil. recordLoss sets SuspectUntil.
// After the next successful upload, markSuspects tags these backups in the repository, and resets SuspectUntil to
// zero. Only then may ScrubbedAt advance.

// errNoUpload ends a taskReadBack that has nothing to upload. It is no failure.
var errNoUpload = errors.New("no backup is due")

// backUp reads the repository back if that is due, makes one backup, and prunes the old ones. isRequested says that a
// user has asked for it.
//
// Upload first checks the repository, then calls Stage, and then runs restic. Stage refreshes the shadow, which freezes
// the volume for a moment, so this order keeps a broken repository from causing a freeze.
func (a attempt) backUp(ctx context.Context, v *api.Volume, t task, isRequested bool) (err error) {
	var staged stagedBackup
	var stageErr error

	defer func() {
		if errors.Is(err, restic.ErrUnreachable) && staged.release == nil && stageErr == nil {
			a.updateRun(func(run *api.BackupRun) { run.Unreachable = true })
		}
	}()

	repo, err := a.openRepository(ctx, taskBackup)
	if err != nil {
		return err
	}
	defer repo.close()

	// This runs after the shadow is released, for which a move may wait.
	defer func() { a.unlockAfter(ctx, repo, err) }()

	// uploadCtx ends if the repository is on the node's disk, and is about to fill it.
	uploadCtx, stopWatching := a.cfg.Store.WatchRoom(ctx, repo.dir)

	a.update(func(st *api.BackupStatus) { st.Shared = repo.isShared() })
	_, before := a.read()

	summary, err := repo.Upload(uploadCtx, restic.Source{
		HasUploaded: before.Repository == repo.name,
		OnLoss:      func(packs int) { a.recordLoss(ctx, repo, packs) },
		Stage: func(earlier []restic.Snapshot) (restic.BackupOptions, error) {
			a.readBack(ctx, repo, earlier, isRequested)

			// While the index lists a damaged pack, a further backup would share it again.
			_, st := a.read()
			if isRepaired := !st.SuspectUntil.IsZero() && st.ReadBack.Error == ""; t == taskReadBack && !isRepaired {
				return restic.BackupOptions{}, cmp.Or(ctx.Err(), errNoUpload)
			}

			staged, stageErr = a.stage(ctx, v, repo, earlier)

			return staged.options, stageErr
		},
	})

	roomErr := stopWatching()

	if staged.release != nil { // nil unless Stage has succeeded
		staged.release()
	}

	switch {
	case err == nil:
	case errors.Is(err, errNoUpload) && before.Run.Reason == api.ReasonBackupsNotPruned: // only a backup prunes
		return problem{error: errors.New(before.Run.Message), reason: before.Run.Reason}
	case errors.Is(err, errNoUpload):
		return nil
	case stageErr != nil:
		return stageErr
	case roomErr != nil: // WatchRoom has cancelled restic, whose own error does not say why
		a.freeSpace(ctx, repo)

		return repo.explain(
			fmt.Errorf("the node's disk is full (%w): free space there, or back up to another disk", roomErr))
	case errors.Is(err, restic.ErrEmptied):
		return repo.explain(fmt.Errorf("%w: mount its share on node %s, or bring its files back; "+
			"to go on without those backups, set backup.to to another place", err, a.cfg.Node))
	default:
		return repo.explain(err)
	}

	if staged.isCounted && summary.AddedBlobs > staged.changedBlobs {
		a.recordChange()
	}

	info := api.BackupInfo{ID: summary.ID, Time: staged.options.Time, UsedBytes: staged.usedBytes}

	a.update(func(st *api.BackupStatus) {
		st.Repository = repo.name
		st.LastGood = info
		st.Run.Snapshot = info.ID
		st.Run.AddedBytes = summary.AddedBytes
	})
	a.log.Info("volume backed up", "snapshot", info.ID, "frozen", staged.shadow.Frozen)
	a.setStep(api.StepPruning)

	err = a.prune(ctx, v, repo)

	a.update(func(st *api.BackupStatus) {
		// prune has called markSuspects. If SuspectUntil is still set, that has failed, and its retry needs ScrubbedAt.
		if staged.shadow.IsScrubbed && st.SuspectUntil.IsZero() {
			st.ScrubbedAt = info.Time
		}
	})

	if err != nil {
		a.reportDamage(repo, err)
		return problem{error: repo.explain(err), reason: api.ReasonBackupsNotPruned}
	}

	return nil
}

// freeSpace cleans up after a backup into a repository on the node has filled the node's disk.
func (a attempt) freeSpace(ctx context.Context, repo *repository) {
	err := a.cfg.Store.RemoveShadow(a.id)

	// Nothing is removed from the repository during a restore test, or until a move of the volume is verified.
	if v, _ := a.read(); canPrune(v) {
		err = errors.Join(err, repo.RemoveLeftovers(ctx))
		repo.removePartialPacks()
	}

	if err != nil {
		a.log.Warn("space of a failed backup not freed", "error", err)
	}
}

// recordLoss makes all earlier backups suspect, because any may lack the packs that the store has lost.
func (a attempt) recordLoss(ctx context.Context, repo *repository, packs int) {
	a.update(func(st *api.BackupStatus) {
		st.ScrubbedAt = time.Time{}
		st.SuspectUntil = st.LastGood.Time
	})
	a.recordAlarm(ctx, fmt.Sprintf("repository %s has lost or damaged %d of its files, so the earlier backups are "+
		"suspect. The next backup uploads what is missing. Check the lifecycle rules and the disks of the store",
		repo.name, packs))
}

// recordChange asks a user to choose the data, which has changed without a write. Usually the disk has failed, and the
// earlier backups are the intact ones. But a bad block in the shadow, or a write that the tracker has missed, looks the
// same. So no backup becomes suspect, and all stay.
func (a attempt) recordChange() {
	a.update(func(st *api.BackupStatus) {
		// After a second change, the way back is still the backup before the first.
		if a.volume != nil && !st.HasUnconfirmedChange(a.volume.Status.Intent.Keep) {
			st.ChangedAfter = st.LastGood
		}
	})
}

func (a attempt) recordAlarm(ctx context.Context, message string) {
	a.recordEvent(ctx, api.Event{Warning: true, Reason: api.ReasonBackupAlarm, Message: message})
}

func (a attempt) refreshShadow(ctx context.Context, v *api.Volume) (volume.ShadowResult, error) {
	_, st := a.read()
	limit := v.Effective.Backup.MaxFreeze

	result, err := a.cfg.Store.RefreshShadow(ctx, a.id, volume.ShadowOptions{
		MaxFreeze:    limit.D(),
		Scrub:        clock.Since(st.ScrubbedAt, api.Now()) >= scrubInterval,
		BeforeFreeze: func(ctx context.Context) error { return a.cfg.BeforeCopy(ctx, v) },
		Progress:     a.setProgress,
	})

	a.updateRun(func(run *api.BackupRun) { run.FrozenMillis = result.Frozen.Milliseconds() })

	for _, fault := range result.Faults {
		if fault.IsUnmarked {
			a.recordChange()
		}

		a.recordAlarm(ctx, fault.Error()+"; the whole volume is compared again")
	}

	if errors.Is(err, blockcopy.ErrFreezeLimit) {
		cause := "the volume changes too fast for the node's disk"
		if problem := a.cfg.Store.TrackingProblem(); problem != "" {
			cause = "the node cannot track changes (" + problem + ")"
		}

		err = fmt.Errorf("writes would have to wait for more than %s, because %s: raise backup.max_freeze",
			limit, cause)
	}

	return result, err
}

// stagedBackup is a shadow that restic can read until release is called.
type stagedBackup struct {
	options   restic.BackupOptions
	shadow    volume.ShadowResult
	usedBytes int64
	release   func()

	isCounted    bool // changedBlobs is known
	changedBlobs int  // what the backup adds, unless files have changed without a write
}

// stage refreshes the shadow, and shows its files to restic.
func (a attempt) stage(
	ctx context.Context, v *api.Volume, repo *repository, earlier []restic.Snapshot,
) (stagedBackup, error) {
	a.setStep(api.StepCopying)

	shadow, err := a.refreshShadow(ctx, v)
	if err != nil {
		return stagedBackup{}, err
	}

	a.setStep(api.StepUploading)

	dir, unmount, err := a.cfg.Store.MountShadow(a.id)
	if err != nil {
		return stagedBackup{}, err
	}

	source, tags, err := a.describeFiles(dir)
	if err != nil {
		return stagedBackup{}, errors.Join(err, unmount())
	}

	hide := repo.showFiles(sandbox.Mount{Source: source}, nil) // nil: restic gets no further capabilities
	release := func() {
		hide()

		if err := unmount(); err != nil {
			a.log.Warn("shadow of a volume not unmounted", "error", err)
		}
	}

	_, st := a.read()
	used := volume.MeasureUsed(dir)
	options := restic.BackupOptions{
		Dir:  filesPath,
		Host: a.id,
		Time: chooseTime(earlier, v.Meta.UID, shadow.At),
		Tags: slices.Concat(tags, []string{
			tagVolume + "=" + v.Meta.UID,
			tagSize + "=" + string(v.Status.Data.Size),
			fmt.Sprintf("%s=%d", tagUsed, used),
		}),
		// restic takes the content of unchanged files from the previous backup, and would inherit its faults. A full
		// comparison may have repaired some without notice, so restic then reads everything, too.
		ReadsAll:   shadow.IsScrubbed || !st.SuspectUntil.IsZero(),
		OnProgress: func(p restic.Progress) { a.setProgress(p.DoneBytes, p.TotalBytes) },
	}

	staged := stagedBackup{
		options:   options,
		shadow:    shadow,
		usedBytes: used,
		release:   release,
	}

	// After a reboot or a move, and on a node without a tracker, no mark tells a write from damage. The times of the
	// files still do, for those that no pod has written since the previous backup.
	if options.ReadsAll && st.Repository == repo.name {
		staged.changedBlobs, err = repo.CountChangedBlobs(ctx, options)
		staged.isCounted = err == nil // it fails if the previous backup lacks data, which this one must repair
	}

	return staged, nil
}

// describeFiles returns the directory that restic saves for dir, and the tags for what restic does not save.
func (a attempt) describeFiles(dir string) (source string, tags []string, err error) {
	top, err := os.Open(dir)
	if err != nil {
		return "", nil, err
	}
	defer top.Close()

	var st unix.Stat_t
	if err := unix.Fstat(int(top.Fd()), &st); err != nil {
		return "", nil, err
	}

	tags = []string{fmt.Sprintf("%s=%d:%d", tagOwner, st.Uid, st.Gid), fmt.Sprintf("%s=%04o", tagMode, st.Mode&0o7777)}

	if isEmpty, err := hasOnlySockets(top); err != nil || !isEmpty {
		return dir, tags, err
	}

	// restic refuses an empty snapshot.
	placeholder := filepath.Join(a.cfg.RunDir, "empty")

	return placeholder, append(tags, tagEmpty+"=true"), os.MkdirAll(filepath.Join(placeholder, ".empty"), 0o700)
}

// hasOnlySockets reports whether a directory is empty for restic, which skips sockets.
func hasOnlySockets(dir *os.File) (bool, error) {
	for {
		entries, err := dir.ReadDir(1)
		if errors.Is(err, io.EOF) {
			return true, nil
		}

		if err != nil || entries[0].Type() != fs.ModeSocket {
			return false, err
		}
	}
}

// prune marks suspect backups, removes old ones, and lists the rest.
func (a attempt) prune(ctx context.Context, v *api.Volume, repo *repository) error {
	latest, st := a.read()

	isInDoubt := latest == nil || st.HasUnconfirmedChange(latest.Status.Intent.Keep)
	if !isInDoubt { // an older CLI drops the confirmation with its next request, which must not bring the question back
		a.update(func(st *api.BackupStatus) { st.ChangedAfter = api.BackupInfo{} })
	}

	// After either error, the backups are only listed. Retention goes by their times, so with a wrong clock it would
	// remove too many.
	err := cmp.Or(a.markSuspects(ctx, repo), checkClock(st.LastGood.Time, time.Now()))

	// canPrune is false while an old backup may be needed: during a restore test, and until a move is verified. After
	// a failed read-back, an old backup may be the only one that restores.
	if err == nil && canPrune(latest) && !isInDoubt && st.ReadBack.Error == "" {
		err = a.applyRetention(ctx, v, repo)
	}

	all, listErr := repo.Snapshots(ctx)
	if listErr != nil {
		return cmp.Or(err, listErr)
	}

	a.update(func(st *api.BackupStatus) {
		st.Kept = listKept(all, v.Meta.UID)

		// The tag of a suspect backup changes its ID, which a user needs for the way back.
		for _, s := range all {
			if s.Host == a.id && s.Time.Equal(st.ChangedAfter.Time) {
				st.ChangedAfter = describeSnapshot(s)
			}
		}
	})

	return err
}

// applyRetention removes the backups that keep does not cover, and from time to time frees their space.
func (a attempt) applyRetention(ctx context.Context, v *api.Volume, repo *repository) error {
	hasRemoved, err := repo.Forget(ctx, a.id, toRetention(v.Effective.Backup.Keep))

	// The same credentials have just written a backup, so the store is append-only on purpose.
	if errors.Is(err, restic.ErrAppendOnly) {
		a.update(func(st *api.BackupStatus) { st.AppendOnly = true })
		return nil
	}

	if !hasRemoved {
		return err
	}

	a.update(func(st *api.BackupStatus) { st.AppendOnly = false })

	// Freeing the data of removed backups reads all directories, so it happens only once per pruneInterval.
	if _, st := a.read(); clock.Since(st.PrunedAt, api.Now()) < pruneInterval {
		return nil
	}

	if err := repo.Prune(ctx); err != nil {
		return err
	}

	a.update(func(st *api.BackupStatus) { st.PrunedAt = api.Now() })

	return nil
}

// markSuspects tags the suspect backups in the repository: those after ScrubbedAt, up to SuspectUntil. A zero
// SuspectUntil means that none is left to tag.
func (a attempt) markSuspects(ctx context.Context, repo *repository) error {
	_, st := a.read()
	if st.SuspectUntil.IsZero() {
		return nil
	}

	all, err := repo.Snapshots(ctx)
	if err != nil {
		return err
	}

	if err := repo.AddTag(ctx, tagSuspect+"=true", listUnmarkedSuspects(all, st)); err != nil {
		return fmt.Errorf("mark the suspect backups: %w", err)
	}

	a.update(func(st *api.BackupStatus) { st.SuspectUntil = time.Time{} })

	return nil
}
