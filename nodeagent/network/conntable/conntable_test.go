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

func TestOnlyASmallTableIsEnlarged(t *testing.T) {
	for size, want := range map[string]uint32{"8192": minSize, "262144": 262144, "0": 0} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "nf_conntrack_max"), []byte(size), 0o600); err != nil {
			t.Fatal(err)
		}

		if err := enlarge(dir); err != nil {
			t.Fatal(err)
		}

		if got := read(dir, "nf_conntrack_max"); got != want {
			t.Errorf("a table of %s has got the size %d, want %d", size, got, want)
		}
	}
}
