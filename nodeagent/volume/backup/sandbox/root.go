//go:build linux

package sandbox

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// systemPaths are what a program needs of the node, if they exist: libraries and certificate authorities.
var systemPaths = []string{
	"/lib", "/lib64", "/usr/lib", "/usr/lib64",
	"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt",
}

func listSystemMounts(program string) (all []Mount) {
	for _, path := range append([]string{program, os.DevNull}, systemPaths...) {
		if _, err := os.Stat(path); err == nil {
			all = append(all, Mount{Source: path, Target: path})
		}
	}

	return all
}

// tree is the copy of a mount that is not attached yet.
type tree struct {
	fd     int
	target string
}

// cloneTrees copies the sources of mounts. Callers must close the result, also after an error.
func cloneTrees(mounts []Mount) (trees []tree, err error) {
	for _, m := range mounts {
		fd, err := unix.OpenTree(unix.AT_FDCWD, m.Source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		if err != nil {
			return trees, fmt.Errorf("copy the mount for %s: %w", m.Target, err)
		}

		trees = append(trees, tree{fd: fd, target: m.Target})

		attributes := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID, Propagation: unix.MS_PRIVATE}
		if m.Source != os.DevNull { // it is a device, so NODEV would make it unusable
			attributes.Attr_set |= unix.MOUNT_ATTR_NODEV
		}

		if !m.IsWritable {
			attributes.Attr_set |= unix.MOUNT_ATTR_RDONLY
		}

		if err := unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH, attributes); err != nil {
			return trees, fmt.Errorf("restrict the mount for %s: %w", m.Target, err)
		}
	}

	return trees, nil
}

func closeTrees(trees []tree) {
	for _, t := range trees {
		unix.Close(t.fd)
	}
}

// replaceRoot gives the new mount namespace of this thread a root in memory with the trees. It lets go of the node's
// mounts, which would otherwise keep volumes in use.
func replaceRoot(trees []tree) error {
	const root = "/proc" // any directory that exists

	// Otherwise the following mounts would propagate to the node.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("separate the mounts: %w", err)
	}

	err := unix.Mount("sandbox", root, "tmpfs", unix.MS_NODEV|unix.MS_NOSUID|unix.MS_NOEXEC, "mode=0755")
	if err != nil {
		return fmt.Errorf("mount the root: %w", err)
	}

	if err := errors.Join(unix.Chdir(root), os.Mkdir(root+"/tmp", 0o700)); err != nil {
		return err
	}

	for _, t := range trees {
		if err := t.attach(filepath.Join(root, t.target)); err != nil {
			return fmt.Errorf("mount %s: %w", t.target, err)
		}
	}

	// This stacks the old root on the new one, from which it is then detached: see pivot_root(2).
	if err := unix.PivotRoot(".", "."); err != nil {
		return fmt.Errorf("change the root: %w", err)
	}

	return errors.Join(unix.Unmount(".", unix.MNT_DETACH), unix.Chdir("/"))
}

func (t tree) attach(point string) error {
	var st unix.Stat_t
	if err := errors.Join(unix.Fstat(t.fd, &st), os.MkdirAll(filepath.Dir(point), 0o755)); err != nil {
		return err
	}

	// The mount point must be a directory for a directory, and a file for anything else.
	var err error
	if st.Mode&unix.S_IFMT == unix.S_IFDIR {
		err = unix.Mkdir(point, 0o755)
	} else {
		err = unix.Mknod(point, unix.S_IFREG, 0)
	}

	if err != nil {
		return err
	}

	return unix.MoveMount(t.fd, "", unix.AT_FDCWD, point, unix.MOVE_MOUNT_F_EMPTY_PATH)
}
