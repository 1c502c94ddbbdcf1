// Package jointoken creates the tokens with which machines join a cluster.
package jointoken

import (
	"context"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// Generate returns a new token for the cluster with this CA certificate in PEM format. The cluster does not know it
// until Register.
func Generate(ca []byte) (pki.JoinToken, error) {
	pin, err := pki.ReadPin(ca)
	if err != nil {
		return pki.JoinToken{}, err
	}

	return pki.NewJoinToken(pin), nil
}

// Register makes the cluster accept a token. It sends only the hash of the secret.
func Register(ctx context.Context, cl *client.Client, token pki.JoinToken, spec api.TokenSpec) (*api.Token, error) {
	spec.Hash = token.Hash()

	return client.Of(cl, api.Tokens).Create(ctx, &api.Token{Meta: api.Meta{Name: token.ID}, Spec: spec})
}
