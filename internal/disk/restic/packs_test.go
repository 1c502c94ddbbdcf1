package restic

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestBackupIsCompleteAfterTheStoreHasLostPacks(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))
	testkit.SkipIfRacing(t, "restic does the work")

	mustSucceed := func(err error) {
		t.Helper()

		if err != nil {
			t.Fatal(err)
		}
	}

	ctx := t.Context()
	repository := Repository{Location: t.TempDir(), Secret: map[string]string{PasswordKey: password}}
	opts := BackupOptions{Dir: t.TempDir(), Host: "own"}
	mustSucceed(os.WriteFile(filepath.Join(opts.Dir, "file"), []byte("content"), 0o600))

	_, err := repository.Prepare(ctx)
	mustSucceed(err)

	_, err = repository.Backup(ctx, opts)
	mustSucceed(err)
	mustSucceed(os.RemoveAll(filepath.Join(repository.Location, "data")))
	mustSucceed(os.Mkdir(filepath.Join(repository.Location, "data"), 0o700))

	if lost, err := repository.CountLostPacks(ctx); err != nil || lost != 2 {
		t.Fatalf("got %d lost packs, %v, want that of the file and that of its directory", lost, err)
	}

	mustSucceed(repository.RebuildIndex(ctx))

	if lost, err := repository.CountLostPacks(ctx); err != nil || lost != 0 {
		t.Fatalf("with a new index: got %d lost packs, %v, want none", lost, err)
	}

	opts.ReadsAll = true
	summary, err := repository.Backup(ctx, opts)
	mustSucceed(err)

	target := t.TempDir()
	mustSucceed(repository.Restore(ctx, summary.ID, target, nil))

	if got, err := os.ReadFile(filepath.Join(target, "file")); string(got) != "content" {
		t.Errorf("restored %q, %v, want content", got, err)
	}
}
