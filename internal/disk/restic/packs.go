package restic

import (
	"bytes"
	"context"
	"errors"
	"regexp"
)

// restic uploads no data that the index of the repository lists. So once the store has lost a pack, such as to a
// lifecycle rule, all later backups succeed and cannot be restored.

// lostPackPattern matches what restic check prints for a pack that is missing or truncated.
var lostPackPattern = regexp.MustCompile(`^pack [0-9a-f]+: (does not exist|unexpected file size)`)

var (
	errPacksChecked    = errors.New("the packs are checked")
	errIndexUnreadable = errors.New("the index is unreadable")
)

// countLostPacks returns how many packs the index lists that the store does not have in full. It reads no pack. It
// fails with errIndexUnreadable if a file of the index cannot be loaded.
func (r *Repository) countLostPacks(ctx context.Context) (lost int, err error) {
	var indexErr error

	checkCtx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	// The next step of restic would read all directories of all snapshots.
	stopAfterPacks := func(line []byte) {
		if bytes.HasPrefix(line, []byte("check snapshots")) {
			stop(errPacksChecked)
		}
	}

	err = r.run(checkCtx, command{
		args:   []string{"check", "--no-lock", "--with-cache"},
		stdout: &lineWriter{onLine: stopAfterPacks},
		onMessage: func(line []byte) {
			if lostPackPattern.Match(line) {
				lost++
			}

			if bytes.Contains(line, []byte("error loading index")) {
				indexErr = errIndexUnreadable
			}
		},
	})
	// restic fails if packs are lost, and when it is stopped above. Neither is a failure of the count.
	if lost > 0 || errors.Is(context.Cause(checkCtx), errPacksChecked) {
		return lost, nil
	}

	return 0, errors.Join(err, indexErr)
}
