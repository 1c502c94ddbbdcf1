package certificates

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// With a stateless reset, an edge ends a QUIC connection that it does not know, so that the client need not wait for a
// timeout (RFC 9000, section 10.3). That takes the key with which the connection began. So the key of a node survives
// restarts, and all nodes share the one for external addresses, which move between them.

// resetSecretKey has the secret from which the keys for QUIC's stateless resets are derived.
const resetSecretKey = keyring.SealedPrefix + ".quic-reset"

// readResetKeys returns the keys of a node. The first call creates their secret.
func (v *Vault) readResetKeys(ctx context.Context, snap *state.Snapshot, node string) (api.ResetKeys, error) {
	var secret string

	err := v.open(snap.Get, resetSecretKey, &secret)
	if err == nil && secret == "" {
		secret, err = readOrCreate(ctx, v, resetSecretKey, func() (string, error) { return rand.Text(), nil })
	}

	if err != nil {
		return api.ResetKeys{}, err
	}

	derive := func(purpose string) string {
		mac := hmac.New(sha256.New, []byte(secret))
		mac.Write([]byte(purpose))

		return hex.EncodeToString(mac.Sum(nil))
	}

	return api.ResetKeys{Node: derive("node/" + node), External: derive("external")}, nil
}
