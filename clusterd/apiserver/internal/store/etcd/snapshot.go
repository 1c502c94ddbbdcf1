package etcd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.uber.org/zap"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/boltfile"
)

var _ store.Snapshotter = (*Embedded)(nil)

// Snapshot writes the whole store at one revision, followed by its SHA-256. Use Restore to
// read it.
func (s *Embedded) Snapshot(ctx context.Context, w io.Writer) error {
	r, err := s.kv.Snapshot(ctx)
	if err != nil {
		return wrap("snapshot", err)
	}
	defer r.Close()

	if _, err := io.Copy(w, r); err != nil {
		return wrap("snapshot", err)
	}

	return nil
}

// chooseBump returns what a restore adds to the revision of a snapshot, so that the new revision is the Unix time in
// microseconds. A store makes less than one revision per microsecond, so no revision is used again: neither one from
// after the snapshot, nor one from after another restore.
func chooseBump(revision int64, now time.Time) int64 {
	// An unset clock would reuse revisions. One far ahead would exceed the 2^53 that JavaScript can count.
	isPlausible := now.Year() >= 2026 && now.Year() < 2200
	if bump := now.UnixMicro() - revision; bump > 0 && isPlausible {
		return bump
	}

	// This clock is wrong, or that of an earlier restore was. A random bump keeps the restores of one snapshot apart.
	const least, spread = 1e9, 1e13

	return least + rand.Int64N(spread)
}

// Restore creates the data directory of a single-member cluster from a snapshot at a revision. Watches
// that started earlier have to list again.
func Restore(path string, revision int64, c Config) error {
	url := peerURL(c.PeerAddress)

	err := snapshot.NewV3(zap.New(logCore{log: c.logger()})).Restore(snapshot.RestoreConfig{
		SnapshotPath:        path,
		Name:                c.Name,
		OutputDataDir:       c.Dir,
		PeerURLs:            []string{url},
		InitialCluster:      c.Name + "=" + url,
		InitialClusterToken: embed.NewConfig().InitialClusterToken,
		RevisionBump:        uint64(chooseBump(revision, time.Now())),
		MarkCompacted:       true,
	})
	if err != nil {
		return fmt.Errorf("restore the store: %w", err)
	}

	return nil
}

// InspectSnapshot returns the revision and the number of keys of a snapshot.
func (*Embedded) InspectSnapshot(path string) (revision int64, keys int, err error) {
	// A running server works from its cache, so only this finds damage that has happened since its start. Snapshots
	// that no restore accepts would otherwise push out the good ones.
	err = boltfile.Read(
		path,
		func(tx *bbolt.Tx) error { return readHistory(tx, func(store.Event) error { return nil }) },
	)
	if damage, isDamaged := errors.AsType[*boltfile.DamagedError](err); isDamaged { // its path is that of a copy
		return 0, 0, fmt.Errorf(`%w: %w: follow the runbook "A damaged store" in the troubleshooting guide`,
			store.ErrDamaged, damage.Cause)
	}

	st, err := snapshot.NewV3(zap.NewNop()).Status(filepath.Clean(path))
	if err != nil {
		return 0, 0, fmt.Errorf("read the snapshot: %w", err)
	}

	return st.Revision, st.TotalKey, nil
}

// Recover makes the member with the data of c the only member of its cluster. It is the
// last resort when most members are lost. Writes that this member has not received are
// lost, too. As after a restore, their revisions are not used again, and watches have to list again.
func Recover(ctx context.Context, c Config) error {
	c.singleMember = true

	s, err := Open(ctx, c)
	if err != nil {
		return err
	}

	revision, err := s.Revision(ctx)
	if err := errors.Join(err, s.Close()); err != nil {
		return err
	}

	if err := c.skipTo(revision + chooseBump(revision, time.Now())); err != nil {
		return fmt.Errorf("advance the revision of the store: %w", err)
	}

	// This file marks a member whose log is shorter than its leader remembers, and keeps it from starting. No such
	// leader is left.
	return atomicfile.Remove(lostWritesPath(c.Dir))
}

// skipTo makes a stopped member continue at a revision, without the history before it. It writes what etcdutl
// writes for --bump-revision and --mark-compacted.
func (c Config) skipTo(revision int64) error {
	log := zap.New(logCore{log: c.logger()})
	db := backend.NewDefaultBackend(log, DatabasePath(c.Dir))

	tx := db.BatchTx()
	tx.LockOutsideApply()
	tx.UnsafePut(schema.Key, mvcc.RevToBytes(mvcc.Revision{Main: revision}, mvcc.NewRevBytes()), []byte{})
	mvcc.UnsafeSetScheduledCompact(tx, revision)
	tx.Unlock()

	db.ForceCommit()

	// The log does not have this change, so members that join must get the database instead of the log.
	return errors.Join(skipAppliedEntries(log, c.Dir, db), db.Close())
}
