package pod

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

func TestCheckpointDirs(t *testing.T) {
	d := CheckpointDirs{Disk: filepath.Join(t.TempDir(), "pods"), Memory: filepath.Join(t.TempDir(), "pods")}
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

	if err := os.WriteFile(filepath.Join(d.Disk, ".c.json-123"), []byte("half"), 0o600); err != nil {
		t.Fatal(err)
	}

	got, err := d.Load()
	if err != nil || len(got) != 1 || string(got["a"]) != "2a" {
		t.Errorf("loaded %q, %v, want only 2a", got, err)
	}
}

func TestSavedPodsHaveTheAddressOfTheirRecord(t *testing.T) {
	d := CheckpointDirs{Disk: t.TempDir(), Memory: t.TempDir()}

	for uid, data := range map[string]string{
		"a": `{"pod": {"meta": {"uid": "a"}}, "record": {"status": {"ip": "10.244.0.2"}}}`,
		"b": "damaged",
	} {
		if err := d.Save(uid, []byte(data)); err != nil {
			t.Fatal(err)
		}
	}

	if got := ListSavedPods(d); len(got) != 1 || got[0].Status.IP != "10.244.0.2" {
		t.Errorf("got %+v, want only pod a with its address", got)
	}
}

func TestVolatileCheckpointLastsUntilAReboot(t *testing.T) {
	d := CheckpointDirs{Disk: t.TempDir(), Memory: t.TempDir()}
	reboot := func(string, []byte) error { return os.RemoveAll(d.Memory) }
	remove := func(uid string, _ []byte) error { return d.Delete(uid) }

	for i, step := range []struct {
		do            func(uid string, checkpoint []byte) error
		content, want string
	}{
		{d.Save, "running", "running"},
		{d.SaveVolatile, "ready", "ready"},
		{reboot, "", "running"},
		{d.SaveVolatile, "ready", "ready"},
		{d.Save, "stopping", "stopping"},
		{d.SaveVolatile, "draining", "draining"},
		{remove, "", ""},
	} {
		if err := step.do("a", []byte(step.content)); err != nil {
			t.Fatal(err)
		}

		if got, err := d.Load(); err != nil || string(got["a"]) != step.want {
			t.Fatalf("step %d: loaded %q, %v, want %q", i, got, err, step.want)
		}
	}

	if left, _ := os.ReadDir(d.Memory); len(left) > 0 {
		t.Errorf("files in memory after Delete: %v", left)
	}
}

func TestUnreadableCheckpointHidesNoOtherAndLastsUntilDelete(t *testing.T) {
	d := CheckpointDirs{Disk: t.TempDir(), Memory: t.TempDir()}

	// Reading a directory fails like a file on a bad disk.
	if err := errors.Join(os.Mkdir(checkpointPath(d.Disk, "a"), 0o700), d.Save("b", []byte("old"))); err != nil {
		t.Fatal(err)
	}

	if err := errors.Join(d.KeepUnreadable("b"), d.Save("b", []byte("new"))); err != nil {
		t.Fatal(err)
	}

	if got, err := d.Load(); err == nil || len(got) != 2 || string(got["b"]) != "new" {
		t.Errorf("got %q and %v, want an empty a, the new b and an error", got, err)
	}

	if got := statefile.ListUnreadable(d.Disk); len(got) != 1 {
		t.Errorf("got the copies %q, want that of b", got)
	}

	if err := d.Delete("b"); err != nil || len(statefile.ListUnreadable(d.Disk)) > 0 {
		t.Errorf("got the copies %q (%v) after Delete, want none", statefile.ListUnreadable(d.Disk), err)
	}
}
