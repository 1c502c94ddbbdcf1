//go:build linux

package backup

import (
	"context"
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

// readBack reads the repository if that is due, and repairs it. Its failure is a problem of its own, and does not
// prevent a backup, which may be intact.
func (a attempt) readBack(ctx context.Context, repo *repository, earlier []restic.Snapshot, isRequested bool) {
	_, st := a.read()

	now := api.Now()
	isRetry := isRequested && st.ReadBack.Error != ""

	if planReadBack(st.ReadBack, now).After(now) && !isRetry {
		return
	}

	next := api.ReadBack{Part: 1, Parts: 1}

	if len(earlier) > 0 {
		used := describeSnapshot(earlier[len(earlier)-1]).UsedBytes // after a restore, the status has no last backup
		next = chooseReadBack(st.ReadBack, used)

		a.setProgress(0, used/int64(next.Parts))

		err := repo.ReadBack(ctx, next.Part, next.Parts, func(packs int) { a.recordLoss(ctx, repo, packs) })
		if ctx.Err() != nil {
			return
		}

		if err != nil {
			next.Error = repo.explain(err).Error()
		}
	}

	next.At = api.Now()
	a.update(func(st *api.BackupStatus) { st.ReadBack = next })
}

// reportDamage passes on the failure of a restore or a prune that has met damage. The volume of this node that backs up
// to the repository then reads all of it at once, and repairs it.
func (k *Keeper) reportDamage(repo *repository, failure error) {
	if !errors.Is(failure, restic.ErrDamaged) {
		return
	}

	k.mu.Lock()
	defer k.mu.Unlock()

	for _, w := range k.workers {
		// A restore is repeated every few seconds, so it must not restart a repair that has failed.
		if _, st := w.read(); st.Repository == repo.name && st.ReadBack.Error == "" {
			request := api.ReadBack{Part: 1, Parts: 1, Error: repo.explain(failure).Error()}

			w.update(func(st *api.BackupStatus) { st.ReadBack = request })
			w.volumeChanged.Notify()
		}
	}
}
