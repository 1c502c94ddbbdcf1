//go:build linux

package daemon

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"github.com/containerd/containerd/v2/core/snapshots"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/boltfile"
)

// FindDamage returns an error with the way out if the daemon cannot work with its databases. It finds
// nothing in those that a running daemon has opened.
//
// The files are not replaced automatically. A daemon without them would not know the containers that
// still run, and the node would start them a second time.
func (c Config) FindDamage() error {
	err := c.checkDatabases()
	if err == nil {
		return nil
	}

	return fmt.Errorf("containerd cannot start, because %w: on the node, run systemctl stop nodeagent, "+
		"move %s away, and reboot; volumes are kept, and images are fetched again", err, c.DataDir)
}

// checkDatabases reports only certain damage. A database may also be locked by a running daemon, or not exist yet.
func (c Config) checkDatabases() error {
	err := boltfile.Check(filepath.Join(c.root(), "io.containerd.metadata.v1.bolt", "meta.db"))
	if _, isDamaged := errors.AsType[*boltfile.DamagedError](err); isDamaged {
		return err
	}

	return checkSnapshots(filepath.Join(c.root(), "io.containerd.snapshotter.v1.overlayfs"))
}

// checkSnapshots checks the database of the snapshotter in dir, and that it agrees with the directories.
func checkSnapshots(dir string) error {
	db := filepath.Join(dir, "metadata.db")
	snapshotsDir := filepath.Join(dir, "snapshots")

	var missing string

	// The schema is that of containerd's package core/snapshots/storage. Image layers are committed snapshots.
	err := boltfile.ReadRecords(db, []string{"v1", "snapshots"}, func(get func([]byte) []byte) {
		isLayer := bytes.Equal(get([]byte("kind")), []byte{byte(snapshots.KindCommitted)})
		id, _ := binary.Uvarint(get([]byte("id")))

		path := filepath.Join(snapshotsDir, strconv.FormatUint(id, 10), "fs")
		if _, err := os.Stat(path); isLayer && errors.Is(err, fs.ErrNotExist) {
			missing = path
		}
	})
	if _, isDamaged := errors.AsType[*boltfile.DamagedError](err); isDamaged {
		return err
	}

	// containerd would never unpack the layer again, so no container of its images could start.
	if missing != "" {
		return fmt.Errorf("the image layer %s is missing", missing)
	}

	// A new database would give the numbers of these directories to new snapshots, which then fail.
	if dirs, _ := os.ReadDir(snapshotsDir); len(dirs) > 0 && errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s is missing or empty", db)
	}

	return nil
}
