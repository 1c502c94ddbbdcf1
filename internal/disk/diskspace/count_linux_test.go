package diskspace

import (
	"crypto/rand"
	"errors"
	"os"
	"testing"
)

func TestHolesAndLinksTakeNoSpace(t *testing.T) {
	dir := t.TempDir()
	data := make([]byte, 1<<20)
	_, _ = rand.Read(data) // never fails

	err := errors.Join(
		os.WriteFile(dir+"/sparse", data, 0o600),
		os.Truncate(dir+"/sparse", 1<<30),
		os.Link(dir+"/sparse", dir+"/hard"),
		os.Symlink("/usr", dir+"/symbolic"),
	)
	if err != nil {
		t.Fatal(err)
	}

	if got := CountAllocated(t.Context(), dir, dir); got>>20 != 1 {
		t.Errorf("got %d bytes, want 1 MiB", got)
	}

	if got := CountAllocated(t.Context(), "/proc", dir); got != 0 {
		t.Errorf("of another file system: got %d bytes, want 0", got)
	}
}
