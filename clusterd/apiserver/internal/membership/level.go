package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/migration"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// The level of the cluster is the version of its data format, see api.Level. It never decreases. The leader raises it
// to the highest level that all registered servers support. Dead servers count, because they may return. A server that
// does not support the level of the cluster does not use the store. So servers can be downgraded during an upgrade, but
// not after it.

// checkCompatibility returns an error if this server does not support the level of the cluster.
func (m *Manager) checkCompatibility(cluster state.Level) error {
	why := explainLevel(m.Level, cluster.Level)
	if why == "" {
		return nil
	}

	return fmt.Errorf(
		"the cluster is at level %d (set by server %s, version %s), but this server (version %s) supports level %d: %s",
		cluster.Level, cluster.Server, cluster.Version, m.Version, m.Level, why)
}

// CheckLevel returns an error if this server does not support the level of an existing cluster.
// It must be called before anything is written.
func (m *Manager) CheckLevel(ctx context.Context) error {
	// Two builds before 99eab551 have stored a higher level than today's, which would refuse their store as too
	// new. The migration resets it. An empty store counts as early, too.
	if isEarly, err := migration.IsEarlyStore(ctx, m.Store); isEarly || err != nil {
		return err
	}

	entry, err := m.Store.Get(ctx, state.LevelKey)
	if errors.Is(err, store.ErrNotFound) { // the first start was interrupted
		return nil
	}

	if err != nil {
		return fmt.Errorf("read the level of the cluster: %w", err)
	}

	cluster, err := state.DecodeLevel(entry.Value)
	if err != nil {
		return err
	}

	return m.checkCompatibility(cluster)
}

// planLevel returns the highest level that all servers support, or the current level if that is
// higher. supported has the level of each server.
func planLevel(current int, supported []int) int {
	if len(supported) == 0 { // the first server has not registered yet
		return current
	}

	return max(current, slices.Min(supported))
}

// levelInterval is the minimum time between two checks of the level.
const levelInterval = time.Second

// RunLevel raises the level of the cluster while this server leads. It returns an error if this
// server does not support the level, which happens when it was started with an older version
// while an upgrade was completed.
func (m *Manager) RunLevel(ctx context.Context) error {
	const none = -1
	checked := int64(none) // revision at which this server, as the leader, last checked the level
	for {
		if err := wait.Sleep(ctx, levelInterval); err != nil {
			return nil
		}

		snap := m.Cache.Current()
		if snap == nil {
			continue
		}

		if snap.Revision == checked {
			m.Cache.AwaitChange(ctx, checked)
			continue
		}

		cluster, err := snap.ClusterLevel()
		if err != nil {
			return err
		}

		if err := m.checkCompatibility(cluster); err != nil {
			return err
		}

		// A follower keeps polling instead of waiting for a new revision, so that it notices when it becomes the
		// leader.
		if !m.Leadership.IsLeader() {
			checked = none
			continue
		}

		checked = snap.Revision
		if err := m.raiseLevel(ctx); err != nil && ctx.Err() == nil {
			m.Log.Warn("cannot raise the level of the cluster, retrying", "error", err)
			checked = none
		}
	}
}

// readLevels returns the current level of the cluster, and the one that it can have.
func readLevels(t *admission.Txn) (from, to int, err error) {
	cluster, err := t.Snapshot().ClusterLevel()
	if err != nil {
		return 0, 0, err
	}

	var supported []int
	for _, server := range listServers(t) {
		t.Read(server.Key) // a changed level must conflict with this transaction

		// A server without a status counts as level 0, so the level is not raised until it has reported its own.
		supported = append(supported, state.View[*api.Server](server).Status.Level)
	}

	return cluster.Level, planLevel(cluster.Level, supported), nil
}

// raiseTimeout limits one attempt to raise the level.
const raiseTimeout = 5 * time.Second

// raiseLevel raises the level of the cluster if all servers support a higher one.
func (m *Manager) raiseLevel(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, raiseTimeout)
	defer cancel()

	by := state.SystemCaller("level")

	snap := m.Cache.Current()
	if snap == nil {
		return nil
	}

	// Check the cache first, so that a cluster without an upgrade reads nothing from the store.
	from, to, err := readLevels(m.Admission.Begin(snap, by))
	if err != nil || from == to {
		return err
	}

	_, err = m.Admission.Commit(ctx, by, func(t *admission.Txn) (err error) {
		from, to, err = readLevels(t)
		if err != nil || from == to {
			return err
		}

		t.Read(state.LevelKey)
		t.Set(state.LevelKey, state.Marshal(state.Level{Level: to, Server: m.Server, Version: m.Version}))

		return nil
	})
	if err != nil || from == to {
		return err
	}

	m.Log.Info("level of the cluster raised: servers can no longer be downgraded", "from", from, "level", to)

	return nil
}

// checkJoinLevel returns an error if a new server does not support the level of the cluster.
func checkJoinLevel(t *admission.Txn, req pki.JoinRequest) error {
	// If the leader raises the level meanwhile, the join must be checked again.
	t.Read(state.LevelKey)

	cluster, err := t.Snapshot().ClusterLevel()
	if err != nil {
		return err
	}

	if why := explainLevel(req.Level, cluster.Level); why != "" {
		return state.Conflict(api.Conflict, state.Servers.Ref("", req.Name),
			"the cluster is at level %d, but this server supports level %d: %s", cluster.Level, req.Level, why)
	}

	return nil
}

// explainLevel returns why a server that supports level cannot be part of a cluster at clusterLevel,
// or "" if it can. During an upgrade, servers may differ by one level.
func explainLevel(level, clusterLevel int) string {
	switch {
	case level < clusterLevel:
		return "this server's version is too old for the cluster: install the version of the other servers; " +
			"the only way back to an older version is to restore a snapshot that it made"
	case level > clusterLevel+1:
		return "this server's version is too new for the cluster: first upgrade all servers to a version in between"
	}

	return ""
}
