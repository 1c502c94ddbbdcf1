//go:build linux

package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// frozenTags are those of the last backup of the volume orders in the first complete archive.
var frozenTags = []string{"owner=0:0", "mode=0777", "volume=qyvuxs4fqcot43spitm4wz463t", "size=16Mi", "used=32768"}

// TestFrozenTags needs no restic, so it is short.
func TestFrozenTags(t *testing.T) {
	s := restic.Snapshot{Tags: append([]string{"empty=true", "suspect=true"}, frozenTags...)}

	got := fmt.Sprintln(volumeOf(s), s.Tag(tagOwner), s.Tag(tagMode), s.Tag(tagSize), s.Tag(tagEmpty),
		describeSnapshot(s).UsedBytes, isSuspect(s))
	if want := "qyvuxs4fqcot43spitm4wz463t 0:0 0777 16Mi true 32768 true\n"; got != want {
		t.Errorf("the tags %q are read as %q, want %q", s.Tags, got, want)
	}
}

func TestFrozenBackupRestores(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))
	testkit.SkipIfRacing(t, "restic does the work")

	frozen.EachComplete(t, func(t *testing.T, a *frozen.Archive) {
		orders := frozen.DecodeEntries[api.Volume](t, a, "/c/volumes/shop/orders")[0]
		repo := restic.Repository{
			Location: a.Extract(t, "backup/shop/orders"),
			Secret:   map[string]string{"RESTIC_PASSWORD": "a-test-password"},
		}

		all, err := repo.Snapshots(t.Context())
		if err != nil || len(all) == 0 {
			t.Fatalf("got the backups %v (error %v), want some", all, err)
		}

		last := all[len(all)-1]
		if got, want := describeSnapshot(last), orders.Status.Backup.Kept[0]; got != want {
			t.Errorf("the last backup is %+v, want %+v as in the status of the volume", got, want)
		}

		if got := volumeOf(last); got != orders.Meta.UID {
			t.Errorf("the last backup is of the volume %s, want %s", got, orders.Meta.UID)
		}

		dir := t.TempDir()
		if err := repo.Restore(t.Context(), last.ID, dir, nil); err != nil {
			t.Fatal(err)
		}

		if got, err := os.ReadFile(filepath.Join(dir, "row")); err != nil || string(got) != "orders\n" {
			t.Errorf("the restored file has %q (error %v), want orders", got, err)
		}
	})
}
