//go:build !linux

package atomicfile

// SyncFileSystem syncs only the directory, because only Linux has syncfs.
func SyncFileSystem(dir string) error { return SyncDir(dir) }
