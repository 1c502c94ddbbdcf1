//go:build linux

package backup

import (
	"context"
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

// followPassword opens a repository that still has an earlier password. A backup also changes it to the current one,
// so that the user's copy opens all backups, and a leaked one none. Other tasks must not write to the repository.
func (w *worker) followPassword(ctx context.Context, r *repository, t task, access api.BackupAccess) error {
	isEarlier, err := r.FindPassword(ctx, access.EarlierPasswords)
	if err != nil || !isEarlier || t != taskBackup {
		return err
	}

	event := api.Event{Reason: api.ReasonPasswordChanged, Message: "repository " + r.name + " has the new password"}

	switch err := r.ChangePassword(ctx, access.Secret[restic.PasswordKey]); {
	case errors.Is(err, restic.ErrPasswordKept):
		event.Warning = true
		event.Message += ", but " + err.Error() + "; remove its key with restic key remove"
	case err != nil:
		return err
	}

	w.recordEvent(ctx, event)

	return nil
}
