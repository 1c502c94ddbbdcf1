package server

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestDowntimeNamesItsCause(t *testing.T) {
	for name, test := range map[string]struct {
		file  string
		after time.Duration
		want  string
	}{
		"upgrade":   {file: `{"boot_id":"this","has_stopped":true}`},
		"long stop": {file: `{"boot_id":"this","has_stopped":true}`, after: time.Hour, want: "has stopped"},
		"kill":      {file: `{"boot_id":"this"}`, want: "killed"},
		"reboot":    {file: `{"boot_id":"other","has_stopped":true}`, want: "rebooted"},
		"power cut": {file: `{"boot_id":"other"}`, want: "lost power"},
		"damage":    {file: `{"boot`, after: time.Hour},
	} {
		path := filepath.Join(t.TempDir(), lastRunFile)
		if err := os.WriteFile(path, []byte(test.file), 0o600); err != nil {
			t.Fatal(err)
		}

		got := "none"
		if p := findDowntime(path, "this", time.Now().Add(test.after)); p != nil {
			got = p.Message
		}

		if want := cmp.Or(test.want, "none"); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}
