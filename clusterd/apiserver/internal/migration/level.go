package migration

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Builds from before the baseline are called early here. Their level does not keep them from a store with today's
// shapes, in which they would take every changed app for deleted, and stop its pods. So a server that starts beside an
// early one only votes in etcd, and leaves the API and the leadership to the others. Once all servers wait, they
// migrate.

// IsBeforeBaseline reports whether only early builds have used a store. Those have not registered their fields.
func IsBeforeBaseline(ctx context.Context, s store.Store) (bool, error) {
	registered, err := s.List(ctx, store.Range{Prefix: state.FieldsPrefix, Limit: 1})
	if err != nil {
		return false, fmt.Errorf("list the fields that the servers know: %w", err)
	}

	return len(registered.Entries) == 0, nil
}

// planLevelReset gives the store of an early build the level of the baseline. Early builds have counted up to 5, and
// then begun again at 1. It must be committed before a server registers its fields: a higher level is then a later one.
func planLevelReset(ctx context.Context, cfg Config) (rewrites []rewrite, err error) {
	if isEarly, err := IsBeforeBaseline(ctx, cfg.Store); !isEarly || err != nil {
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

// waitingPrefix starts the key in which a server notes that it waits. The value is the start time in its status, which
// is that of its last run with an early build. So the note expires if that build starts again, as after a rollback.
const waitingPrefix = state.Root + ".waiting/"

const pollInterval = 250 * time.Millisecond

// waitForEarlyServers returns when no server runs an early build. A server that is down counts, because it may return.
func waitForEarlyServers(ctx context.Context, cfg Config) (hasWaited bool, err error) {
	if cfg.IsAlone {
		return false, nil
	}

	early, err := listEarlyServers(ctx, cfg)
	if err != nil || len(early) == 0 {
		return false, err
	}

	var names []string
	for _, server := range early {
		names = append(names, server.Meta.Name)
	}

	cfg.Log.Warn("waiting until all servers are upgraded, because their builds cannot share a store with this one; "+
		"upgrade the next server now; if one will not return, run clusterd recover on an upgraded one", "servers", strings.Join(names, ", "))

	var meanwhile sync.WaitGroup
	defer meanwhile.Wait()

	ctx, stop := context.WithCancel(ctx)
	defer stop()

	meanwhile.Go(func() { cfg.WhileWaiting(ctx) })
	meanwhile.Go(func() { avoidLeadership(ctx, cfg) })

	for len(early) > 0 && err == nil {
		if err = wait.Sleep(ctx, pollInterval); err == nil {
			early, err = listEarlyServers(ctx, cfg)
		}
	}

	return true, err
}

// avoidLeadership hands the leadership to an early server until ctx ends. The leader of etcd leads the cluster, so if
// that were this server, nobody would renew the leases of stateful pods.
func avoidLeadership(ctx context.Context, cfg Config) {
	transferrer, canTransfer := cfg.Store.(store.LeadershipTransferrer)

	for canTransfer && cfg.IsReachable != nil && wait.Sleep(ctx, pollInterval) == nil {
		early, _ := listEarlyServers(ctx, cfg) // the caller gets the error, too

		// etcd drops all writes during a transfer. One to a server that is restarting would keep that from starting.
		isRunning := func(s *api.Server) bool { return cfg.IsReachable(ctx, s.Spec.Address) }
		if i := slices.IndexFunc(early, isRunning); i >= 0 {
			transferCtx, cancel := context.WithTimeout(ctx, time.Second)
			_ = transferrer.TransferLeadership(transferCtx, early[i].Meta.Name) // the next round tries again

			cancel()
		}
	}
}

// listEarlyServers notes that this server waits, and returns the others that may still run an early build.
func listEarlyServers(ctx context.Context, cfg Config) (early []*api.Server, err error) {
	servers, err := listServers(ctx, cfg.Store)
	if err != nil {
		return nil, err
	}

	for _, server := range servers {
		name := server.Meta.Name
		note := store.Put(waitingPrefix+name, state.Marshal(server.Status.StartedAt))

		isEarly, err := mayRunEarlyBuild(ctx, cfg.Store, server, note)

		switch {
		case err != nil:
			return nil, err
		case !isEarly:
		case name != cfg.Server:
			early = append(early, server)
		default:
			if _, err := cfg.Store.Commit(ctx, store.Txn{Then: []store.Op{note}}); err != nil {
				return nil, fmt.Errorf("note that this server is upgraded: %w", err)
			}
		}
	}

	return early, nil
}

// mayRunEarlyBuild reports whether the last start of a server was with an early build. note is what it stores if it
// has been upgraded since.
func mayRunEarlyBuild(ctx context.Context, s store.Store, server *api.Server, note store.Op) (bool, error) {
	if server.Status.Version == "" { // it has not started yet
		return false, nil
	}

	stored, err := s.Get(ctx, note.Key)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return false, fmt.Errorf("check whether %s is upgraded: %w", server.Ref(), err)
	}

	if slices.Equal(stored.Value, note.Value) {
		return false, nil
	}

	// Registered fields outlast a downgrade. But the build that then runs leaves this out of the status of a member.
	if server.Spec.Peer != "" && server.Status.StoreAuthorities == "" {
		return true, nil
	}

	fields, err := s.Get(ctx, state.FieldsPrefix+server.Meta.Name)
	if errors.Is(err, store.ErrNotFound) {
		return true, nil
	}

	return bytes.Contains(fields.Value, []byte(`"pull_auth"`)), err // the last early builds have registered theirs
}

// listServers returns the servers in a store.
func listServers(ctx context.Context, s store.Store) ([]*api.Server, error) {
	page, err := s.List(ctx, store.Range{Prefix: state.Servers.Prefix("")})
	if err != nil {
		return nil, fmt.Errorf("list the servers: %w", err)
	}

	return decodeServers(page.Entries), nil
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
