package atomicfile

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// SyncFileSystem makes all changes of the file system with a directory durable. For a tree of files, that is much
// faster than a sync of each.
func SyncFileSystem(dir string) error {
	file, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("sync a file system: %w", err)
	}
	defer file.Close()

	if err := unix.Syncfs(int(file.Fd())); err != nil {
		return fmt.Errorf("sync the file system of %s: %w", dir, err)
	}

	return nil
}
