//go:build linux

package backup

import (
	"context"
	"errors"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

// checkBackups records in the status whether the repository has newer data than pods would get. The result repeats the
// ID of the check that the server requires, so that no earlier result can pass for it.
func (w *worker) checkBackups(ctx context.Context, v *api.Volume) {
	release, err := w.checkSlots.Acquire(ctx, w.ref.Namespace, nil)
	if err != nil {
		return
	}
	defer release()

	newer, err := w.fetchNewer(ctx, v)
	if ctx.Err() != nil {
		return
	}

	check := api.BackupCheck{
		Request:    v.Status.Hold.CheckID,
		Generation: v.Meta.Generation,
		EndedAt:    api.Now(),
		Newer:      newer,
	}
	if err != nil && !errors.Is(err, restic.ErrNoRepository) { // without a repository, nothing is newer
		check.Error = err.Error()
	}

	w.update(func(st *api.BackupStatus) { st.Check = check })
}

// fetchNewer returns the newest backup if it is newer than the data that pods would get, and otherwise the zero value.
func (w *worker) fetchNewer(ctx context.Context, v *api.Volume) (api.BackupInfo, error) {
	repo, err := w.openRepository(ctx, taskCheck)
	if err != nil {
		return api.BackupInfo{}, err
	}
	defer repo.close()

	all, err := repo.Snapshots(ctx)
	if err != nil {
		return api.BackupInfo{}, repo.explain(err)
	}

	// A pending restore from the volume's own repository may be about to get the newest backup.
	from := api.Deref(api.FindPendingRestore(v))
	restoresOwn := from.BackupOf == v.Meta.Name || strings.TrimSuffix(from.Repository, "/") == repo.name

	return findNewer(all, v, restoresOwn), nil
}
