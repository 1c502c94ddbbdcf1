package restic

import (
	"context"
	"errors"
	"fmt"
)

// Source provides the files of an upload. Both functions are required.
type Source struct {
	// HasUploaded says that an earlier upload to this location has succeeded. If it has no snapshot, the upload then
	// fails with ErrEmptied: the directory of a share that is not mounted is empty, and on the machine's own disk.
	HasUploaded bool
	// OnLoss is called if the store has lost or damaged packs, which any earlier snapshot may need.
	OnLoss func(packs int)
	// Stage makes the files ready, once the repository is. earlier has its snapshots, the oldest first. An error ends
	// the upload, which returns it.
	Stage func(earlier []Snapshot) (BackupOptions, error)
}

// Upload adds a snapshot that relies on nothing that the store has lost. It creates a missing repository.
func (r *Repository) Upload(ctx context.Context, source Source) (Summary, error) {
	lost := 0

	earlier, err := r.Snapshots(ctx)
	isMissing := errors.Is(err, ErrNoRepository)
	isEmpty := isMissing || (err == nil && len(earlier) == 0)

	switch {
	case isEmpty && source.HasUploaded:
		err = ErrEmptied
	case isMissing:
		err = r.create(ctx)
	case err == nil:
		r.removeLateKeys(ctx)

		lost, err = r.countLostPacks(ctx)
	}

	// The packs have all that the index says, so this loses nothing.
	if errors.Is(err, errIndexUnreadable) && !errors.Is(err, ErrUnreachable) {
		if err = r.rebuildIndex(ctx); err == nil {
			lost, err = r.countLostPacks(ctx)
		}
	}

	if err != nil {
		return Summary{}, err
	}

	if lost > 0 {
		source.OnLoss(lost)

		if err := r.rebuildIndex(ctx); err != nil {
			return Summary{}, err
		}
	}

	opts, err := source.Stage(earlier)
	if err != nil {
		return Summary{}, err
	}

	// restic skips files that have not changed since the previous snapshot, whose data may be in the lost packs.
	opts.ReadsAll = opts.ReadsAll || lost > 0

	summary, err := r.backUp(ctx, opts)
	if !errors.Is(err, ErrIncomplete) || opts.ReadsAll {
		return summary, err
	}

	// That is also how restic reports that the store has lost the index of the previous snapshot.
	if err := r.rebuildIndex(ctx); err != nil {
		return Summary{}, err
	}

	// And that a directory of that snapshot is damaged, which the new one would share. The smallest part finds that.
	if err := r.ReadBack(ctx, 1, MaxParts, source.OnLoss); err != nil {
		return Summary{}, err
	}

	opts.ReadsAll = true

	return r.backUp(ctx, opts)
}

// rebuildIndex makes the index list exactly the packs that the store has.
func (r *Repository) rebuildIndex(ctx context.Context) error {
	if err := r.run(ctx, command{args: []string{"rebuild-index", "--quiet"}}); err != nil {
		return fmt.Errorf("%w, and its index was not rebuilt: %w", ErrDamaged, err)
	}

	return nil
}
