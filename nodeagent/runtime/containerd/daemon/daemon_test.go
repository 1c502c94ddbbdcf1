//go:build linux

package daemon

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"
)

// TestTwoDaemonsShareNothing: every path in a configuration is below the
// daemon's own directories.
func TestTwoDaemonsShareNothing(t *testing.T) {
	c := Config{DataDir: "/var/lib/w1", RunDir: "/run/w1"}
	b := c.toml()
	paths := 0
	for line := range strings.Lines(string(b)) {
		key, value, _ := strings.Cut(line, ` = "`)
		if value == "" || strings.Contains(key, ".timeout.") {
			continue
		}

		paths++

		value = strings.Trim(value, "\"\n")
		if !strings.HasPrefix(value, c.DataDir) && !strings.HasPrefix(value, c.RunDir) {
			t.Errorf("got %q, want a path in the daemon's directories", line)
		}
	}

	if paths != 6 || !bytes.Contains(b, []byte("imports = []")) {
		t.Errorf("got %d paths, want 6 and no imports, in\n%s", paths, b)
	}
}

func TestPrepareRefuses(t *testing.T) {
	for want, c := range map[string]Config{
		"must be absolute": {DataDir: "/d", RunDir: "r"},
		"too long":         {DataDir: "/d", RunDir: filepath.Join("/tmp", strings.Repeat("x", 60))},
	} {
		t.Run(want, func(t *testing.T) {
			if _, err := c.Prepare(); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%+v: got %v, want %q", c, err, want)
			}
		})
	}

	if err := Main(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "--config") {
		t.Errorf("got %v, want an error about --config", err)
	}
}
