package journal

import (
	"os"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

func TestSaveLoadRemove(t *testing.T) {
	dir := t.TempDir() + "/journal"
	if r, err := Load(dir, "a.main.0"); r != nil || err != nil {
		t.Errorf("never started: got %v (%v), want no record", r, err)
	}

	at := time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)

	want := Record{StartedAt: at, Exit: &Exit{Code: 137, At: at.Add(time.Hour)}, OOMAt: at.Add(time.Hour)}
	if err := Save(dir, "a.main.0", want); err != nil {
		t.Fatal(err)
	}

	got, err := Load(dir, "a.main.0")
	if err != nil || !got.StartedAt.Equal(at) || *got.Exit != *want.Exit || !got.OOM() {
		t.Errorf("got %+v (%v), want %+v", got, err, want)
	}

	// A shim was killed before it had committed the next record.
	leftover, err := atomicfile.Create(path(dir, "a.main.0"))
	if err != nil {
		t.Fatal(err)
	}
	defer leftover.Discard()

	for range 2 {
		if err := Remove(dir, "a.main.0"); err != nil {
			t.Error(err)
		}
	}

	if left, _ := os.ReadDir(dir); len(left) != 0 {
		t.Errorf("got the files %v, want none", left)
	}
}

func TestOOM(t *testing.T) {
	end := time.Now()
	for name, c := range map[string]struct {
		record Record
		want   bool
	}{
		"main process":            {Record{Exit: &Exit{137, end}, OOMAt: end.Add(-100 * time.Millisecond)}, true},
		"late notification":       {Record{Exit: &Exit{137, end}, OOMAt: end.Add(100 * time.Millisecond)}, true},
		"a child, then a failure": {Record{Exit: &Exit{1, end}, OOMAt: end.Add(-time.Second)}, true},
		"a child, an hour ago":    {Record{Exit: &Exit{143, end}, OOMAt: end.Add(-time.Hour)}, false},
		"a child, then a success": {Record{Exit: &Exit{0, end}, OOMAt: end.Add(-time.Second)}, false},
		"a child, still running":  {Record{OOMAt: end}, false},
		"killed by a signal":      {Record{Exit: &Exit{137, end}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			if got := c.record.OOM(); got != c.want {
				t.Errorf("OOM = %t, want %t", got, c.want)
			}
		})
	}
}

// TestLoadAfterAPowerCut: a file whose content never reached the disk must not keep the
// node from listing its containers.
func TestLoadAfterAPowerCut(t *testing.T) {
	for name, content := range map[string]string{
		"empty": "",
		"half":  `{"started_at":"2026-`,
		"zeros": "\x00\x00\x00\x00",
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.WriteFile(path(dir, "c1"), []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}

			if r, err := Load(dir, "c1"); err != nil || r == nil || r.Exit != nil {
				t.Errorf("got %+v (%v), want a record without an exit", r, err)
			}
		})
	}
}
