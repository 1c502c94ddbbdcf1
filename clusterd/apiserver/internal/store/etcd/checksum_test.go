package etcd

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"google.golang.org/protobuf/proto"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/etcdtest"
)

const (
	checkedKey   = "/c/apps/default/web"
	checkedValue = `{"effective":{"replicas":2}}`
)

func TestEveryChangedByteIsNoticed(t *testing.T) {
	intact := []byte(checkedKey + addChecksum(checkedKey, []byte(checkedValue)))

	for i := range intact {
		for b := range 256 {
			stored := bytes.Clone(intact)
			stored[i] = byte(b)

			got, err := verifyChecksum(
				store.Entry{Key: string(stored[:len(checkedKey)]), Value: stored[len(checkedKey):]},
			)

			if isIntact := stored[i] == intact[i]; isIntact && string(got.Value) != checkedValue {
				t.Fatalf("got %q (error %v), want %s", got.Value, err, checkedValue)
			} else if !isIntact && err == nil {
				t.Fatalf("%q is accepted", stored)
			}
		}
	}
}

func TestValuesWithoutChecksumStayValid(t *testing.T) {
	for name, value := range map[string]string{
		"of an earlier build":          checkedValue,
		"with white space of its user": `{"spec":{` + strings.Repeat("\t\n", checksumSize) + `}}`,
		"written with etcdctl":         checkedValue + "\n",
		"empty":                        "",
	} {
		got, err := verifyChecksum(store.Entry{Key: checkedKey, Value: []byte(value)})
		if err != nil || string(got.Value) != value {
			t.Errorf("%s: got %q (error %v), want it unchanged", name, got.Value, err)
		}
	}
}

// A server that knows no checksums gets the stored bytes.
func TestChecksumChangesNoValueForOlderServers(t *testing.T) {
	var compact bytes.Buffer

	err := json.Compact(&compact, []byte(addChecksum(checkedKey, []byte(checkedValue))))
	if err != nil || compact.String() != checkedValue {
		t.Errorf("got the JSON %s (error %v), want %s", &compact, err, checkedValue)
	}

	if encrypted := "{\x80\x01}"; addChecksum("/c/.keys", []byte(encrypted)) != encrypted {
		t.Error("a value that is no JSON has changed")
	}
}

// changeValue writes an entry, and then changes one of its bytes in etcd. It returns the revision before that.
func changeValue(t *testing.T, s *tree) (before int64) {
	t.Helper()

	retry(t, "write", func() (err error) {
		before, err = s.Commit(t.Context(), store.Txn{Then: []store.Op{store.Put(checkedKey, []byte(checkedValue))}})
		return err
	})

	if got, err := s.Get(t.Context(), checkedKey); err != nil || string(got.Value) != checkedValue {
		t.Fatalf("got %q (error %v), want %s", got.Value, err, checkedValue)
	}

	changed := strings.Replace(addChecksum(checkedKey, []byte(checkedValue)), "2", "0", 1)
	if _, err := s.keys.Put(t.Context(), s.objects+checkedKey, changed); err != nil {
		t.Fatal(err)
	}

	return before
}

func requireFailingReads(t *testing.T, s store.Store, before int64, want error) {
	t.Helper()

	errs := map[string]error{}
	_, errs["Get"] = s.Get(t.Context(), checkedKey)
	_, errs["List"] = s.List(t.Context(), store.Range{Prefix: "/c/"})

	for batch, err := range s.Watch(t.Context(), "/c/", before) {
		if errs["Watch"] = err; err != nil || len(batch.Events) > 0 {
			break
		}
	}

	for read, err := range errs {
		if !errors.Is(err, want) || !strings.Contains(err.Error(), checkedKey) {
			t.Errorf("%s: got %v, want %q with the key", read, err, want)
		}
	}
}

func TestChangedValueIsNeverRead(t *testing.T) {
	markSlow(t)

	conf := etcdConfig(t, t.TempDir())
	conf.NoSync = true
	s := openEtcdWith(t, conf)

	requireFailingReads(t, s, changeValue(t, &s.tree), store.ErrDamaged)

	var saved bytes.Buffer

	path := filepath.Join(t.TempDir(), "snapshot")
	if err := errors.Join(
		s.Snapshot(t.Context(), &saved),
		os.WriteFile(path, saved.Bytes(), 0o600),
		s.Close(),
	); err != nil {
		t.Fatal(err)
	}

	errs := map[string]error{}
	_, _, errs["the snapshot"] = s.InspectSnapshot(path)
	_, errs["the next start"] = Open(t.Context(), conf)

	for what, err := range errs {
		if !errors.Is(err, store.ErrDamaged) || !strings.Contains(err.Error(), checkedKey) {
			t.Errorf("%s: got %v, want damage with the key", what, err)
		}
	}
}

func TestExternalChangedValueIsNeverRead(t *testing.T) {
	markSlow(t)

	s := openExternal(t, newExternalConfig(etcdtest.Start(t, nil), "s1"))

	requireFailingReads(t, s, changeValue(t, &s.tree), errDamagedMember)
}

func TestChangedRevisionIsDamage(t *testing.T) {
	markSlow(t)

	conf := writeAndStop(t, t.TempDir(), 1).newConfig(t)

	db, err := bbolt.Open(DatabasePath(conf.Dir), 0, nil)
	if err != nil {
		t.Fatal(err)
	}

	err = db.Update(func(tx *bbolt.Tx) error {
		history := tx.Bucket(schema.Key.Name())
		revision, encoded := history.Cursor().Last()

		var change mvccpb.KeyValue

		decodeErr := proto.Unmarshal(encoded, &change)
		change.ModRevision ^= 4
		encoded, encodeErr := proto.Marshal(&change)

		return errors.Join(decodeErr, encodeErr, history.Put(revision, encoded))
	})
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}

	if err := conf.checkData(); !errors.Is(err, store.ErrDamaged) ||
		!strings.Contains(err.Error(), "has the revision") {
		t.Errorf("got %v, want damage of a revision", err)
	}
}
