//go:build linux

package backup

import (
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

func TestVolumeWithOnlySocketsIsEmpty(t *testing.T) {
	for name, tc := range map[string]struct {
		types []uint32
		want  bool
	}{
		"nothing":          {nil, true},
		"sockets":          {[]uint32{unix.S_IFSOCK, unix.S_IFSOCK}, true},
		"a file with them": {[]uint32{unix.S_IFSOCK, unix.S_IFREG, unix.S_IFSOCK}, false},
	} {
		dir := t.TempDir()
		for i, kind := range tc.types {
			if err := unix.Mknod(filepath.Join(dir, strconv.Itoa(i)), kind|0o600, 0); err != nil {
				t.Fatal(err)
			}
		}

		a := attempt{worker: &worker{Keeper: New(Config{RunDir: t.TempDir()})}}

		_, tags, err := a.describeFiles(dir)
		if got := slices.Contains(tags, tagEmpty+"=true"); err != nil || got != tc.want {
			t.Errorf("%s: got the tags %q and %v, want empty: %t", name, tags, err, tc.want)
		}
	}
}
