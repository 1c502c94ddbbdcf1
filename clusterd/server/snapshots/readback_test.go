package snapshots

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestDamagedRepositoryIsRepairedWithoutANewSnapshot(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))
	testkit.SkipIfRacing(t, "restic does the work")

	ctx := t.Context()
	cfg, _ := newConfig(t, "shop")
	cfg.To = filepath.Join(t.TempDir(), "cluster")
	check(t, os.WriteFile(cfg.SecretFile, []byte("RESTIC_PASSWORD=right"), 0o600))

	saver := NewSaver(cfg)
	saver.readDisk = testkit.ReadEmptyDisk
	check(t, saver.saveIfDue(ctx))
	check(t, saver.uploadIfDue(ctx))

	packs, err := filepath.Glob(cfg.To + "/data/*/*")
	check(t, err)

	for _, pack := range packs {
		content, err := os.ReadFile(pack)
		check(t, err)

		content[20] ^= 0xff

		check(t, os.Remove(pack)) // it is read-only
		check(t, os.WriteFile(pack, content, 0o600))
	}

	// A retry after a failed read-back reports that failure, and does not download the repository again.
	saver.readBackErr, saver.uploadErr = restic.ErrLocked, restic.ErrLocked

	if err := saver.uploadIfDue(ctx); !errors.Is(err, restic.ErrLocked) {
		t.Errorf("got %v, want the error of the last read-back", err)
	}

	saver.readBackDue = time.Time{}
	check(t, saver.uploadIfDue(ctx))

	repository := &restic.Repository{Location: cfg.To, Secret: map[string]string{restic.PasswordKey: "right"}}
	all, err := repository.Snapshots(ctx)
	check(t, err)

	dir := t.TempDir()
	check(t, repository.Restore(ctx, all[len(all)-1].ID, dir, nil))

	if got, err := os.ReadFile(filepath.Join(dir, SnapshotName)); string(got) != "shop." {
		t.Errorf("got %q and %v, want the snapshot", got, err)
	}
}
