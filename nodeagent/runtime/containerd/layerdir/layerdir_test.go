//go:build linux

package layerdir

import (
	"errors"
	"fmt"
	"os"
	"testing"
)

func TestFileWithHardLinksIsReadOnce(t *testing.T) {
	const size = 1 << 20

	countRead := func() (bytes int) {
		text, err := os.ReadFile("/proc/self/io")
		if _, scanErr := fmt.Sscanf(string(text), "rchar: %d", &bytes); scanErr != nil {
			t.Skipf("the kernel does not count reads: %v", errors.Join(err, scanErr))
		}

		return bytes
	}

	dir := t.TempDir()

	err := os.WriteFile(dir+"/file", make([]byte, size), 0o600)
	for i := range 20 {
		err = errors.Join(err, os.Link(dir+"/file", fmt.Sprint(dir, "/link", i)))
	}

	before := countRead()
	_, sumErr := ComputeChecksum(t.Context(), dir, Content)
	err = errors.Join(err, sumErr, Repair(dir, dir))

	if got := (countRead() - before) / size; err != nil || got != 2 {
		t.Errorf("the file was read %d times (%v), want once for the checksum and once for the repair", got, err)
	}
}
