package frozen

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	"google.golang.org/protobuf/encoding/protowire"
)

// Snapshot is the part that has the store.
const Snapshot = "cluster.snap"

// SavedAt returns the time of the snapshot.
func (a *Archive) SavedAt(t testing.TB) time.Time {
	t.Helper()

	var header struct {
		CreatedAt time.Time `json:"created_at"`
	}

	if err := json.Unmarshal(a.ReadSnapshot(t, "snapshot.json"), &header); err != nil {
		t.Fatal(err)
	}

	return header.CreatedAt
}

// SleepUntilSaved sets the clock of a synctest bubble to a second after the snapshot. Call it before anything has a
// timer, because that would fire for decades.
func (a *Archive) SleepUntilSaved(t testing.TB) {
	t.Helper()

	time.Sleep(time.Until(a.SavedAt(t).Add(time.Second)))
}

// ReadSnapshot returns a file in the snapshot.
func (a *Archive) ReadSnapshot(t testing.TB, name string) []byte {
	t.Helper()

	files, err := unpackTar(bytes.NewReader(a.Read(t, Snapshot)))
	if err != nil || files[name] == nil {
		t.Fatalf("the snapshot of %s has no %s (error %v)", a.Commit, name, err)
	}

	return files[name].Data
}

// Entry is a key of the store, with the revision of its last write.
type Entry struct {
	Key      string
	Value    []byte
	Revision int64
}

// ListEntries returns the entries of the snapshot whose keys have a prefix, oldest first.
//
// It does not use etcd, whose hundreds of packages would add seconds to the link time of each test.
func (a *Archive) ListEntries(t testing.TB, prefix string) []Entry {
	t.Helper()

	path := filepath.Join(t.TempDir(), "store.db")
	if err := os.WriteFile(path, a.ReadSnapshot(t, "store.db"), 0o600); err != nil {
		t.Fatal(err)
	}

	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()

	entries := map[string]Entry{}

	// etcd's bucket has each change under its revision: two numbers of 8 bytes with a separator, and t for a deletion.
	err = db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte("key")).ForEach(func(revision, change []byte) error {
			key, value, err := decodeChange(change)

			if isDeletion := len(revision) > 17; isDeletion {
				delete(entries, string(key))
			} else if bytes.HasPrefix(key, []byte(prefix)) {
				entries[string(key)] = Entry{string(key), bytes.Clone(value), int64(binary.BigEndian.Uint64(revision))}
			}

			return err
		})
	})
	if err != nil {
		t.Fatalf("read the store of %s: %v", a.Commit, err)
	}

	return slices.SortedFunc(maps.Values(entries), func(a, b Entry) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Key, b.Key))
	})
}

// decodeChange returns two fields of etcd's message KeyValue.
func decodeChange(message []byte) (key, value []byte, err error) {
	const keyField, valueField = 1, 5

	for len(message) > 0 {
		field, _, size := protowire.ConsumeField(message)
		if size < 0 {
			return nil, nil, protowire.ParseError(size)
		}

		switch content := message[protowire.SizeTag(field):size]; field {
		case keyField:
			key, _ = protowire.ConsumeBytes(content)
		case valueField:
			value, _ = protowire.ConsumeBytes(content)
		}

		message = message[size:]
	}

	return key, value, nil
}

// FillStore writes the entries of the snapshot to an empty store, given by its method Commit. They keep their
// revisions, because objects refer to these.
//
// Txn is apiserver.StoreTxn. This package cannot name it, because the tests of the API server import this package.
func FillStore[Txn any](t testing.TB, a *Archive, commit func(context.Context, Txn) (int64, error)) {
	t.Helper()

	type op struct {
		Key    string
		Value  []byte
		Delete bool
	}

	var revision int64

	write := func(ops ...op) {
		var txn Txn

		encoded, err := json.Marshal(map[string][]op{"Then": ops})
		if err == nil {
			err = json.Unmarshal(encoded, &txn)
		}

		if err == nil {
			revision, err = commit(t.Context(), txn)
		}

		if err != nil {
			t.Fatalf("fill a store with the entries of %s: %v", a.Commit, err)
		}
	}

	byRevision := map[int64][]op{}
	for _, e := range a.ListEntries(t, "") {
		byRevision[e.Revision] = append(byRevision[e.Revision], op{Key: e.Key, Value: e.Value})
	}

	// The filler takes the revisions whose writes were overwritten or deleted. An empty store has the revision 1.
	const filler = "/filler"

	revision = 1

	for _, next := range slices.Sorted(maps.Keys(byRevision)) {
		for revision < next-1 {
			write(op{Key: filler, Value: []byte("{}")})
		}

		write(byRevision[next]...)
	}

	write(op{Key: filler, Delete: true})
}
