package restic

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
)

// `restic init` writes a key file, and then the config, which it encrypts with that key. If it is interrupted between
// the two, the next init adds a second key with the same password. restic uses the first key file that the password
// opens, so it may take the stray one, and then calls the repository damaged for good. A newer restic
// refuses the second init instead.

// maxStrayKeys ends a repair in a store that invents keys. restic itself tries no more than these.
const maxStrayKeys = 20

// interruptedInitFix is the way out where no command of restic repairs that.
const interruptedInitFix = "if it has no files in data/, its creation was interrupted: delete the repository"

// strayKeyPattern matches what restic prints for a key that cannot decrypt the config.
var strayKeyPattern = regexp.MustCompile(`config or key ([0-9a-f]{64}) is damaged`)

// strayKeyError is ErrDamaged with the ID of the key that restic has tried.
type strayKeyError struct {
	error
	id string
}

func (e strayKeyError) Unwrap() error { return e.error }

// runWithOtherKey repeats a command that has failed with a stray key, or returns that failure.
func (r *Repository) runWithOtherKey(ctx context.Context, c command, stray strayKeyError) error {
	hint, hasSnapshots := r.findKeyHint(ctx, stray.id)

	switch {
	case hint == "":
		return fmt.Errorf("%w: no key was found that decrypts its config; %s", stray, interruptedInitFix)
	case hasSnapshots && slices.Contains(c.args, "--no-lock"):
		return r.runOnce(ctx, c.withFlags(hint))
	case hasSnapshots:
		// The key stays: if the store has once lost the config, it is the only one for the earlier snapshots.
		// Restores work, but writes fail, so that the user learns that plain restic cannot open the repository.
		return fmt.Errorf("%w: it has the stray key %.8s, so restic needs %s", stray, stray.id, hint)
	}

	// The command gets no hint. With it, a backup would pass a second stray key, which its snapshot then makes stay.
	for range maxStrayKeys {
		remove := command{args: []string{"key", "remove", stray.id}, timeout: shortTimeout}
		if err := r.runUnlocking(ctx, remove, hint); err != nil {
			return fmt.Errorf("%w: its stray key %.8s was not removed: %s", stray, stray.id, err.Error())
		}

		if err := r.runUnlocking(ctx, c); !errors.As(err, &stray) {
			return err
		}
	}

	return fmt.Errorf("%w: it has more than %d stray keys; %s", stray, maxStrayKeys, interruptedInitFix)
}

// findKeyHint returns the flag with which restic opens the repository, or "".
//
// restic lists keys only after it has opened the repository, but --key-hint accepts any unique prefix of an ID.
// The right key differs from the stray one in its first digit, or else nearly always in one of the next two.
func (r *Repository) findKeyHint(ctx context.Context, stray string) (hint string, hasSnapshots bool) {
	for shared := range 3 {
		for _, digit := range hexDigits {
			hint = "--key-hint=" + stray[:shared] + string(digit)
			list := []string{"list", "snapshots", "--quiet", "--no-lock", hint}
			snapshots := &limitedBuffer{limit: 1}

			switch err := r.runOnce(ctx, command{args: list, stdout: snapshots, timeout: shortTimeout}); {
			case err == nil:
				return hint, len(snapshots.data) > 0
			case !errors.Is(err, ErrDamaged):
				return "", false
			}
		}
	}

	return "", false
}
