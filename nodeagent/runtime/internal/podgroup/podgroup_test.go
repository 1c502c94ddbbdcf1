//go:build linux

package podgroup

import (
	"os"
	"path/filepath"
	"testing"
)

func TestPodsLeaveProcessesForTheNode(t *testing.T) {
	dir := t.TempDir()
	for name, limit := range map[string]string{"pid_max": "4194304\n", "threads-max": "8000\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(limit), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	if got, err := computePodsProcesses(dir); got != 6000 {
		t.Errorf("got %d (%v), want 6000", got, err)
	}
}
