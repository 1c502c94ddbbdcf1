package migration

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// IsEarlyStore reports whether only builds before 99eab551 have used a store. Those have not registered their fields.
func IsEarlyStore(ctx context.Context, s store.Store) (bool, error) {
	registered, err := s.List(ctx, store.Range{Prefix: state.FieldsPrefix, Limit: 1})
	if err != nil {
		return false, fmt.Errorf("list the fields that the servers know: %w", err)
	}

	return len(registered.Entries) == 0, nil
}

// planLevelReset gives an early store the level 1. The builds that wrote it have counted up to 5, and then begun
// again at 1. It must be committed before a server registers its fields: a higher level is then a later one.
func planLevelReset(ctx context.Context, cfg Config) (rewrites []rewrite, err error) {
	if isEarly, err := IsEarlyStore(ctx, cfg.Store); !isEarly || err != nil {
		return nil, err
	}

	levels, levelErr := cfg.Store.List(ctx, store.Range{Prefix: state.LevelKey})
	servers, serversErr := cfg.Store.List(ctx, store.Range{Prefix: state.Servers.Prefix("")})

	if err := cmp.Or(levelErr, serversErr); err != nil {
		return nil, fmt.Errorf("read the levels: %w", err)
	}

	for _, e := range levels.Entries {
		if level, _ := state.DecodeLevel(e.Value); level.Level > 1 {
			level.Level = 1
			rewrites = append(rewrites, rewrite{e, store.Entry{Key: e.Key, Value: state.Marshal(level)}})
		}
	}

	// The leader would raise the level again, to the one that all servers have reported.
	for i, server := range decodeServers(servers.Entries) {
		if e := servers.Entries[i]; server.Status.Level > 1 {
			server.Status.Level = 1
			rewrites = append(rewrites, rewrite{e, store.Entry{Key: e.Key, Value: state.Marshal(server)}})
		}
	}

	return rewrites, nil
}

// decodeServers returns the servers among entries of a store, as far as they can be decoded.
func decodeServers(entries []store.Entry) (servers []*api.Server) {
	for _, e := range entries {
		if strings.HasPrefix(e.Key, state.Servers.Prefix("")) {
			server := new(api.Server)
			_ = wire.Unmarshal(e.Value, server) // UpgradeAll reports an unreadable one

			servers = append(servers, server)
		}
	}

	return servers
}
