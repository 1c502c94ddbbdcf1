// Package rotation replaces the keys that servers and nodes share, without downtime. A
// rotation has several steps. Each step waits until all members have the keys of the
// previous one.
package rotation

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/leadership"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Manager stores and rotates the shared keys of a cluster.
type Manager struct {
	Server        string    // name of this server
	Initial       *keys.Set // keys for a new cluster; an existing cluster uses only the root key
	ClusterExists bool      // this server already belongs to a cluster, so the store must have its keys
	HasPeers      bool      // the servers are members of the store, and connect to each other for it
	Store         store.Store
	Cache         *state.Cache
	Keyring       *keyring.Keyring
	Admission     *admission.Admission
	Leadership    *leadership.Leadership
	Log           hclog.Logger
}

// Init stores the keys of a new cluster. For an existing cluster it checks that the root key
// of this server decrypts the stored keys.
func (m *Manager) Init(ctx context.Context) error {
	if m.ClusterExists {
		return m.checkKeys(ctx)
	}

	// A Compare without a revision requires that the key does not exist. Keys that are already stored, as by an
	// interrupted first start, must not be replaced.
	_, err := m.Store.Commit(ctx, store.Txn{
		If:   []store.Compare{{Key: keyring.Key}},
		Then: []store.Op{store.Put(keyring.Key, m.Initial.Seal())},
	})
	if _, exists := errors.AsType[*store.ConflictError](err); exists {
		return m.checkKeys(ctx)
	}

	if err != nil {
		return fmt.Errorf("store the keys of the cluster: %w", err)
	}

	return nil
}

func (m *Manager) checkKeys(ctx context.Context) error {
	e, err := m.Store.Get(ctx, keyring.Key)
	if errors.Is(err, store.ErrNotFound) {
		return errors.New(
			"the store contains no cluster, but this server belongs to one: check that it uses the right store",
		)
	}

	if err != nil {
		return fmt.Errorf("read the keys of the cluster: %w", err)
	}

	// The empty Meta has revision 0, which makes Open decrypt the value instead of using its cache.
	_, err = m.Keyring.Open(&state.Object{Key: keyring.Key, Value: e.Value, Meta: new(api.Meta)})

	return err
}

// UpdateKeys replaces the shared keys by the result of update, which gets a copy of the current
// ones.
func (m *Manager) UpdateKeys(
	ctx context.Context, by state.Caller, update func(*state.Snapshot, *keys.Set) (*keys.Set, error),
) (set *keys.Set, err error) {
	_, err = m.Admission.Commit(ctx, by, func(t *admission.Txn) error {
		current, err := m.Keyring.Read(t.Txn)
		if err != nil {
			return err
		}

		next := *current

		set, err = update(t.Snapshot(), &next)
		if err != nil {
			return err
		}

		t.Set(keyring.Key, set.Seal())

		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("update the cluster's keys: %w", err)
	}

	return set, nil
}

// WatchKeys yields the shared keys immediately and after every change, until ctx ends.
func (m *Manager) WatchKeys(ctx context.Context) iter.Seq[*keys.Set] {
	return func(yield func(*keys.Set) bool) {
		var last int64 // revision of the keys that were read last

		for {
			// Get the channel before the snapshot, so that no change between the two is missed.
			changed := m.Cache.Changed()
			if snap := m.Cache.Current(); snap != nil && snap.RevisionOf(keyring.Key) != last {
				last = snap.RevisionOf(keyring.Key)

				set, err := m.Keyring.Open(snap.Get(keyring.Key))
				if err != nil {
					m.Log.Error("cannot decrypt the cluster's keys", "error", err)
				} else if !yield(set) {
					return
				}
			}

			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	}
}
