package membership

import (
	"context"
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// HasCluster reports whether an external etcd contains a cluster below the prefix of c. Servers
// join such a cluster only to get its keys.
func HasCluster(ctx context.Context, c store.ExternalConfig) (bool, error) {
	s, err := store.OpenExternal(ctx, c)
	if err != nil {
		return false, err
	}

	_, err = s.Get(ctx, keyring.Key)
	exists := err == nil
	if errors.Is(err, store.ErrNotFound) {
		err = nil
	}

	return exists, errors.Join(err, s.Close())
}
