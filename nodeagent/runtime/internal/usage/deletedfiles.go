//go:build linux

package usage

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// measureDeletedFiles returns the usage of the deleted files that processes have open or mapped, on file systems
// of a type. No directory lists these files, but they keep their blocks and inodes.
func measureDeletedFiles(pids []uint32, fsType int64) (usage runtime.DiskUsage) {
	const blockSize = 512 // of stat(2)

	seen := map[[2]uint64]bool{} // by device and inode

	for _, pid := range pids {
		// The pattern is valid, and a process that has ended has no matches.
		open, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		mapped, _ := filepath.Glob(fmt.Sprintf("/proc/%d/map_files/*", pid))

		for _, link := range append(open, mapped...) {
			file, isDeleted := statDeletedFile(link, fsType)
			key := [2]uint64{file.Dev, file.Ino}

			if isDeleted && !seen[key] {
				seen[key] = true
				usage.Bytes += file.Blocks * blockSize
				usage.Files++
			}
		}
	}

	return usage
}

// statDeletedFile returns the file behind a link in /proc, if it is deleted and on a file system of the type.
func statDeletedFile(link string, fsType int64) (file unix.Stat_t, isDeleted bool) {
	// Reading the link comes first, because it does not wait for a file system, such as that of a host mount.
	if target, err := os.Readlink(link); err != nil || !strings.HasSuffix(target, " (deleted)") {
		return file, false
	}

	// The type separates the files of a writable layer (overlayfs) from those in volumes or in memory.
	var system unix.Statfs_t
	if err := unix.Statfs(link, &system); err != nil || system.Type != fsType {
		return file, false
	}

	err := unix.Stat(link, &file)

	// The suffix alone proves nothing: a file can have such a name, or another hard link.
	return file, err == nil && file.Nlink == 0
}
