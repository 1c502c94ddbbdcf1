package statefile

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// Temporary files of killed agents must not pile up. They may be large, or contain private keys.
func TestLeftoversAreRemoved(t *testing.T) {
	for name, tc := range map[string]struct {
		change    func(path string) error
		wantFiles int
	}{
		"by a write":   {change: func(path string) error { return Write(path, 1) }, wantFiles: 1},
		"by a removal": {change: Remove},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, "state.json")

			leftover, err := atomicfile.Create(path)
			if err != nil {
				t.Fatal(err)
			}
			defer leftover.Discard()

			if err := tc.change(path); err != nil {
				t.Fatal(err)
			}

			if files, err := os.ReadDir(dir); len(files) != tc.wantFiles {
				t.Errorf("got the files %v (%v), want %d", files, err, tc.wantFiles)
			}
		})
	}
}
