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

// avoidStrayKey reports whether another key than the stray one opens the config. All further commands use that key.
// It writes nothing, so it also works for restores, and in an append-only store.
func (r *Repository) avoidStrayKey(ctx context.Context, stray string) bool {
	listCtx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()

	names, _ := r.openFiles().list(listCtx, "keys/") // without them, the command's own error stands
	strays := []string{stray}

	for _, name := range names {
		id := path.Base(name)
		if !isID(id) || slices.Contains(strays, id) {
			continue
		}

		r.keyHint = id

		err := r.runOnce(ctx, command{args: []string{"cat", "config", "--no-lock"}, timeout: shortTimeout})
		if err == nil {
			r.strayKeys = strays
			return true
		}

		next, isStray := errors.AsType[strayKeyError](err)
		if !isStray {
			break
		}

		if !slices.Contains(strays, next.id) {
			strays = append(strays, next.id)
		}
	}

	r.keyHint = ""

	return false
}

// removeAvoidedKeys deletes the keys that avoidStrayKey has found, so that plain restic opens the repository, too.
//
// Call it only after Snapshots has succeeded. That shows that the key in use opens every backup, so that none needs a
// stray key. restic itself refuses to remove the key in use, in case a failed read has made that one look stray.
func (r *Repository) removeAvoidedKeys(ctx context.Context) {
	for _, id := range r.strayKeys {
		// A store may refuse deletions. The key then stays, and is avoided each time.
		_ = r.run(ctx, command{args: []string{"key", "remove", id}, timeout: shortTimeout})
	}

	r.strayKeys = nil
}
