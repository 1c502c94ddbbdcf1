package restic

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"
)

// ReadBackInterval is how often callers read a repository back. It leaves a day for a late or long run, so that each
// week has one.
const ReadBackInterval = 6 * 24 * time.Hour

// ReadBackRetryDelay follows a failed read-back. Each attempt may download the whole repository.
const ReadBackRetryDelay = 6 * time.Hour

// MaxParts is the largest number of parts into which restic divides a repository.
const MaxParts = 256

// damagedDir is where damaged packs go, beside restic's own directories.
const damagedDir = "damaged"

var (
	// damagedPackPattern matches what restic check prints for a pack with wrong content. Its group is the ID.
	damagedPackPattern = regexp.MustCompile(`(?i)^pack (?:ID does not match, want )?([0-9a-f]{64})(?: contains|, got)`)
	// unreadPattern matches what it prints for a file that it has not got, and that may be intact.
	unreadPattern = regexp.MustCompile(`failed to download|download error|error loading index`)
)

// ReadBack reads all directories of all snapshots, and one part of the data, from 1 to parts. A pack is always in the
// same part. If packs are damaged, it calls onLoss, and takes them out of the repository, so that the next upload with
// ReadsAll stores their data again. The index must be intact, so call it in or after Upload.
func (r *Repository) ReadBack(ctx context.Context, part, parts int, onLoss func(packs int)) error {
	damaged, err := r.findDamagedPacks(ctx, part, parts)
	if errors.Is(err, ErrDamaged) && parts > 1 { // restic does not name the pack of a damaged directory
		damaged, err = r.findDamagedPacks(ctx, 1, 1)
	}

	if !errors.Is(err, errFindings) {
		return err
	}

	if len(damaged) > 0 {
		onLoss(len(damaged))

		if err := r.removePacks(ctx, damaged); err != nil {
			return fmt.Errorf("%w, and was not repaired: move the file %s out of it, or back up to another place (%s)",
				ErrDamaged, packFile(damaged[0]), err.Error())
		}
	}

	// Without a damaged pack, a snapshot lacks data. The store may have lost a file of the index, which this brings
	// back. Otherwise that is left from an earlier repair, and lasts until the snapshot is removed.
	return r.rebuildIndex(ctx)
}

// errFindings is the result of a complete check that has found errors.
var errFindings = errors.New("the repository contains errors")

// findDamagedPacks returns the IDs of the damaged packs in a part, with errFindings.
func (r *Repository) findDamagedPacks(ctx context.Context, part, parts int) (damaged []string, _ error) {
	var hasEnded, hasUnread, hasBadContent bool

	err := r.run(ctx, command{
		args: []string{"check", "--no-lock", "--with-cache", fmt.Sprintf("--read-data-subset=%d/%d", part, parts)},
		onMessage: func(line []byte) {
			switch match := damagedPackPattern.FindSubmatch(line); {
			case unreadPattern.Match(line):
				hasUnread = true
			case match != nil && !slices.Contains(damaged, string(match[1])):
				damaged = append(damaged, string(match[1]))
			case errors.Is(findCause(string(line)), ErrDamaged):
				hasBadContent = true
			case string(line) == "Fatal: repository contains errors":
				hasEnded = true
			}
		},
	})

	isExplained := !hasBadContent || (len(damaged) > 0 && parts == 1)
	if hasEnded && !hasUnread && isExplained {
		return damaged, errFindings
	}

	return nil, err
}

// removePacks takes packs out of the repository. It destroys none of their intact data, which may be all that an
// earlier snapshot needs of them.
func (r *Repository) removePacks(ctx context.Context, ids []string) error {
	// Since 0.17, restic can move the intact data to new packs. It leaves copies in its working directory.
	if r.CacheDir != "" {
		err := r.run(ctx, command{args: append([]string{"repair", "packs"}, ids...), dir: r.CacheDir})
		if err == nil || errors.Is(err, ErrLocked) || errors.Is(err, ErrUnreachable) {
			return err
		}
	}

	for _, id := range ids {
		moveCtx, cancel := context.WithTimeout(ctx, shortTimeout)
		err := r.openFiles().move(moveCtx, packFile(id), damagedDir+"/"+id)

		cancel()

		if err != nil {
			return err
		}
	}

	return nil
}

func packFile(id string) string { return "data/" + id[:2] + "/" + id }
