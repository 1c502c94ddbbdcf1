package migrate

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestFilesOfEarlyVolumesMoveIntoTheContentDirectory(t *testing.T) {
	for name, c := range map[string]struct {
		mode         fs.FileMode
		stored, want []string // directories; want is nil if nothing changes
	}{
		"today's":            {mode: 0o755, stored: []string{"data", "data/a", "fills", "lost+found"}},
		"without lost+found": {mode: 0o755, stored: []string{"data", "data/a", "fills"}},
		"damaged":            {mode: 0o755, stored: []string{"lost+found", "lost+found/#12"}},
		"empty":              {0o777, nil, []string{"data"}},
		"own data directory": {0o700, []string{"data"}, []string{"data", "data/data"}},
		"mode of an app":     {0o755, []string{"a", "data"}, []string{"data", "data/a", "data/data"}},
		"checked":            {0o777, []string{"a", "lost+found"}, []string{"data", "data/a", "lost+found"}},
		"interrupted":        {0o755, []string{movingDir, movingDir + "/a", "data"}, []string{"data", "data/a", "data/data"}},
	} {
		t.Run(name, func(t *testing.T) {
			point := t.TempDir()
			for _, dir := range append(c.stored, ".") {
				_ = os.Mkdir(filepath.Join(point, dir), 0o700) // the root exists

				if err := os.Chmod(filepath.Join(point, dir), c.mode); err != nil {
					t.Fatal(err)
				}
			}

			want := c.want
			if want == nil {
				want = c.stored
			}

			for range 2 {
				if err := UpgradeVolume(point, "data", "fills"); err != nil {
					t.Fatal(err)
				}

				var got []string

				err := fs.WalkDir(os.DirFS(point), ".", func(path string, _ fs.DirEntry, err error) error {
					got = append(got, path)
					return err
				})
				if err != nil || !slices.Equal(got[1:], want) {
					t.Fatalf("got %q (error %v), want %q", got[1:], err, want)
				}
			}

			if info, err := os.Stat(filepath.Join(point, "data")); err == nil && info.Mode().Perm() != c.mode {
				t.Errorf("pods get a directory with the mode %v, want %v", info.Mode().Perm(), c.mode)
			}
		})
	}
}
