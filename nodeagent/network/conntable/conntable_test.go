//go:build linux

package conntable

import (
	"os"
	"path/filepath"
	"testing"
)

func TestClosedConnectionsLeaveAHalfFullTableSooner(t *testing.T) {
	for name, c := range map[string]struct {
		size, count, seconds string
		want                 uint32
	}{
		"below half":           {"1000", "499", "120", 120},
		"half full":            {"1000", "500", "120", ShortTimeWait},
		"already shorter":      {"1000", "900", "3", 3},
		"module is not loaded": {"", "", "120", 120},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()

			values := map[string]string{"nf_conntrack_max": c.size, "nf_conntrack_count": c.count, timeWait: c.seconds}
			for file, value := range values {
				if err := os.WriteFile(filepath.Join(dir, file), []byte(value+"\n"), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			if _, err := shortenTimeWait(dir); err != nil {
				t.Fatal(err)
			}

			if got := read(dir, timeWait); got != c.want {
				t.Errorf("closed connections stay for %d s, want %d", got, c.want)
			}
		})
	}
}
