//go:build linux

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/backup/sandbox"
)

// restoreCapabilities let restic create files of any owner, mode and type.
var restoreCapabilities = []int{unix.CAP_CHOWN, unix.CAP_FOWNER, unix.CAP_FSETID, unix.CAP_MKNOD, unix.CAP_SETFCAP}

// hasData reports whether the node has, or once had, data of the volume that pods may have used. A restore never
// replaces such data. The label is the metadata beside the data, and its IsNew means that no pod has used the data yet.
func (w *worker) hasData() bool {
	st, err := w.cfg.Store.Inspect(w.id)
	hasEverExisted := st.Exists || st.Label.Name != ""

	// After an error, the restore may begin: Store.CreateFrom itself refuses to replace used data.
	return err == nil && hasEverExisted && !st.Label.IsNew
}

// restore creates the data of a volume from a backup, in three steps (decision 58):
//  1. Store.CreateFrom writes the data and labels it IsNew, so that another attempt may replace it after a crash.
//  2. A server records the data. Only then may pods use it.
//  3. The label is written again without IsNew, which protects the data from further restores.
func (a attempt) restore(ctx context.Context, v *api.Volume) error {
	repo, err := a.openRepository(ctx, taskRestore)
	if err != nil {
		return err
	}
	defer repo.close()

	all, err := repo.Snapshots(ctx)
	if err != nil {
		return repo.explain(err)
	}

	// The repository may also have backups of an earlier volume with the same name, which nobody has shared.
	if owner := v.Meta.Owner; api.IsPendingCopy(v) || (owner != nil && owner.Namespace != v.Meta.Namespace) {
		all = slices.DeleteFunc(all, func(s restic.Snapshot) bool { return volumeOf(s) != repo.volume })
	}

	from := api.FindPendingRestore(v)
	at := from.At

	// "latest" must not silently restore old data if the repository lacks a backup that the status lists. The status
	// lists the volume's own backups, which say nothing about those of its origin.
	snapshot, err := chooseSnapshot(all, at, repo.volume)
	if err == nil && from.BackupOf == v.Meta.Name {
		err = checkNewest(snapshot, at, v.Status.Backup.Kept)
	}

	// CheckID is set if the cluster itself was restored, and its search for newer backups has not passed yet. The
	// newest backups may then belong to a successor of this volume that the cluster does not know.
	if err == nil && v.Status.Hold.CheckID != "" {
		err = checkNotReplaced(snapshot, at, all)
	}

	if err != nil {
		return repo.explain(err)
	}

	a.updateRun(func(run *api.BackupRun) { run.Snapshot = snapshot.ShortID() })
	a.setStep(api.StepRestoring)

	label := volume.Label{Namespace: a.ref.Namespace, Name: a.ref.Name}
	size := v.Effective.Size

	// RestoreFrom means that a user replaces earlier data, which may still take up the space.
	if v.Status.RestoreFrom != nil {
		a.awaitRoom(ctx, size.Bytes())
	}

	err = a.cfg.Store.CreateFrom(a.id, label, size.Bytes(), func(dir string) error {
		return a.download(ctx, repo, snapshot, dir)
	})
	if errors.Is(err, restic.ErrNoSpace) {
		a.updateRun(func(run *api.BackupRun) { run.TooSmall = true })

		// The size of the original may be too small: restic before 0.15 fills the holes of sparse files.
		files, _ := repo.MeasureFiles(ctx, snapshot.ID) // after an error, the advice relies on the other sizes
		original := api.Memory(snapshot.Tag(tagSize)).Bytes()

		return fmt.Errorf("backup %s does not fit into %s: raise size to %s", snapshot.ShortID(), size,
			suggestSize(size.Bytes(), original, files))
	}

	if errors.Is(err, unix.ENOSPC) {
		return fmt.Errorf("%w: free space on node %s", err, a.cfg.Node)
	}

	if err != nil {
		return err
	}

	return a.publish(ctx, v, describeSnapshot(snapshot), repo.name)
}

// publish takes the second and the third step of a restore. origin says for people where the backup was.
func (a attempt) publish(ctx context.Context, v *api.Volume, backup api.BackupInfo, origin string) error {
	data := api.VolumeData{ID: a.id, Size: v.Effective.Size, New: true, Restored: backup, Attempt: getRequest(v)}
	if err := a.reportData(ctx, v, data); err != nil {
		return err
	}

	a.recordEvent(ctx, api.Event{
		Reason:  api.ReasonRestored,
		Message: fmt.Sprintf("restored backup %s of %s from %s", backup.ID, backup.Time.Format(time.RFC3339), origin),
	})

	return a.cfg.Store.SetLabel(a.id, volume.Label{Namespace: a.ref.Namespace, Name: a.ref.Name})
}

// awaitRoom waits a while for space on the disk. The data that a restore replaces is trimmed only after its pods have
// stopped. It returns no error, because the restore itself fails if the space is still missing.
func (a attempt) awaitRoom(ctx context.Context, size int64) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	for {
		free, err := a.cfg.Store.FreeSpace()
		if err != nil || free >= size || wait.Sleep(ctx, time.Second) != nil {
			return
		}
	}
}

// download writes the files of a snapshot into an empty volume.
func (a attempt) download(ctx context.Context, repo *repository, snapshot restic.Snapshot, dir string) error {
	var measuring sync.WaitGroup
	defer measuring.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// restic before 0.16 reports no progress. So Restore gets no callback below, and the used space is measured
	// instead.
	measuring.Go(func() {
		for wait.Sleep(ctx, progressInterval/2) == nil {
			a.setProgress(volume.MeasureUsed(dir), describeSnapshot(snapshot).UsedBytes)
		}
	})

	// The snapshot of an empty volume has only a placeholder, which must not be restored.
	if snapshot.Tag(tagEmpty) == "" {
		defer repo.showFiles(sandbox.Mount{Source: dir, IsWritable: true}, restoreCapabilities)()

		if err := repo.Restore(ctx, snapshot.ID, filesPath, nil); err != nil {
			a.reportDamage(repo, err)
			return repo.explain(err)
		}
	}

	// The tags have the owner and the mode of the volume's root directory.
	var uid, gid, mode uint32

	tags := snapshot.Tag(tagOwner) + " " + snapshot.Tag(tagMode)
	if _, err := fmt.Sscanf(tags, "%d:%d %o", &uid, &gid, &mode); err != nil {
		return nil // another program has made the snapshot
	}

	return errors.Join(os.Chown(dir, int(uid), int(gid)), unix.Chmod(dir, mode&0o7777))
}

// reportData has a server record the new data, after which pods may use it. It waits for a server, because the
// alternative is to restore everything again.
func (a attempt) reportData(ctx context.Context, v *api.Volume, data api.VolumeData) (result error) {
	client.Retry(ctx, func(ctx context.Context) error {
		result = a.putPart(ctx, v, "data", api.VolumeStatus{Data: data})

		// A refusal is final: it ends the retries, and is returned as result.
		if api.Is(result, api.Conflict) {
			return nil
		}

		return result
	}, func(err error, _ bool) { a.log.Debug("restored volume not reported; retrying", "error", err) })

	return cmp.Or(result, ctx.Err())
}
