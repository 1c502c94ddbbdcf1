package restic

import (
	"context"
	"errors"
	"regexp"
)

// `restic init` writes a key file, and then the config, which it encrypts with that key. If it is interrupted between
// the two, the next init adds a second key with the same password. restic uses the first key file that the password
// opens, so it may take the stray one, and then calls the repository damaged for good.

// strayKeyPattern matches what restic prints for a key that cannot decrypt the config.
var strayKeyPattern = regexp.MustCompile(`config or key ([0-9a-f]{64}) is damaged`)

// removeStrayKey reports whether failure was caused by a stray key, and that key is now removed.
func (r *Repository) removeStrayKey(ctx context.Context, failure error) bool {
	match := strayKeyPattern.FindStringSubmatch(failure.Error())
	if match == nil {
		return false
	}

	stray := match[1]

	// restic lists keys only after it has opened the repository, but --key-hint accepts any unique prefix of an ID.
	// The right key differs from the stray one in its first digit, or else in one of the next two.
	for shared := range 3 {
		for _, digit := range hexDigits {
			hint := "--key-hint=" + stray[:shared] + string(digit)
			list := []string{"list", "snapshots", "--quiet", "--no-lock", hint}
			snapshots := &limitedBuffer{limit: 1}

			err := r.runOnce(ctx, command{args: list, stdout: snapshots, timeout: shortTimeout})
			if errors.Is(err, ErrDamaged) {
				continue
			}

			// If the store has once lost the config, the stray key is the only one for the earlier snapshots.
			if err != nil || len(snapshots.data) > 0 {
				return false
			}

			return r.runOnce(ctx, command{args: []string{"key", "remove", stray, hint}, timeout: shortTimeout}) == nil
		}
	}

	return false
}
