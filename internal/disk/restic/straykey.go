package restic

import (
	"context"
	"errors"
	"path"
	"regexp"
	"slices"
)

// The key of an interrupted `restic init` may reach a slow store long after the next init has succeeded. The password
// then opens two keys, but only one of them opens the repository. restic gives up if it tries the other one first.

// strayKeyPattern matches the message of restic about such a key. Its group is the ID of the key.
var strayKeyPattern = regexp.MustCompile(`config or key ([0-9a-f]{64}) is damaged`)

// strayKeyError is the failure of a command whose key has not opened the config.
type strayKeyError struct {
	error
	id string
}

func (e strayKeyError) Unwrap() error { return e.error }

// findStrayKeys returns the IDs of the stray keys, if another key opens the config. All further commands use that key.
// It writes nothing, so it also works for restores, and in an append-only store.
func (r *Repository) findStrayKeys(ctx context.Context) (strays []string) {
	listCtx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()

	names, _ := r.openFiles().list(listCtx, "keys/") // without them, the error of a command stands
	if len(names) < 2 {
		return nil
	}

	working := ""

	for _, name := range names {
		// If the hint is a key with another password, restic goes on with the others, in the order of the store.
		r.keyHint = path.Base(name)

		err := r.runOnce(ctx, command{args: []string{"cat", "config", "--no-lock"}, timeout: shortTimeout})
		if err == nil {
			working = r.keyHint
		}

		if stray, ok := errors.AsType[strayKeyError](err); ok && !slices.Contains(strays, stray.id) {
			strays = append(strays, stray.id)
		}
	}

	r.keyHint = working
	if working == "" {
		return nil
	}

	return strays
}

// removeLateKeys deletes the stray keys, so that plain restic opens the repository, too. It also looks for those that
// restic has not met: in a copy of the repository, the order of the keys may be another.
//
// Call it only after Snapshots has succeeded. That shows that the key in use opens every backup, so that none needs a
// stray key. restic itself refuses to remove the key in use, in case a failed read has made that one look stray.
func (r *Repository) removeLateKeys(ctx context.Context) {
	for _, id := range r.findStrayKeys(ctx) {
		// A store may refuse deletions. The key then stays, and is avoided each time.
		_ = r.run(ctx, command{args: []string{"key", "remove", id}, timeout: shortTimeout})
	}
}
