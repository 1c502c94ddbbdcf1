//go:build unix

package server

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestChownToDirOwner checks that files that root has written get the owner of the directory.
func TestChownToDirOwner(t *testing.T) {
	testkit.Require(t, testkit.Root)

	dir := t.TempDir()
	if err := os.Chown(dir, 4711, 4712); err != nil {
		t.Fatal(err)
	}

	deep := filepath.Join(dir, "store", "member", "db")
	if err := os.MkdirAll(filepath.Dir(deep), 0o700); err != nil {
		t.Fatal(err)
	}

	if err := os.WriteFile(deep, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	if err := chownToDirOwner(dir); err != nil {
		t.Fatal(err)
	}

	for path := deep; path != filepath.Dir(dir); path = filepath.Dir(path) {
		fi, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}

		if st := fi.Sys().(*syscall.Stat_t); st.Uid != 4711 || st.Gid != 4712 {
			t.Errorf("%s has owner %d:%d, want 4711:4712", path, st.Uid, st.Gid)
		}
	}
}
