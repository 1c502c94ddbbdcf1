//go:build linux

package volume

import (
	"crypto/rand"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

func TestCopiesAreCountedApartFromVolumes(t *testing.T) {
	s := &Store{cfg: Config{DataDir: t.TempDir()}}
	data := make([]byte, 1<<20)
	_, _ = rand.Read(data) // never fails

	paths := []string{s.image("db"), s.scratch() + "/pod/tmp", s.shadow("db"), s.movingImage("new"), s.image("test")}
	for _, path := range paths {
		if err := atomicfile.WriteVolatile(path, data); err != nil {
			t.Fatal(err)
		}
	}

	volumes, copies := s.CountAllocated(t.Context(), map[string]bool{"test": true})
	if volumes>>20 != 2 || copies>>20 != 3 {
		t.Errorf("got %d bytes of volumes and %d of copies, want 2 and 3 MiB", volumes, copies)
	}
}
