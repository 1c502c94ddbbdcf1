package etcd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/protobuf/proto"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/boltfile"
)

// etcd ends the process when it meets a damaged file. If files are missing, it may instead start a new
// cluster. So the files of a member are checked before it starts.

// checkData returns store.ErrDamaged if the member must not start with its files. It changes nothing.
func (c Config) checkData() error {
	err := c.findDamage()

	switch {
	case errors.Is(err, boltfile.ErrInUse):
		return nil // the member runs, so the start fails at its port
	case err == nil, boltfile.IsEnvironmentError(err):
		// A lack of permission or memory is no damage, and must not make an operator discard the files.
		return err
	}

	return fmt.Errorf("%w: %w", store.ErrDamaged, err)
}

// findDamage checks the database, the write-ahead log, and that they belong together.
func (c Config) findDamage() error {
	db := datadir.ToBackendFileName(c.Dir)
	walDir := datadir.ToWALDir(c.Dir)

	applied, err := c.checkDatabase(db)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	hasDatabase := err == nil
	hasLog := wal.Exist(walDir)

	switch {
	case !hasLog && applied == 0 && !c.HasStarted:
		return nil // a new member
	case !hasDatabase:
		return fmt.Errorf("%s is missing or empty", db)
	case !hasLog:
		return fmt.Errorf("the write-ahead log in %s is missing", walDir)
	}

	log, err := readLog(walDir)
	if err != nil {
		return fmt.Errorf("the write-ahead log in %s is unreadable (%w)", walDir, err)
	}

	if log.last < applied && !c.canFetchMissingEntries(log.member) {
		return fmt.Errorf("the write-ahead log in %s ends at entry %d, but the database has %d",
			walDir, log.last, applied)
	}

	// The log is replayed from its last snapshot, so the database must have all entries up to that one.
	if first := log.first; applied < first {
		// The member may have stopped while it replaced its database by the leader's. That is no damage if the
		// received file is intact, because etcd then completes the replacement.
		_, err := c.checkDatabase(filepath.Join(datadir.ToSnapDir(c.Dir), fmt.Sprintf("%016x.snap.db", first)))
		if errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s ends at entry %d, but the write-ahead log begins after %d", db, applied, first)
		}

		if err != nil {
			return err
		}
	}

	// See lostWritesHook. A recovery to a single member accepts that writes are lost.
	if _, err := os.Stat(lostWritesPath(c.Dir)); err == nil && !c.singleMember {
		return fmt.Errorf("%s lacks writes that it has acknowledged, as after a rollback of its disk", c.Dir)
	}

	return nil
}

// canFetchMissingEntries reports whether a crash explains a log that ends before the database. A follower
// that lags applies committed entries while it logs them. It acknowledges them only afterwards, so the
// leader sends them again. A crash does not shorten the log's last file, whose space is reserved.
// So a file below the reserved size was truncated, which is damage.
func (c Config) canFetchMissingEntries(self types.ID) bool {
	members, err := readMembers(DatabasePath(c.Dir))
	isOtherVoter := func(m membership.Member) bool { return m.ID != self && !m.IsLearner }

	// Only another voter can be the leader that sends the entries, and a recovery to a single member leaves none. If
	// the files cannot be read, the short log counts as damage.
	if err != nil || c.singleMember || !slices.ContainsFunc(members, isOtherVoter) {
		return false
	}

	dir := datadir.ToWALDir(c.Dir)

	names, err := fileutil.ReadDir(dir, fileutil.WithExt(".wal"))
	if err != nil || len(names) == 0 {
		return false
	}

	info, err := os.Stat(filepath.Join(dir, names[len(names)-1]))

	return err == nil && info.Size() >= wal.SegmentSizeBytes
}

// checkDatabase reads all of a database, and returns the index of the last entry of the log that it has.
func (c Config) checkDatabase(path string) (applied uint64, err error) {
	err = boltfile.Read(path, func(tx *bbolt.Tx) error {
		if meta := tx.Bucket(schema.Meta.Name()); meta != nil {
			if index := meta.Get(schema.MetaConsistentIndexKeyName); index != nil {
				applied = binary.BigEndian.Uint64(index)
			}
		}

		return readHistory(tx, func(event store.Event) error {
			if event.Deleted || c.CheckValue == nil {
				return nil
			}

			return c.CheckValue(event.Entry)
		})
	})

	return applied, err
}

// readHistory calls visit with the changes that a database has, the oldest first. It fails at a damaged one.
func readHistory(tx *bbolt.Tx, visit func(store.Event) error) error {
	history := tx.Bucket(schema.Key.Name())
	if history == nil {
		return nil
	}

	return history.ForEach(func(revision, encoded []byte) error {
		var change mvccpb.KeyValue
		if err := proto.Unmarshal(encoded, &change); err != nil {
			return err
		}

		event := store.Event{Deleted: mvcc.IsTombstone(revision)}
		at := mvcc.BytesToRev(revision).Main

		// The checksum cannot cover the revision. With a wrong one, this member would skip the transactions that
		// compare it, and differ from the others for good. A restore leaves a change without a key.
		if !event.Deleted && len(change.Key) > 0 && change.ModRevision != at {
			return fmt.Errorf("%q has the revision %d instead of %d", change.Key, change.ModRevision, at)
		}

		var err error

		event.Entry, err = verifyChecksum(store.Entry{Key: string(change.Key), Value: change.Value, Revision: at})
		if err != nil {
			return err
		}

		return visit(event)
	})
}

// logSummary describes a write-ahead log.
type logSummary struct {
	member types.ID // that has written it
	first  uint64   // index of its last snapshot
	last   uint64   // index of its last entry
}

// readLog reads a write-ahead log. Like etcd, it accepts a torn write at the end.
func readLog(dir string) (_ logSummary, err error) {
	defer func() {
		if cause := recover(); cause != nil { // etcd panics if it cannot decode a record
			err = fmt.Errorf("%v", cause)
		}
	}()

	snapshots, err := wal.ValidSnapshotEntries(zap.NewNop(), dir)
	if err != nil {
		return logSummary{}, err
	}

	if len(snapshots) == 0 {
		return logSummary{}, wal.ErrSnapshotNotFound
	}

	snapshot := snapshots[len(snapshots)-1]

	log, err := wal.OpenForRead(zap.NewNop(), dir, snapshot)
	if err != nil {
		return logSummary{}, err
	}
	defer log.Close()

	metadata, state, entries, err := log.ReadAll()
	if err != nil {
		return logSummary{}, err
	}

	var owner etcdserverpb.Metadata
	if err := proto.Unmarshal(metadata, &owner); err != nil {
		return logSummary{}, err
	}

	first := snapshot.GetIndex()
	last := first + uint64(len(entries))

	if last < state.GetCommit() {
		return logSummary{}, fmt.Errorf("it ends at entry %d, but %d is committed", last, state.GetCommit())
	}

	return logSummary{member: types.ID(owner.GetNodeID()), first: first, last: last}, nil
}

// lostWritesPath returns the file that marks a member whose log is shorter than its leader remembers.
func lostWritesPath(dir string) string { return filepath.Join(dir, "lost-writes") }

// lostWritesHook runs when etcd panics. Files that are intact but outdated pass all checks: only the
// leader knows better, and raft panics at each start when it hears from it. The hook records that, so
// that the next start explains it.
type lostWritesHook struct{ dir string }

// OnWrite implements zapcore.CheckWriteHook.
func (h lostWritesHook) OnWrite(entry *zapcore.CheckedEntry, _ []zapcore.Field) {
	if strings.Contains(entry.Message, "Was the raft log corrupted, truncated, or lost?") { // raft has no error value
		_ = atomicfile.Write(lostWritesPath(h.dir), []byte(entry.Message+"\n")) // the next panic tries again
	}

	panic(entry.Message)
}
