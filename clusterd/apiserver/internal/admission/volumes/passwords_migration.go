package volumes

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

// RetainMissingPasswords retains the password of each volume whose backups were made by a build that retained none.
// Otherwise the first change of its secret would lose that password. A server calls it at its start.
func RetainMissingPasswords(ctx context.Context, s store.Store, a *admission.Admission, log hclog.Logger) error {
	lacking, err := listWithoutPasswords(ctx, s)
	if err != nil || len(lacking) == 0 {
		return err
	}

	snap, err := state.ReadSnapshot(ctx, s, log)
	if err != nil {
		return fmt.Errorf("read the secrets of backups: %w", err)
	}

	for _, v := range lacking {
		t := a.Begin(snap, state.SystemCaller("migration"))

		// One team's secret must not keep a server from starting.
		if err := retainStoredPassword(t, v); err != nil {
			log.Warn("backup password not retained", "volume", v.Ref(), "error", err)
			continue
		}

		if len(t.Staged) == 0 {
			continue
		}

		_, err := s.Commit(ctx, t.Transaction())
		if _, isConflict := errors.AsType[*store.ConflictError](err); isConflict { // another server is running
			return RetainMissingPasswords(ctx, s, a, log)
		}

		// A server with a full store must start, so that somebody can delete objects.
		if err != nil && !store.IsTooLarge(err) && !errors.Is(err, store.ErrDiskFull) {
			return fmt.Errorf("retain the backup password of %s: %w", v.Ref(), err)
		}
	}

	return nil
}

// listWithoutPasswords returns the volumes that have a backup, and no retained password.
func listWithoutPasswords(ctx context.Context, s store.Store) (lacking []*api.Volume, err error) {
	page, err := s.List(ctx, store.Range{Prefix: state.Volumes.Prefix("")})
	if err != nil {
		return nil, fmt.Errorf("list the volumes: %w", err)
	}

	for _, entry := range page.Entries {
		o, err := state.Decode(entry)
		if err != nil {
			return nil, err
		}

		v := state.View[*api.Volume](o)
		if !v.Effective.Backup.IsEnabled() || v.Status.Backup.LastGood.ID == "" {
			continue
		}

		name, _ := api.NewRetainedContent(v.Ref())

		_, err = s.Get(ctx, state.Contents.Key(v.Meta.Namespace, name))
		if errors.Is(err, store.ErrNotFound) {
			lacking = append(lacking, v)
		} else if err != nil {
			return nil, fmt.Errorf("read the backup passwords of %s: %w", v.Ref(), err)
		}
	}

	return lacking, nil
}

// retainStoredPassword stages the password that the secret of a volume's backups has now, if there is one.
func retainStoredPassword(t *admission.Txn, v *api.Volume) error {
	namespace, backup := v.Meta.Namespace, v.Effective.Backup
	repository := backup.RepositoryOf(namespace, v.Meta.Name)
	ref := backup.Secret.Resolve(namespace)

	// A team can name any secret, so only one that it may use for this repository counts.
	secret := state.View[*api.Secret](t.Read(state.Secrets.Key(ref.Namespace, ref.Name)))
	if secret == nil ||
		!AllowsSecret(namespace, admission.ReadNamespace(t, namespace).Backup, backup.Secret, repository) {
		return nil
	}

	_, values, err := admission.ReadContent(t, ref.Namespace, "secret/"+ref.Name, secret.Spec.Hash)
	if err != nil || values[restic.PasswordKey] == "" {
		return err
	}

	return RetainPassword(t, v, repository, values[restic.PasswordKey])
}
