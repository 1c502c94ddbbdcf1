package etcd

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// memberFiles has the contents of a member's files by their paths in its directory.
type memberFiles map[string][]byte

const (
	dbFile  = "member/snap/db"
	walFile = "member/wal/0000000000000000-0000000000000000.wal"
)

// writeAndStop starts the member in dir, writes values, and returns its files after it has stopped.
func writeAndStop(t *testing.T, dir string, values int) memberFiles {
	t.Helper()

	conf := etcdConfig(t, dir)
	conf.NoSync = true
	s := openEtcdWith(t, conf)

	for i := range values {
		retry(t, "write", func() error {
			_, err := s.Commit(
				t.Context(),
				store.Txn{Then: []store.Op{store.Put(fmt.Sprint("/", i), []byte("precious"))}},
			)

			return err
		})
	}

	closeErr := s.Close()
	db, dbErr := os.ReadFile(filepath.Join(dir, dbFile))
	log, logErr := os.ReadFile(filepath.Join(dir, walFile))

	if err := errors.Join(closeErr, dbErr, logErr); err != nil {
		t.Fatal(err)
	}

	return memberFiles{dbFile: db, walFile: log[:256<<10]} // the rest of the log is reserved space
}

// newConfig writes the files to a new directory, and returns the configuration of their member.
func (files memberFiles) newConfig(t *testing.T) Config {
	t.Helper()

	conf := etcdConfig(t, t.TempDir())
	conf.NoSync = true
	conf.HasStarted = true
	conf.CheckValue = func(e store.Entry) error {
		if string(e.Value) != "precious" {
			return errors.New("wrong value")
		}

		return nil
	}

	for name, content := range files {
		path := filepath.Join(conf.Dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600)); err != nil {
			t.Fatal(err)
		}
	}

	return conf
}

// TestDamagedMemberDoesNotStart checks that damage is an error that names the file, and neither a panic
// nor a new, empty store.
func TestDamagedMemberDoesNotStart(t *testing.T) {
	markSlow(t)

	dir := t.TempDir()
	early := writeAndStop(t, dir, 3)
	intact := writeAndStop(t, dir, 220) // the log now has a snapshot

	db := intact[dbFile]
	log := intact[walFile]
	garbage := bytes.Repeat([]byte("garbage "), 4096)
	flip := func(content []byte) []byte { return bytes.ReplaceAll(content, []byte("precious"), []byte("precioux")) }

	for name, c := range map[string]struct {
		files memberFiles
		want  string
	}{
		"nothing is left":      {memberFiles{}, "db is missing"},
		"database missing":     {memberFiles{walFile: log}, "db is missing"},
		"database empty":       {memberFiles{dbFile: nil, walFile: log}, "db is missing or empty"},
		"database truncated":   {memberFiles{dbFile: db[:3*os.Getpagesize()], walFile: log}, "db is damaged"},
		"database garbage":     {memberFiles{dbFile: garbage, walFile: log}, "db is damaged"},
		"value changed":        {memberFiles{dbFile: flip(db), walFile: log}, "wrong value"},
		"database rolled back": {memberFiles{dbFile: early[dbFile], walFile: log}, "log begins after"},
		"log missing":          {memberFiles{dbFile: db}, "wal is missing"},
		"log zeroed":           {memberFiles{dbFile: db, walFile: make([]byte, len(log))}, "wal is unreadable"},
		"log garbage":          {memberFiles{dbFile: db, walFile: garbage}, "wal is unreadable"},
		"log changed":          {memberFiles{dbFile: db, walFile: flip(log)}, "wal is unreadable"},
		"log truncated":        {memberFiles{dbFile: db, walFile: log[:4000]}, "but the database has"},
	} {
		_, err := Open(t.Context(), c.files.newConfig(t))
		if !errors.Is(err, store.ErrDamaged) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want damage with %q", name, err, c.want)
		}
	}

	// A crash can tear the last write of the log. etcd does not read its snap files.
	torn := append(bytes.Clone(bytes.TrimRight(log, "\x00")), make([]byte, 7)...)
	torn = append(torn[:len(torn)/8*8], 200, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3)
	harmless := memberFiles{dbFile: db, walFile: torn, "member/snap/0000000000000002-00000000000000c9.snap": garbage}

	if _, err := openEtcdWith(t, harmless.newConfig(t)).Get(t.Context(), "/219"); err != nil {
		t.Errorf("after harmless damage: %v", err)
	}

	t.Run("the leader remembers more", func(t *testing.T) {
		conf := intact.newConfig(t)
		conf.Log = nil
		receiveCommitBeyondLog(t, conf)

		if _, err := Open(t.Context(), conf); !errors.Is(err, store.ErrDamaged) {
			t.Errorf("got %v, want damage", err)
		}

		conf.singleMember = true
		if err := conf.checkData(); err != nil {
			t.Errorf("a recovery is refused: %v", err)
		}
	})
}

// TestFollowerThatAppliedBeforeItLoggedStarts gives a follower a database with entries that it has
// neither logged nor acknowledged, as a crash can.
func TestFollowerThatAppliedBeforeItLoggedStarts(t *testing.T) {
	markSlow(t)

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()

	put := func(s *Embedded, key string) {
		t.Helper()

		retry(t, "write "+key, func() error {
			_, err := s.Commit(ctx, store.Txn{Then: []store.Op{store.Put(key, []byte("precious"))}})
			return err
		})
	}

	cert, key := selfSigned(t)
	configs := configureThree(t, cert, key)
	stores := openTogether(ctx, t, configs...)
	follower := configs[2]

	closeAll(t, stores[2])
	put(stores[0], "/missed")
	closeAll(t, stores[:2]...)

	db, dbErr := os.ReadFile(DatabasePath(configs[0].Dir))
	log, logErr := os.ReadFile(filepath.Join(follower.Dir, walFile))

	if err := errors.Join(dbErr, logErr, os.WriteFile(DatabasePath(follower.Dir), db, 0o600)); err != nil {
		t.Fatal(err)
	}

	recovery := follower
	recovery.singleMember = true
	truncated := memberFiles{dbFile: db, walFile: log[:256<<10]}.newConfig(t)

	for name, conf := range map[string]Config{"recovery": recovery, "truncated file": truncated} {
		if err := conf.checkData(); !errors.Is(err, store.ErrDamaged) {
			t.Errorf("%s: got %v, want damage", name, err)
		}
	}

	restarted := openTogether(ctx, t, configs[0], follower)[1]
	put(restarted, "/later")

	for _, key := range []string{"/missed", "/later"} {
		retry(t, "read "+key, func() error {
			_, err := restarted.Get(ctx, key)
			return err
		})
	}
}

// receiveCommitBeyondLog gives raft, with the log of a member, the heartbeat that a leader sends to a
// member whose disk was rolled back.
func receiveCommitBeyondLog(t *testing.T, conf Config) {
	t.Helper()

	node, err := raft.NewRawNode(&raft.Config{
		ID:              1,
		ElectionTick:    10,
		HeartbeatTick:   1,
		MaxInflightMsgs: 1,
		Storage:         raft.NewMemoryStorage(),
		Logger:          etcdserver.NewRaftLoggerZap(conf.newMemberLog()),
	})
	if err != nil {
		t.Fatal(err)
	}

	defer func() { _ = recover() }()

	err = node.Step(&raftpb.Message{
		Type:   raftpb.MsgHeartbeat.Enum(),
		From:   new(uint64(2)),
		Term:   new(uint64(1)),
		Commit: new(uint64(100)),
	})
	t.Fatalf("raft has not panicked, and returned %v", err)
}

// TestRestoresNeverShareRevisions restores snapshots a second apart, while the store writes 100,000
// revisions a second.
func TestRestoresNeverShareRevisions(t *testing.T) {
	now := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	snapshots := []int64{42}
	highest := int64(5000)

	for _, restored := range []int{0, 0, 1, 1, 0, 4} {
		first := snapshots[restored] + chooseBump(snapshots[restored], now)
		if first <= highest {
			t.Fatalf("snapshot %d continues at %d, but %d was used", restored, first, highest)
		}

		snapshots = append(snapshots, first+10)
		highest = first + 100_000
		now = now.Add(time.Second)
	}

	for _, clock := range []time.Time{time.Unix(20, 0), now.AddDate(300, 0, 0)} {
		if bump := chooseBump(42, clock); bump < 1e9 || bump >= 1<<53 {
			t.Errorf("at %s the bump is %d, want one from 10^9 to 2^53", clock, bump)
		}
	}

	wrongClock := time.Unix(0, 0)
	if a, b := chooseBump(highest, wrongClock), chooseBump(highest, wrongClock); a == b || min(a, b) < 1e9 {
		t.Errorf("with a wrong clock the bumps are %d and %d, want different ones of at least 10^9", a, b)
	}
}

// progress describes the files of a member by indexes of log entries.
type progress struct {
	applied   uint64 // last entry in the database
	snapshot  uint64 // the log begins after it
	logged    uint64 // last entry in the log; 0: there is no log
	committed uint64
}

// newConfig writes the files without running etcd, and returns the configuration of their member, whose ID is 0.
func (p progress) newConfig(t *testing.T) Config {
	t.Helper()

	check := func(errs ...error) {
		t.Helper()

		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}

	conf := etcdConfig(t, t.TempDir())
	check(os.MkdirAll(datadir.ToSnapDir(conf.Dir), 0o700))

	db, err := bbolt.Open(DatabasePath(conf.Dir), 0o600, &bbolt.Options{NoSync: true, NoGrowSync: true})
	check(err)
	check(db.Update(func(tx *bbolt.Tx) error {
		meta, err := tx.CreateBucket(schema.Meta.Name())
		check(err)

		return meta.Put(schema.MetaConsistentIndexKeyName, binary.BigEndian.AppendUint64(nil, p.applied))
	}), db.Close())

	if p.logged == 0 {
		return conf
	}

	// The default reserves 128 MB. Parallel tests do not run meanwhile.
	defer func(size int64) { wal.SegmentSizeBytes = size }(wal.SegmentSizeBytes)

	wal.SegmentSizeBytes = 4096

	log, err := wal.Create(zap.NewNop(), datadir.ToWALDir(conf.Dir), nil)
	check(err)
	log.SetUnsafeNoFsync()

	var entries []*raftpb.Entry
	for i := range p.logged {
		entries = append(entries, &raftpb.Entry{Index: new(i + 1)})
	}

	check(
		log.Save(&raftpb.HardState{Commit: &p.committed}, entries),
		log.SaveSnapshot(&walpb.Snapshot{Index: &p.snapshot, Term: new(uint64(0)), ConfState: &raftpb.ConfState{}}),
		log.Close(),
	)

	return conf
}

// Each file is intact, but the member would vote without writes that it has acknowledged.
func TestMemberThatHasLostWritesDoesNotStart(t *testing.T) {
	intact := progress{applied: 5, snapshot: 3, logged: 5, committed: 5}.newConfig(t)
	if err := intact.checkData(); err != nil {
		t.Fatalf("intact member: got %v, want no error", err)
	}

	rolledBack := intact
	rolledBack.Log = nil
	receiveCommitBeyondLog(t, rolledBack)

	for want, conf := range map[string]Config{
		"db is missing":        memberFiles{}.newConfig(t),
		"wal is missing":       progress{applied: 5}.newConfig(t),
		"the database has 5":   progress{applied: 5, logged: 4, committed: 4}.newConfig(t),
		"5 is committed":       progress{applied: 4, logged: 4, committed: 5}.newConfig(t),
		"log begins after 3":   progress{applied: 2, snapshot: 3, logged: 5, committed: 5}.newConfig(t),
		"rollback of its disk": rolledBack,
	} {
		conf.PeerListen = "invalid" // so that etcd does not start if the damage is missed

		_, err := Open(t.Context(), conf)
		if !errors.Is(err, store.ErrDamaged) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want damage with %q", err, want)
		}
	}
}
