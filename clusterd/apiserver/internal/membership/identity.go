package membership

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// identity is the current key of a node, and the machine that has it. A join or a renewal replaces the key before the
// machine has the response. That response may be lost, so the machine must be able to repeat its request.
type identity struct {
	Key    string     `json:"key"` // hash of the public key
	Holder pki.Holder `json:"holder"`

	// Previous is the key that Key has replaced, and Retry the hash of the secret of that request.
	// Only both together can repeat the request. After a join, there is no previous key.
	Previous string `json:"previous,omitempty"`
	Retry    string `json:"retry,omitempty"`
}

// decodeIdentity returns the identity in a value of the store, or the zero value for nil.
func decodeIdentity(stored *state.Object) (id identity, err error) {
	if stored == nil {
		return id, nil
	}

	if err := wire.Unmarshal(stored.Value, &id); err != nil {
		return id, fmt.Errorf("decode %s: %w", stored.Key, err)
	}

	return id, nil
}

// isRetry reports whether a request with this previous key and secret has created the identity.
func (id identity) isRetry(previous, secret string) bool {
	return previous == id.Previous && secret != "" && pki.HashMatches(id.Retry, secret)
}

// keyRequest is the request of a machine for a certificate.
type keyRequest struct {
	machine pki.Machine
	key     string         // new key
	retry   string         // secret, see pki.Seed
	current pki.Credential // that the machine has; zero in a join
}

// stageIdentity stages the identity that a node has after a request, and returns its holder.
func stageIdentity(t *admission.Txn, node string, old identity, req keyRequest) pki.Holder {
	// A repeated request keeps its serial. A new one would invalidate the certificate of the first response.
	isGranted := req.key == old.Key && req.machine == old.Holder.Machine
	if isGranted {
		return old.Holder
	}

	// The serial orders the certificates of a node. The store never reuses revisions, even after a restore, so the new
	// serial also exceeds those that were issued after the backup.
	serial := max(t.Base().Revision, old.Holder.Serial, req.current.Holder.Serial) + 1

	next := old
	next.Holder = pki.Holder{Machine: req.machine, Serial: serial}

	// A machine that cannot write to its disk renews with its current key, and gets only a new serial.
	if req.key != old.Key {
		next.Key = req.key
		next.Previous = req.current.Key
		next.Retry = pki.HashSecret(req.retry)
	}

	t.Set(state.NodeIdentityKey(node), state.Marshal(next))

	return next.Holder
}

// CheckCredential returns an error if a verified certificate of a node was replaced. hasKey is false
// if the certificate is not that of a node, or the cluster stores no key for the node.
func CheckCredential(snap *state.Snapshot, c pki.Credential) (hasKey bool, err error) {
	if c.ID.Role != pki.Node {
		return false, nil
	}

	stored := snap.Get(state.NodeIdentityKey(c.ID.Name))
	if stored == nil {
		return false, nil
	}

	id, err := decodeIdentity(stored)
	if err != nil {
		return true, err
	}

	// Without a boot ID, equal values would not tell a machine from a copy of its disk.
	isSameMachine := c.Holder.Boot != "" && c.Holder.Machine == id.Holder.Machine

	switch {
	case c.Holder.Serial > id.Holder.Serial: // the store was restored, or this server lags behind
		return true, nil
	case c.Key == id.Key && c.Holder == id.Holder:
		return true, nil
	case isSameMachine:
		// The machine itself has renewed the key, so the error is one that it retries.
		return true, api.Errorf(api.Unready,
			"the key of node %s was replaced during this connection: reconnect with the renewed certificate", c.ID.Name)
	}

	return true, api.Errorf(api.Unauthenticated,
		"this certificate of node %s was replaced by one for another boot or machine: see clusterd events node/%[1]s",
		c.ID.Name)
}
