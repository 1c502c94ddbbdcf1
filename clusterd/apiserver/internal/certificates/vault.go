// Package certificates stores the private keys of routes, and gives them to the edges, together with the
// users and certificate authorities that routes name.
//
// Invariants:
//   - Keys are sealed like the values of secrets, so snapshots and key rotation include them.
//   - A certificate and the status that describes it are written in one transaction.
//   - Only nodes that serve routes can read the key of a route. The keys of the certificate
//     authority and of ACME accounts never leave the servers.
package certificates

import (
	"context"
	"fmt"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/migrate"
)

// Keys in the store. No namespace starts with a dot, so no secret has one of them.
const (
	authorityKey  = keyring.SealedPrefix + ".route-ca"
	accountPrefix = keyring.SealedPrefix + ".acme/"
	recordPrefix  = keyring.SealedPrefix + ".certificates/"
)

func recordKey(namespace, id string) string { return recordPrefix + namespace + "/" + id }

// Vault reads and writes the private keys of routes. Its reads are linearizable.
type Vault struct {
	Cache     *state.Cache
	Committer *state.Committer
	Keyring   *keyring.Keyring
	Clock     *clock.Watch
	Fence     int64 // fencing token of the writes; 0 for none
}

func (v *Vault) commit(ctx context.Context, plan func(*state.Txn) error) (int64, error) {
	by := state.SystemCaller("certificates")
	by.Fence = v.Fence

	return v.Committer.Commit(ctx, by, plan)
}

// open decrypts the value at key into out. It leaves out unchanged if there is none.
func (v *Vault) open(get func(key string) *state.Object, key string, out any) error {
	sealed := get(key)
	if sealed == nil {
		return nil
	}

	set, err := v.Keyring.Open(get(keyring.Key))
	if err != nil {
		return err
	}

	plain, err := set.Secrets.Open(strings.TrimPrefix(key, keyring.SealedPrefix), sealed.Value)
	if err != nil {
		return err
	}

	if err := migrate.Unmarshal(plain, out); err != nil {
		return fmt.Errorf("decode %s: invalid JSON", key) // without the cause, which may contain keys
	}

	return nil
}

// seal stages an encrypted value.
func (v *Vault) seal(t *state.Txn, key string, value any) error {
	set, err := v.Keyring.Read(t)
	if err != nil {
		return err
	}

	// The read makes the transaction fail if another one writes the key first.
	t.Read(key)
	t.Set(key, set.Secrets.Seal(strings.TrimPrefix(key, keyring.SealedPrefix), state.Marshal(value)))

	return nil
}

// readOrCreate returns the value at key. Of concurrent first calls, all get the same value.
func readOrCreate[T any](ctx context.Context, v *Vault, key string, create func() (T, error)) (value T, err error) {
	_, err = v.commit(ctx, func(t *state.Txn) (err error) {
		if t.Read(key) != nil {
			return v.open(t.Read, key, &value)
		}

		value, err = create()
		if err != nil {
			return err
		}

		return v.seal(t, key, value)
	})

	return value, err
}

// ReadAuthority returns the cluster's certificate authority for routes. The first call creates it.
func (v *Vault) ReadAuthority(ctx context.Context) (api.KeyPair, error) {
	return readOrCreate(ctx, v, authorityKey, routecert.NewAuthority)
}

// ReadAccountKey returns the private key of an ACME account as PEM. The first call creates it.
func (v *Vault) ReadAccountKey(ctx context.Context, id string) (string, error) {
	return readOrCreate(ctx, v, accountPrefix+id, routecert.NewKey)
}

// ReadSecret returns the current values of a secret, decoded, or nil if it does not exist.
func (v *Vault) ReadSecret(ctx context.Context, namespace, name string) (map[string]string, error) {
	snap, err := v.Cache.Latest(ctx)
	if err != nil {
		return nil, err
	}

	return v.ReadSecretIn(snap, namespace, name)
}

// ReadSecretIn is like ReadSecret, for a snapshot.
func (v *Vault) ReadSecretIn(snap *state.Snapshot, namespace, name string) (map[string]string, error) {
	secret, err := v.openSource(snap.Get, namespace, "secret/"+name)
	return secret.values, err
}

// ReadRecord returns the private state of a certificate, such as its key pair. It is empty if there is none.
func (v *Vault) ReadRecord(ctx context.Context, namespace, id string) (record routecert.Record, err error) {
	snap, err := v.Cache.Latest(ctx)
	if err != nil {
		return record, err
	}

	err = v.open(snap.Get, recordKey(namespace, id), &record)

	return record, err
}

// Write stores the status of a route together with a record, which may be nil. It fails unless the
// route still has its revision, and sets the new revision in route.
func (v *Vault) Write(ctx context.Context, route *api.Route, id string, record *routecert.Record) error {
	return v.writeStatus(ctx, state.Routes, route, id, record)
}

func (v *Vault) writeStatus(ctx context.Context, k *state.Kind, o api.Any, id string, record *routecert.Record) error {
	meta := o.GetMeta()

	revision, err := v.commit(ctx, func(t *state.Txn) error {
		old := t.Read(k.Key(meta.Namespace, meta.Name))
		if old == nil || old.Meta.Revision != meta.Revision {
			return state.Conflict(api.Precondition, o.Ref(), "changed since it was read")
		}

		updated := old.Copy()
		updated.Status = state.Marshal(o.GetStatus())

		if err := t.Put(updated); err != nil {
			return err
		}

		if record == nil {
			return nil
		}

		return v.seal(t, recordKey(meta.Namespace, id), record)
	})
	if err != nil {
		return err
	}

	meta.Revision = revision

	return nil
}

// RemoveUnused removes the records that no route or domain uses, once their KeepUntil has passed. An ACME certificate
// outlives its route because Let's Encrypt limits how often it issues one for the same hosts.
func (v *Vault) RemoveUnused(ctx context.Context) error {
	// A stale snapshot could still have a route that was just deleted, and its keys would stay until the next cleanup.
	snap, err := v.Cache.Latest(ctx)
	if err != nil {
		return err
	}

	routes := state.ViewAll(snap, api.Routes)
	domains := state.ViewAll(snap, api.Domains)

	isUsed := map[string]bool{}
	for _, d := range domains {
		isUsed[recordKey(d.Meta.Namespace, api.Deref(d.Status.Certificate).ID)] = true
	}

	for _, r := range routes {
		isUsed[recordKey(r.Meta.Namespace, api.Deref(r.Status.Certificate).ID)] = true
	}

	snap.Each(recordPrefix, "", func(o *state.Object) bool {
		if !isUsed[o.Key] {
			err = v.removeExpired(ctx, snap, o)
		}

		return err == nil
	})

	return err
}

// removeExpired removes a record whose KeepUntil has passed, unless it was written after snap. A
// route that starts to use a record writes it again.
func (v *Vault) removeExpired(ctx context.Context, snap *state.Snapshot, sealed *state.Object) error {
	var record routecert.Record
	if err := v.open(snap.Get, sealed.Key, &record); err != nil {
		return err
	}

	// A record with that time is costly to get again, so a wrong clock must not remove it.
	isInDoubt := !record.KeepUntil.IsZero() && v.Clock.Doubt() > 0
	if api.Now().Before(record.KeepUntil) || isInDoubt {
		return nil
	}

	_, err := v.commit(ctx, func(t *state.Txn) error {
		if current := t.Read(sealed.Key); current != nil && current.Meta.Revision == sealed.Meta.Revision {
			t.Remove(sealed.Key)
		}

		return nil
	})

	return err
}
