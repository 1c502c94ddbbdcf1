package snapshot

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

var noKey server.SnapshotKey

// newStore returns the file of the baseline's store.
func newStore(t *testing.T) []byte {
	t.Helper()

	return frozen.Of(t, "99eab551").ReadSnapshot(t, "store.db")
}

// newArchive returns a snapshot of a store, and the keys.json that opens it.
func newArchive(t *testing.T, level int, db []byte) (archive *bytes.Buffer, key server.SnapshotKey) {
	t.Helper()

	set, err := keys.New("test")
	if err != nil {
		t.Fatal(err)
	}

	key.KeysFile = server.KeysPath(t.TempDir())
	if err := set.Save(key.KeysFile); err != nil {
		t.Fatal(err)
	}

	head, err := json.Marshal(server.Snapshot{
		Version: "9.0.0",
		Level:   level,
		SHA256:  fmt.Sprintf("%x", sha256.Sum256(db)),
		Size:    int64(len(db)),
		Sealed:  set.Seal(),
	})
	if err != nil {
		t.Fatal(err)
	}

	archive = new(bytes.Buffer)
	w := tar.NewWriter(archive)
	headErr := w.WriteHeader(&tar.Header{Name: "snapshot.json", Size: int64(len(head))})
	_, err = w.Write(head)
	dbHeadErr := w.WriteHeader(&tar.Header{Name: "store.db", Size: int64(len(db))})
	_, dbErr := w.Write(db)

	if err := errors.Join(headErr, err, dbHeadErr, dbErr, w.Close()); err != nil {
		t.Fatal(err)
	}

	return archive, key
}

func TestSnapshotIsValidOnlyAfterItWasOpened(t *testing.T) {
	path := filepath.Join(t.TempDir(), "nightly.snap")
	archive, key := newArchive(t, api.Level, newStore(t))
	_, otherKey := newArchive(t, api.Level, nil)

	if _, err := writeSnapshot(path, bytes.NewReader(archive.Bytes()), otherKey); err == nil {
		t.Error("a snapshot that its key does not open was saved, want an error")
	}

	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("stat = %v, want that the file does not exist", err)
	}

	if _, err := writeSnapshot(path, archive, key); err != nil {
		t.Fatal(err)
	}

	for name, c := range map[string]struct {
		key            server.SnapshotKey
		isValid, fails bool
	}{
		"its key":     {key: key, isValid: true},
		"no key":      {key: noKey},
		"another key": {key: otherKey, fails: true},
	} {
		if _, isValid, err := inspectSnapshot(path, c.key); isValid != c.isValid || (err != nil) != c.fails {
			t.Errorf("%s: got valid %t and %v, want valid %t and an error: %t", name, isValid, err, c.isValid, c.fails)
		}
	}
}

func TestSnapshotOfLaterVersionIsSavedButNotRestored(t *testing.T) {
	// Both texts have the same length, so the file stays a database.
	otherType := bytes.ReplaceAll(newStore(t), []byte(`"spec":{"size":"16Mi"`), []byte(`"spec":{"size":[1600]`))

	for name, c := range map[string]struct {
		level int
		db    []byte
		want  string
	}{
		"higher level":      {api.Level + 1, nil, "restore it with version 9.0.0 or later"},
		"unreadable object": {api.Level, otherType, "-g99eab551 has stored: decode volume/"},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "nightly.snap")
			archive, key := newArchive(t, c.level, c.db)

			if _, err := writeSnapshot(path, archive, key); err != nil {
				t.Fatal(err)
			}

			dir := filepath.Join(t.TempDir(), "server")
			_, _, inspectErr := inspectSnapshot(path, key)
			_, restoreErr := server.Restore(server.RestoreConfig{
				Config:   server.Config{Name: "s1", Advertise: "127.0.0.1", DataDir: dir},
				Snapshot: path,
				KeysFile: key.KeysFile,
			})

			for _, err := range []error{inspectErr, restoreErr} {
				if err == nil || !strings.Contains(err.Error(), c.want) {
					t.Errorf("got %v, want %q", err, c.want)
				}
			}

			if files, _ := os.ReadDir(dir); len(files) > 0 {
				t.Errorf("the restore has left %v, want nothing", files)
			}
		})
	}
}

func TestInvalidDownloadKeepsPreviousSnapshot(t *testing.T) {
	dir := t.TempDir()

	path := filepath.Join(dir, "nightly.snap")
	if err := os.WriteFile(path, []byte("previous"), 0o600); err != nil {
		t.Fatal(err)
	}

	if _, err := writeSnapshot(path, strings.NewReader("not a snapshot"), noKey); err == nil {
		t.Error("an invalid snapshot was saved, want an error")
	}

	if got, err := os.ReadFile(path); string(got) != "previous" {
		t.Errorf("file = %q (%v), want the previous content", got, err)
	}

	if files, err := os.ReadDir(dir); len(files) != 1 {
		t.Errorf("directory has %v (%v), want only the previous snapshot", files, err)
	}
}

func TestSnapshotNeedsItsDirectory(t *testing.T) {
	path := filepath.Join(t.TempDir(), "unmounted", "nightly.snap")
	if _, err := writeSnapshot(path, strings.NewReader(""), noKey); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("error = %v, want that the directory does not exist", err)
	}
}

func TestSnapshotReplacesOnlyRegularFiles(t *testing.T) {
	link := filepath.Join(t.TempDir(), "stdout")
	if err := os.Symlink("elsewhere", link); err != nil {
		t.Fatal(err)
	}

	for name, path := range map[string]string{"device": os.DevNull, "link": link, "directory": t.TempDir()} {
		t.Run(name, func(t *testing.T) {
			if _, err := writeSnapshot(path, strings.NewReader(""), noKey); !errors.Is(err, errNotRegular) {
				t.Errorf("error = %v, want %v", err, errNotRegular)
			}
		})
	}
}
