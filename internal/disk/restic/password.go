package restic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// ErrPasswordKept reports that a repository has got a new password, but that the previous one still opens it.
var ErrPasswordKept = errors.New("the previous password still opens the repository")

// FindPassword makes r use the first password that opens the repository: its own, or else one of earlier. It reports
// whether that is an earlier one. If none does, or there is no repository, the next call says so. A repository that r
// then creates gets the password as decodePassword returns it.
func (r *Repository) FindPassword(ctx context.Context, earlier []string) (isEarlier bool, err error) {
	own := listSpellings(r.Secret[PasswordKey])

	candidates := slices.Clone(own)
	for _, password := range earlier {
		candidates = append(candidates, listSpellings(password)...)
	}

	if err := r.TryPasswords(ctx, slices.Compact(candidates)...); err != nil {
		return false, err
	}

	return !slices.Contains(own, r.Secret[PasswordKey]), nil
}

// TryPasswords makes r use the first of the candidates that opens the repository, verbatim. If none does, or there is
// no repository, r uses the first candidate, and the next call says so.
func (r *Repository) TryPasswords(ctx context.Context, candidates ...string) (err error) {
	if len(candidates) == 1 {
		r.setPassword(candidates[0])
		return nil
	}

	for _, password := range candidates {
		r.setPassword(password)

		err = r.checkPassword(ctx)
		if err == nil {
			return nil
		}

		// A password that opens only a stray key is a wrong one, too.
		if _, isStray := errors.AsType[strayKeyError](err); !isStray && !errors.Is(err, ErrWrongPassword) {
			break
		}
	}

	r.setPassword(candidates[0])

	if errors.Is(err, ErrWrongPassword) || errors.Is(err, ErrNoRepository) {
		return nil
	}

	return err
}

// AddPassword makes one more password open the repository. It must be one line.
func (r *Repository) AddPassword(ctx context.Context, password string) error {
	return r.run(ctx, command{args: []string{"key", "add"}, stdin: password + "\n", timeout: shortTimeout})
}

// ChangePassword replaces the password with which r opens the repository. The backups stay as they are. After
// ErrPasswordKept, such as from an append-only store, r uses the new password, too.
func (r *Repository) ChangePassword(ctx context.Context, password string) error {
	password = decodePassword(password)
	if password == "" || strings.Contains(password, "\n") { // restic would take only the first line
		return fmt.Errorf("a new %s must be one line of text", PasswordKey)
	}

	// restic adds the new key before it removes the previous one, so an interruption locks nobody out.
	err := r.run(ctx, command{args: []string{"key", "passwd"}, stdin: password + "\n", timeout: shortTimeout})

	r.setPassword(password)

	switch {
	case err == nil:
		return nil
	case r.checkPassword(ctx) == nil:
		return fmt.Errorf("%w: %s", ErrPasswordKept, err.Error())
	}

	return fmt.Errorf("change the password: %w", err)
}

func (r *Repository) checkPassword(ctx context.Context) error {
	_, err := r.read(ctx, "cat", "config", "--no-lock")
	return err
}

// setPassword leaves the map of the caller as it is.
func (r *Repository) setPassword(password string) {
	secret := map[string]string{}
	maps.Copy(secret, r.Secret)
	secret[PasswordKey] = password

	r.Secret = secret
}

// decodePassword returns what restic reads from a --password-file with this content, so that the file from which a
// secret was made opens the backups without clusterd.
func decodePassword(password string) string {
	decoded, _ := textfile.DecodeValue(password) // restic takes other bytes as they are
	return cmp.Or(decoded, password)
}

// listSpellings returns the keys that a repository may have for a password. Earlier versions created it with the
// verbatim one, and changed it to one without the final line break. Such a key stays, because users may rely on it.
func listSpellings(password string) []string {
	return slices.Compact([]string{decodePassword(password), strings.TrimRight(password, "\r\n"), password})
}
