// Package migration opens a store that any build has written. Before the first write of a server, it decodes every
// object, and refuses the store if one is unreadable. It then stores the objects of earlier builds in today's shape,
// so that no other code meets them (decision 22). The conversions are in package migrate.
package migration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// Config describes the server that starts.
type Config struct {
	Store   store.Store
	Version string
	Log     hclog.Logger
}

// Run checks and migrates the store. It can be repeated after a power cut, and several servers can run it at once.
func Run(ctx context.Context, cfg Config) error {
	for {
		rewrites, err := planRewrites(ctx, cfg)
		if err != nil {
			return err
		}

		if len(rewrites) == 0 {
			if rewrites, err = planLevelReset(ctx, cfg); err != nil || len(rewrites) == 0 {
				return err
			}
		}

		// The next plan finds what another server has changed meanwhile.
		if err := commit(ctx, cfg.Store, rewrites); err != nil {
			return fmt.Errorf("migrate the store: %w", err)
		}

		cfg.Log.Info("entries of an earlier build migrated", "count", len(rewrites))
	}
}

// rewrite is the migration of one object.
type rewrite struct{ from, to store.Entry }

// pageSize is how many entries are read at once.
const pageSize = 2000

// planRewrites reads all objects, and returns those that have an earlier shape. It fails if one is unreadable.
func planRewrites(ctx context.Context, cfg Config) (rewrites []rewrite, err error) {
	for next := (store.Range{Prefix: state.Root, Limit: pageSize}); ; {
		page, err := cfg.Store.List(ctx, next)
		if err != nil {
			return nil, fmt.Errorf("read the stored objects: %w", err)
		}

		upgraded, err := UpgradeAll(page.Entries)
		if err != nil {
			return nil, explainRefusal(ctx, cfg, err)
		}

		for i, from := range page.Entries {
			if !slices.Equal(from.Value, upgraded[i].Value) {
				rewrites = append(rewrites, rewrite{from, upgraded[i]})
			}
		}

		if !page.More {
			return rewrites, nil
		}

		next.After = page.Entries[len(page.Entries)-1].Key
	}
}

// explainRefusal adds both versions and the way back to the error of an unreadable object.
func explainRefusal(ctx context.Context, cfg Config, cause error) error {
	servers, _ := cfg.Store.List(ctx, store.Range{Prefix: state.Servers.Prefix("")}) // only for their versions

	return fmt.Errorf("this server (version %s) cannot read what %s has stored: %w. Nothing was changed. "+
		"Start the version that has written it. To downgrade, first remove the field or the object with that version, "+
		"or restore a snapshot from before the upgrade. If no version has written it, restore a snapshot from before the "+
		"damage, or delete its key in an external etcd", cfg.Version, DescribeWriter(servers.Entries), cause)
}

// DescribeWriter returns the versions of the servers among entries of a store, such as "version 0.1.0 or 0.2.0".
func DescribeWriter(entries []store.Entry) string {
	var versions []string

	for _, server := range decodeServers(entries) {
		if server.Status.Version != "" {
			versions = append(versions, server.Status.Version)
		}
	}

	if len(versions) == 0 {
		return "an unknown version"
	}

	slices.Sort(versions)

	return "version " + strings.Join(slices.Compact(versions), " or ")
}

// Limits of a transaction. A large object has a transaction of its own.
const (
	maxTxnOps   = 200
	maxTxnBytes = 512 << 10
)

// commit stores rewrites. It skips the transactions in which an object has changed since it was read.
func commit(ctx context.Context, s store.Store, rewrites []rewrite) error {
	var txn store.Txn

	size := 0

	for i, r := range rewrites {
		txn.If = append(txn.If, store.Compare{Key: r.from.Key, Revision: r.from.Revision})
		txn.Then = append(txn.Then, store.Put(r.to.Key, r.to.Value))
		size += len(r.to.Value)

		// A move ends its transaction, because the next one may have the same target.
		isMoved := r.to.Key != r.from.Key
		if isMoved {
			txn.Then = append(txn.Then, store.Delete(r.from.Key))
		}

		hasRoomForNext := !isMoved && i+1 < len(rewrites) && len(txn.Then) < maxTxnOps &&
			size+len(rewrites[i+1].to.Value) < maxTxnBytes
		if hasRoomForNext {
			continue
		}

		if _, err := s.Commit(ctx, txn); err != nil && !isConflict(err) {
			return err
		}

		txn, size = store.Txn{}, 0
	}

	return nil
}

func isConflict(err error) bool {
	_, is := errors.AsType[*store.ConflictError](err)
	return is
}
