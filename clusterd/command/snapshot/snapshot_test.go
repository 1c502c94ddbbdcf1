package snapshot

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestInvalidDownloadKeepsPreviousSnapshot(t *testing.T) {
	dir := t.TempDir()

	path := filepath.Join(dir, "nightly.snap")
	if err := os.WriteFile(path, []byte("previous"), 0o600); err != nil {
		t.Fatal(err)
	}

	if _, err := writeSnapshot(path, strings.NewReader("not a snapshot")); err == nil {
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
	if _, err := writeSnapshot(path, strings.NewReader("")); !errors.Is(err, fs.ErrNotExist) {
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
			if _, err := writeSnapshot(path, strings.NewReader("")); !errors.Is(err, errNotRegular) {
				t.Errorf("error = %v, want %v", err, errNotRegular)
			}
		})
	}
}
