package rotation

import (
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
)

// rotateIdentity adds a key for identity tokens. With forget, it replaces all others at once.
func (m *Manager) rotateIdentity(r *httpapi.Request, forget bool) error {
	// Generating can take a second, so it is outside of the transaction, for which all writes wait.
	key, err := keys.NewIdentityKey()
	if err != nil {
		return err
	}

	return m.rotateMemberKeys(r, func(_ *state.Snapshot, set *keys.Set) (*keys.Set, error) {
		if forget {
			return set.ReplaceIdentityKeys(key, time.Now()), nil
		}

		return set.AddIdentityKey(key, time.Now())
	})
}

// EnsureIdentityKey returns the keys in snap. If they have none for identity tokens, it stores one first. So only
// the test servers that use such a key take the time to generate it.
func (m *Manager) EnsureIdentityKey(ctx context.Context, snap *state.Snapshot) (*keys.Set, error) {
	set, err := m.Keyring.Open(snap.Get(keyring.Key))
	if err != nil || len(set.Identity) > 0 {
		return set, err
	}

	key, err := keys.NewIdentityKey()
	if err != nil {
		return nil, err
	}

	return m.UpdateKeys(ctx, state.SystemCaller("keys"), func(_ *state.Snapshot, set *keys.Set) (*keys.Set, error) {
		if len(set.Identity) > 0 { // another request was faster
			return set, nil
		}

		return set.ReplaceIdentityKeys(key, time.Now()), nil
	})
}
