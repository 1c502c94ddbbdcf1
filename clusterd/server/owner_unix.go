//go:build unix

package server

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// chownToDirOwner durably changes the owner of all files in a directory to the owner of the directory.
// Root restores and recovers data directories, but the server runs as another user.
func chownToDirOwner(dir string) error {
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}

	owner, ok := info.Sys().(*syscall.Stat_t)
	if !ok || os.Geteuid() != 0 {
		return nil
	}

	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		return os.Lchown(path, int(owner.Uid), int(owner.Gid))
	})
	if err != nil {
		return err
	}

	return atomicfile.SyncFileSystem(dir)
}
