//go:build linux

package cri

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestDamagedRecordStaysWhileItsContainerRuns(t *testing.T) {
	c := Config{DataDir: t.TempDir(), RunDir: t.TempDir()}
	path := filepath.Join(c.recordsDir(), "main")

	if err := errors.Join(c.prepareDirs(), os.WriteFile(path, nil, 0o600)); err != nil {
		t.Fatal(err)
	}

	keeperLock, err := os.Create(filepath.Join(c.keepersDir(), "main"))
	if err != nil {
		t.Fatal(err)
	}
	defer keeperLock.Close()

	if err := errors.Join(unix.Flock(int(keeperLock.Fd()), unix.LOCK_EX), c.prepareDirs()); err != nil {
		t.Fatal(err)
	}

	if records, err := c.listRecords(""); err == nil {
		t.Errorf("got the records %v, want an error in place of a list without the container", records)
	}

	// A power cut ends the keeper.
	if err := errors.Join(unix.Flock(int(keeperLock.Fd()), unix.LOCK_UN), c.prepareDirs()); err != nil {
		t.Fatal(err)
	}

	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("stat = %v, want that the record was removed", err)
	}
}
