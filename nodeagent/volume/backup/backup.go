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
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/backup/sandbox"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/blockcopy"
)

// backUp makes one backup. The repository comes first, so that its problems never freeze the volume.
func (a attempt) backUp(ctx context.Context, v *api.Volume) error {
	repo, err := a.openRepository(ctx, taskBackup)
	if err != nil {
		return err
	}
	defer repo.close()

	earlier, err := a.prepareRepository(ctx, repo)
	if err != nil {
		return repo.explain(err)
	}

	a.setStep(api.StepCopying)

	shadow, err := a.refreshShadow(ctx, v)
	if err != nil {
		return err
	}

	a.setStep(api.StepUploading)

	// restic takes the content of unchanged files from the previous backup, and would inherit its faults. A full
	// comparison may have repaired some without notice, so restic then reads everything, too.
	_, st := a.read()

	info, err := a.upload(ctx, v, repo, restic.BackupOptions{
		Time:     chooseTime(earlier, a.findOrigin(v), shadow.At),
		ReadsAll: shadow.IsScrubbed || !st.SuspectUntil.IsZero(),
	})
	if err != nil {
		return err
	}

	a.log.Info("volume backed up", "snapshot", info.ID, "frozen", shadow.Frozen)
	a.setStep(api.StepPruning)

	err = a.prune(ctx, v, repo)

	a.update(func(st *api.BackupStatus) {
		if shadow.IsScrubbed && st.SuspectUntil.IsZero() {
			st.ScrubbedAt = info.Time
		}
	})

	if err != nil {
		return problem{error: repo.explain(err), reason: api.ReasonBackupsNotPruned}
	}

	return nil
}

// findOrigin returns the origin of the volume's snapshots.
func (a attempt) findOrigin(v *api.Volume) string { return cmp.Or(v.Status.Data.Origin, a.id) }

// prepareRepository creates or repairs the repository, and returns its snapshots.
func (a attempt) prepareRepository(ctx context.Context, repo *repository) ([]restic.Snapshot, error) {
	isNew, err := repo.Prepare(ctx)
	if err != nil {
		return nil, err
	}

	if isNew {
		if _, st := a.read(); st.Repository == repo.name {
			a.recordAlarm(ctx, "repository "+repo.name+" did not exist, so this node has none of the earlier backups")
		}

		return nil, nil
	}

	if err := a.repairIndex(ctx, repo); err != nil {
		return nil, err
	}

	return repo.Snapshots(ctx)
}

// repairIndex keeps the next backup from relying on data that the store has lost. Any earlier backup may lack that.
func (a attempt) repairIndex(ctx context.Context, repo *repository) error {
	lost, err := repo.CountLostPacks(ctx)
	if err != nil || lost == 0 {
		return err
	}

	a.update(func(st *api.BackupStatus) {
		st.ScrubbedAt = time.Time{}
		st.SuspectUntil = st.LastGood.Time
	})
	a.recordAlarm(ctx, fmt.Sprintf("repository %s has lost %d of its files, so the earlier backups are suspect; "+
		"the next one uploads what is missing: check the lifecycle rules and the disks of the store", repo.name, lost))

	if err := repo.RebuildIndex(ctx); err != nil {
		return fmt.Errorf("%w, and its index was not rebuilt: %w", restic.ErrDamaged, err)
	}

	return nil
}

func (a attempt) recordAlarm(ctx context.Context, message string) {
	a.recordEvent(ctx, api.Event{Warning: true, Reason: api.ReasonBackupAlarm, Message: message})
}

func (a attempt) refreshShadow(ctx context.Context, v *api.Volume) (volume.ShadowResult, error) {
	_, st := a.read()
	limit := v.Effective.Backup.MaxFreeze

	result, err := a.cfg.Store.RefreshShadow(ctx, a.id, volume.ShadowOptions{
		MaxFreeze:    limit.D(),
		Scrub:        time.Since(st.ScrubbedAt) >= scrubInterval,
		BeforeFreeze: func(ctx context.Context) error { return a.cfg.BeforeCopy(ctx, v) },
		Progress:     a.setProgress,
	})

	a.updateRun(func(run *api.BackupRun) { run.FrozenMillis = result.Frozen.Milliseconds() })

	for _, fault := range result.Faults {
		message := fault.Error() + "; the whole volume is compared again"

		if fault.IsUnmarked && st.LastGood.Time.After(st.ScrubbedAt) {
			message += ", and the backups after " + st.ScrubbedAt.Format(time.RFC3339) + " are suspect"

			a.update(func(st *api.BackupStatus) { st.SuspectUntil = st.LastGood.Time })
		}

		a.recordAlarm(ctx, message)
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

// upload saves the files of the shadow. It completes opts, which has Time and ReadsAll.
func (a attempt) upload(
	ctx context.Context, v *api.Volume, repo *repository, opts restic.BackupOptions,
) (info api.BackupInfo, err error) {
	dir, release, err := a.cfg.Store.MountShadow(a.id)
	if err != nil {
		return info, err
	}

	defer func() {
		if err := release(); err != nil {
			a.log.Warn("shadow of a volume not unmounted", "error", err)
		}
	}()

	info.Time = opts.Time
	info.UsedBytes = measureUsed(dir)

	dir, tags, err := a.describeFiles(dir)
	if err != nil {
		return info, err
	}

	opts.Dir = filesPath
	opts.Host = a.id
	opts.OnProgress = func(p restic.Progress) { a.setProgress(p.DoneBytes, p.TotalBytes) }
	opts.Tags = slices.Concat(tags, []string{
		tagOrigin + "=" + a.findOrigin(v),
		tagSize + "=" + string(v.Status.Data.Size),
		fmt.Sprintf("%s=%d", tagUsed, info.UsedBytes),
	})

	var summary restic.Summary

	err = repo.withFiles(sandbox.Mount{Source: dir}, nil, func() (err error) {
		summary, err = repo.Backup(ctx, opts)
		return err
	})
	if err != nil {
		return info, repo.explain(err)
	}

	info.ID = summary.ID

	a.update(func(st *api.BackupStatus) {
		st.Repository = repo.name
		st.LastGood = info
		st.Run.Snapshot = info.ID
		st.Run.AddedBytes = summary.AddedBytes
	})

	return info, nil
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

// measureUsed returns the used bytes of a file system, or 0.
func measureUsed(dir string) int64 {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return 0
	}

	return int64(st.Blocks-st.Bfree) * st.Bsize
}

// prune marks suspect backups, removes old ones, and lists the rest.
func (a attempt) prune(ctx context.Context, v *api.Volume, repo *repository) error {
	latest, st := a.read()
	err := cmp.Or(a.markSuspects(ctx, repo), checkClock(st.LastGood.Time, time.Now()))

	if err == nil && canPrune(latest) {
		err = repo.Forget(ctx, a.id, toRetention(v.Effective.Backup.Keep))
	}

	all, listErr := repo.Snapshots(ctx)
	if listErr == nil {
		a.update(func(st *api.BackupStatus) { st.Kept = listKept(all, a.findOrigin(v)) })
	}

	return cmp.Or(err, listErr)
}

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
