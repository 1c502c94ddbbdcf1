package diskspace

import (
	"context"
	"io/fs"
	"path/filepath"
	"syscall"
)

// CountAllocated returns the bytes that the files at or below path take of the file system that has the directory
// disk. Holes do not count, and hard links count once. It leaves out what it cannot read, because files come and go.
func CountAllocated(ctx context.Context, disk, path string) (bytes int64) {
	const blockSize = 512 // of stat(2), on every file system

	var root syscall.Stat_t
	if syscall.Stat(disk, &root) != nil {
		return 0
	}

	_ = filepath.WalkDir(path, func(name string, entry fs.DirEntry, err error) error {
		var st syscall.Stat_t

		switch {
		case err != nil || syscall.Lstat(name, &st) != nil:
		case st.Dev != root.Dev && entry.IsDir():
			return fs.SkipDir
		case st.Dev == root.Dev && !entry.IsDir():
			// Each link has its share. A set of the inodes would let an image choose how much memory this takes.
			bytes += st.Blocks * blockSize / max(1, int64(st.Nlink))
		}

		return ctx.Err()
	})

	return bytes
}
