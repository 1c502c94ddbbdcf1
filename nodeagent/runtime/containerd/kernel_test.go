//go:build linux

package containerd

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRaiseSharedLimits(t *testing.T) {
	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, "fs/inotify"), 0o755); err != nil {
		t.Fatal(err)
	}

	instances := filepath.Join(dir, "fs/inotify/max_user_instances")
	watches := filepath.Join(dir, "fs/inotify/max_user_watches")
	for path, text := range map[string]string{instances: "128\n", watches: "2000000\n"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	if err := raiseSharedLimits(dir); err != nil {
		t.Fatal(err)
	}

	for path, want := range map[string]string{instances: "65536", watches: "2000000\n"} {
		if b, err := os.ReadFile(path); err != nil || string(b) != want {
			t.Errorf("%s: %q %v, want %q", path, b, err, want)
		}
	}
}
