//go:build linux

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/restic"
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

	isNew, err := repo.Prepare(ctx)
	if err != nil {
		return repo.explain(err)
	}

	if _, st := a.read(); isNew && st.Repository == repo.name {
		a.recordAlarm(ctx, "repository "+repo.name+" did not exist, so this node has none of the earlier backups")
	}

	a.setStep(api.StepCopying)

	shadow, err := a.refreshShadow(ctx, v)
	if err != nil {
		return err
	}

	a.setStep(api.StepUploading)

	info, err := a.upload(ctx, v, repo, shadow.At)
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

// upload saves the files of the shadow, which is as of a time.
func (a attempt) upload(
	ctx context.Context, v *api.Volume, repo *repository, at time.Time,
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

	// restic has whole seconds, and the order of the snapshots must not depend on the clocks of several nodes.
	_, st := a.read()
	info.Time = time.Unix(max(at.Unix(), st.LastGood.Time.Unix()+1), 0).UTC()
	info.UsedBytes = measureUsed(dir)

	dir, tags, err := a.describeFiles(dir)
	if err != nil {
		return info, err
	}

	opts := restic.BackupOptions{
		Dir:  filesPath,
		Host: a.id,
		Time: info.Time,
		Tags: append(tags,
			tagOrigin+"="+cmp.Or(v.Status.Data.Origin, a.id),
			tagSize+"="+string(v.Status.Data.Size),
			fmt.Sprintf("%s=%d", tagUsed, info.UsedBytes),
		),
		OnProgress: func(p restic.Progress) { a.setProgress(p.DoneBytes, p.TotalBytes) },
	}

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

	if _, err := top.Readdirnames(1); !errors.Is(err, io.EOF) {
		return dir, tags, err
	}

	// restic refuses an empty snapshot.
	placeholder := filepath.Join(a.cfg.RunDir, "empty")

	return placeholder, append(tags, tagEmpty+"=true"), os.MkdirAll(filepath.Join(placeholder, ".empty"), 0o700)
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
	err := a.markSuspects(ctx, repo)

	// A restore takes no lock, so the backup of a test could disappear while it is read.
	if latest, _ := a.read(); err == nil && latest != nil && latest.Status.RestoreTest.Running == "" {
		err = repo.Forget(ctx, a.id, toRetention(v.Effective.Backup.Keep))
	}

	all, listErr := repo.Snapshots(ctx)
	if listErr == nil {
		a.update(func(st *api.BackupStatus) { st.Kept = listKept(all, cmp.Or(v.Status.Data.Origin, a.id)) })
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
