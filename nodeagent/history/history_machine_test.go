//go:build linux

package history

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/disktest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	disktest.Main()
	testkit.Isolate()
	os.Exit(m.Run())
}

func TestHistorySurvivesAFullDiskAndAPowerCut(t *testing.T) {
	const size = 16 << 20

	disk := disktest.New(t, disktest.Config{Size: size})
	dir := filepath.Join(disk.Dir, "history")
	store := reopen(dir)
	now := recordSteps(store, noon, 3)
	check(t, store.Save())

	filler, err := os.Create(filepath.Join(disk.Dir, "filler"))
	check(t, err)

	for err == nil {
		_, err = filler.Write(make([]byte, 4096))
	}

	// Some of these fit into the last block of the file, and one is torn.
	now = recordSteps(store, now, 200)

	if err := store.Save(); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("got %v, want a full disk", err)
	}

	check(t, errors.Join(filler.Truncate(0), filler.Sync(), filler.Close()))
	check(t, store.Save())

	now = recordSteps(store, now, 1)
	check(t, store.Save())

	disk.CutPower()
	disk.PowerOn()
	wantRequests(t, reopen(dir), now, 204)
}
