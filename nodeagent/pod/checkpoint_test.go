package pod

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCheckpointDir(t *testing.T) {
	d := CheckpointDir(filepath.Join(t.TempDir(), "pods"))
	if got, err := d.Load(); err != nil || len(got) != 0 {
		t.Errorf("a missing directory returns %v, %v, want nothing", got, err)
	}

	for _, uid := range []string{"a", "b"} {
		if err := d.Save(uid, []byte("1"+uid)); err != nil {
			t.Fatal(err)
		}
	}

	if err := d.Save("a", []byte("2a")); err != nil {
		t.Fatal(err)
	}

	if err := d.Delete("b"); err != nil {
		t.Fatal(err)
	}

	if err := d.Delete("b"); err != nil {
		t.Errorf("deleting twice: %v", err)
	}

	if err := os.WriteFile(filepath.Join(string(d), ".c.json-123"), []byte("half"), 0o600); err != nil {
		t.Fatal(err)
	}

	got, err := d.Load()
	if err != nil || len(got) != 1 || string(got["a"]) != "2a" {
		t.Errorf("loaded %q, %v, want only 2a", got, err)
	}
}
