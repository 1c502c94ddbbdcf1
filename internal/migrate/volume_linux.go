package migrate

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
)

const (
	lostAndFound = "lost+found"
	// movingDir collects the files, and exists only while they move.
	movingDir = ".clusterd-migration"
	// rootMode is the mode that mkfs.ext4 gives to the root of a file system.
	rootMode = fs.ModeDir | 0o755
)

// UpgradeVolume moves the files of the volume that is mounted at point into its directory content, if an early build
// has given its pods the root. Pods would otherwise get their own subdirectory of that name in place of their data.
// own has the other names that today's builds create in the root. It continues after a power cut.
func UpgradeVolume(point, content string, own ...string) error {
	root, err := os.Stat(point)
	if err != nil {
		return err
	}

	entries, err := os.ReadDir(point)
	if err != nil {
		return err
	}

	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}

	// Those builds have opened the root to all users, and removed lost+found. An app may have changed the mode since.
	isOfPods := func(name string) bool { return name != content && !slices.Contains(own, name) }
	hasFilesOfPods := !slices.Contains(names, lostAndFound) && slices.ContainsFunc(names, isOfPods)

	if root.Mode() == rootMode && !hasFilesOfPods && !slices.Contains(names, movingDir) {
		return nil
	}

	moving := filepath.Join(point, movingDir)
	if err := os.Mkdir(moving, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}

	// Once a file has moved, the directory has the owner and the mode that the root had, and may since have lost.
	if moved, _ := os.ReadDir(moving); len(moved) == 0 {
		owner := root.Sys().(*syscall.Stat_t)
		chownErr := os.Chown(moving, int(owner.Uid), int(owner.Gid))

		if err := errors.Join(chownErr, os.Chmod(moving, root.Mode())); err != nil {
			return err
		}
	}

	for _, name := range names {
		if name == movingDir || name == lostAndFound {
			continue
		}

		if err := os.Rename(filepath.Join(point, name), filepath.Join(moving, name)); err != nil {
			return err
		}
	}

	// The mode comes first: with the old one, the next mount would move the content directory into another.
	if err := os.Chmod(point, rootMode); err != nil {
		return err
	}

	return os.Rename(moving, filepath.Join(point, content))
}
