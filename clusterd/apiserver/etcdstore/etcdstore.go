// Package etcdstore opens the stores with etcd for an API server, and restores and recovers them.
//
// It is separate from package apiserver because etcd has hundreds of packages. Programs and tests that
// keep their state in memory do not link them.
package etcdstore

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/membership"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store/etcd"
)

// Config configures the embedded etcd member of a server.
type Config = etcd.Config

// ExternalConfig configures the access to an external etcd.
type ExternalConfig = etcd.ExternalConfig

// Open starts an embedded etcd member, and waits until it is ready. It returns an
// *apiserver.RemovedError if the member was removed from its cluster.
func Open(ctx context.Context, cfg Config) (store.Store, error) {
	member, err := etcd.Open(ctx, cfg)
	if errors.Is(err, store.ErrRemoved) {
		return nil, &membership.RemovedError{}
	}

	if err != nil {
		return nil, err
	}

	return member, nil
}

// OpenExternal connects to an external etcd, and checks that it accepts the writes of clusterd.
func OpenExternal(ctx context.Context, cfg ExternalConfig) (store.Store, error) {
	external, err := etcd.OpenExternal(ctx, cfg)
	if err != nil {
		return nil, err
	}

	return external, nil
}

// HasCluster reports whether an external etcd contains a cluster below the prefix of cfg.
func HasCluster(ctx context.Context, cfg ExternalConfig) (exists bool, err error) {
	external, err := etcd.OpenExternal(ctx, cfg)
	if err != nil {
		return false, err
	}

	defer func() { err = errors.Join(err, external.Close()) }()

	_, err = external.Get(ctx, keyring.Key)
	if errors.Is(err, store.ErrNotFound) {
		return false, nil
	}

	if err != nil {
		return false, fmt.Errorf("read the keys of the cluster: %w", err)
	}

	return true, nil
}

// Restore creates the data directory of a single-member store from the store file of a snapshot.
func Restore(path string, cfg Config) error { return etcd.Restore(path, cfg) }

// Recover makes the member with the data directory of cfg the only member of its store.
func Recover(ctx context.Context, cfg Config) error { return etcd.Recover(ctx, cfg) }
