package stream

import (
	"archive/tar"
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// TestPackAndUnpack checks that a directory is the same after a copy.
func TestPackAndUnpack(t *testing.T) {
	from := t.TempDir()
	to := t.TempDir()
	if err := os.MkdirAll(filepath.Join(from, "a", "b"), 0o750); err != nil {
		t.Fatal(err)
	}

	for name, mode := range map[string]os.FileMode{"x.txt": 0o644, "a/run": 0o755, "a/b/y": 0o600} {
		if err := os.WriteFile(filepath.Join(from, name), []byte(name), mode); err != nil {
			t.Fatal(err)
		}
	}

	if err := os.Symlink("run", filepath.Join(from, "a", "link")); err != nil {
		t.Fatal(err)
	}

	var b bytes.Buffer

	w := tar.NewWriter(&b)
	if err := pack(w, from, "site"); err != nil {
		t.Fatal(err)
	}

	w.Close()

	root, err := os.OpenRoot(to)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()

	u := unpacker{archive: tar.NewReader(&b), base: "site", notes: t.Output()}
	if err := u.unpack(root, "copy"); err != nil {
		t.Fatal(err)
	}

	for name, mode := range map[string]os.FileMode{"x.txt": 0o644, "a/run": 0o755, "a/b/y": 0o600} {
		got, err := os.ReadFile(filepath.Join(to, "copy", name))
		info, _ := os.Stat(filepath.Join(to, "copy", name))
		if err != nil || string(got) != name || info.Mode() != mode {
			t.Errorf("%s: got content %q and %v (%v), want its name and mode %v", name, got, info, err, mode)
		}
	}

	if link, err := os.Readlink(filepath.Join(to, "copy", "a", "link")); err != nil || link != "run" {
		t.Errorf("target of the link = %q (%v), want run", link, err)
	}
}
