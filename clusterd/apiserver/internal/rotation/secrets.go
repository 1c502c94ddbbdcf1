package rotation

import (
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// secretsPerTxn is the number of secret versions that one transaction re-encrypts.
const secretsPerTxn = 50

// rotateSecrets creates a new encryption key for secrets, and re-encrypts all of them with it.
// With forget it also removes the keys that no secret needs any more.
func (m *Manager) rotateSecrets(r *httpapi.Request, forget bool) (out api.Keys, err error) {
	// The new key comes first. All later writes use it, so the list below has every value with an older one.
	_, err = m.UpdateKeys(r.Context(), r.By, func(_ *state.Snapshot, next *keys.Set) (*keys.Set, error) {
		next.Secrets = next.Secrets.Add()
		return next, nil
	})
	if err != nil {
		return out, err
	}

	snap, err := r.Latest(m.Cache)
	if err != nil {
		return out, err
	}

	for part := range slices.Chunk(ListSealedKeys(snap), secretsPerTxn) {
		var reencrypted int

		_, err := m.Admission.Commit(r.Context(), r.By, func(t *admission.Txn) (err error) {
			reencrypted, err = m.reencryptSecrets(t, part)
			return err
		})
		if err != nil {
			return out, err
		}

		out.Reencrypted += reencrypted
	}

	if !forget {
		return out, nil
	}

	// The snapshot of the next transaction must include the re-encrypted secrets.
	if _, err = r.Latest(m.Cache); err != nil {
		return out, err
	}

	_, err = m.UpdateKeys(r.Context(), r.By, func(snap *state.Snapshot, next *keys.Set) (*keys.Set, error) {
		needed := map[string]bool{}
		for _, key := range ListSealedKeys(snap) {
			needed[keys.KeyIDOf(snap.Get(key).Value)] = true
		}

		next.Secrets, out.Removed = next.Secrets.RemoveUnused(func(id string) bool { return needed[id] })

		return next, nil
	})

	return out, err
}

// ListSealedKeys returns the store keys of all encrypted values.
func ListSealedKeys(snap *state.Snapshot) (storeKeys []string) {
	snap.Each(keyring.SealedPrefix, "", func(o *state.Object) bool {
		storeKeys = append(storeKeys, o.Key)
		return true
	})

	return storeKeys
}

// reencryptSecrets stages the values at storeKeys, encrypted with the current key. It returns
// how many of them used an older key.
func (m *Manager) reencryptSecrets(t *admission.Txn, storeKeys []string) (n int, err error) {
	set, err := m.Keyring.Read(t.Txn)
	if err != nil {
		return 0, err
	}

	for _, key := range storeKeys {
		o := t.Read(key)
		if o == nil || keys.KeyIDOf(o.Value) == set.Secrets.CurrentID() {
			continue
		}

		// The encryption binds a value to its name, which is its store key without the prefix.
		value, err := set.Secrets.Reseal(strings.TrimPrefix(key, keyring.SealedPrefix), o.Value)
		if err != nil {
			return 0, err
		}

		t.Set(key, value)
		n++
	}

	return n, nil
}
