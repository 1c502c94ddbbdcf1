//go:build linux

// Package mounts separates the mounts of a daemon from those of its machine.
//
// A host mount is a copy of directories of the machine, including everything that is
// mounted below them. Linux ties such a copy to the original in two ways, and both harm the
// machine or its other pods:
//   - The copy keeps file systems in use that the original no longer has. Therefore a
//     daemon's mounts belong below a directory that Isolate has prepared: copies omit them.
//   - Where mounts are shared, as on every machine with systemd, unmounting the copy also
//     unmounts the original. Therefore Copy creates slave mounts, which follow the original
//     but never change it.
package mounts

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// ErrInUse is returned by Isolate for a directory that has mounts below it.
var ErrInUse = errors.New("a file system is mounted below it")

// ErrIsolated is returned by Copy for a file system that is mounted below an
// isolated directory.
var ErrIsolated = errors.New("it belongs to the node agent")

// Isolate excludes mounts below dir from recursive copies of the directories above dir,
// such as a host mount of "/". It may be called repeatedly, and must be called after each
// reboot.
//
// It mounts dir on itself twice. The lower mount is unbindable, which is where
// recursive copies end. The upper mount is shared, so that other mount namespaces
// release a file system when it is unmounted here. Services with PrivateTmp=yes
// have such a namespace.
func Isolate(dir string) error {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return fmt.Errorf("isolate mounts: %w", err)
	}

	if err := isolate(dir); err != nil {
		return fmt.Errorf("isolate the mounts below %s: %w", dir, err)
	}

	return nil
}

// isolate is Isolate for a path without symbolic links. It continues an interrupted call.
func isolate(dir string) error {
	all, err := Below(dir)
	if err != nil {
		return err
	}

	isAtDir := func(m *mountinfo.Info) bool { return m.Mountpoint == dir }
	lower := slices.IndexFunc(all, func(m *mountinfo.Info) bool { return isAtDir(m) && isUnbindable(m) })
	isUpper := func(m *mountinfo.Info) bool { return isAtDir(m) && m.Parent == all[lower].ID }

	// Both mounts exist. An earlier call may have been interrupted before its last step, so that step is repeated.
	if lower >= 0 && slices.ContainsFunc(all, isUpper) {
		return propagate(dir, unix.MS_SHARED)
	}

	// The new mounts would hide those below dir.
	if slices.ContainsFunc(all, func(m *mountinfo.Info) bool { return !isAtDir(m) }) {
		return ErrInUse
	}

	if lower < 0 {
		if err := unix.Mount(dir, dir, "", unix.MS_BIND, ""); err != nil {
			return err
		}
	}

	// The upper mount is a clone of the lower one, and an unbindable mount cannot be cloned. So the lower mount is
	// private until the clone exists, and becomes unbindable before the clone covers it.
	if err := propagate(dir, unix.MS_PRIVATE); err != nil {
		return err
	}

	upper, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(upper)

	if err := propagate(dir, unix.MS_UNBINDABLE); err != nil {
		return err
	}

	if err := unix.MoveMount(upper, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return err
	}

	return propagate(dir, unix.MS_SHARED)
}

// propagate sets the propagation type of the mount at dir.
func propagate(dir string, how uintptr) error { return unix.Mount("", dir, "", how, "") }

func isUnbindable(m *mountinfo.Info) bool {
	return slices.Contains(strings.Fields(m.Optional), "unbindable")
}

// Copy mounts a copy of the directory that fd refers to at point, with everything
// that is mounted below it. Later mounts and unmounts of the original show in the
// copy. Nothing that happens to the copy changes the original.
//
// Mounts below an isolated directory are never part of a copy.
func Copy(fd int, point string) error {
	depth, err := isolationDepth(fd)
	if err != nil {
		return fmt.Errorf("find its mount: %w", err)
	}

	flags := uint(unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_EMPTY_PATH | unix.AT_RECURSIVE)
	switch depth {
	case 0: // not isolated
	case 1: // the isolated directory itself
		flags &^= unix.AT_RECURSIVE
	default:
		return ErrIsolated
	}

	return mountClone(fd, point, flags)
}

// Bind mounts the directory that fd refers to at point, without the mounts below it. Unlike Copy, it accepts
// directories of isolated file systems. No path is resolved, so nobody can replace the directory meanwhile.
func Bind(fd int, point string) error {
	return mountClone(fd, point, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
}

// mountClone mounts a slave of the directory that fd refers to at point. The flags are those of open_tree.
func mountClone(fd int, point string, flags uint) error {
	tree, err := unix.OpenTree(fd, "", flags)
	if err != nil {
		return fmt.Errorf("copy its mounts: %w", err)
	}
	defer unix.Close(tree)

	// Do this before the copy is attached: until it is a slave, it could change the
	// original.
	attr := &unix.MountAttr{Propagation: unix.MS_SLAVE}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, attr); err != nil {
		return fmt.Errorf("make the copy of its mounts a slave: %w", err)
	}

	if err := unix.MoveMount(tree, "", unix.AT_FDCWD, point, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("mount the copy at %s: %w", point, err)
	}

	return nil
}

// isolationDepth returns 0 for a file outside of isolated directories, 1 for one in
// an isolated directory itself, and more for one in a file system mounted below it.
func isolationDepth(fd int) (depth int, err error) {
	var st unix.Statx_t
	if err := unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_MNT_ID, &st); err != nil {
		return 0, err
	}

	all, err := mountinfo.GetMounts(nil)
	if err != nil {
		return 0, err
	}

	byID := map[int]*mountinfo.Info{}
	for _, m := range all {
		byID[m.ID] = m
	}

	// Count the mounts up to the unbindable one that Isolate has made. The root of the mount tree is its own parent.
	for m := byID[int(st.Mnt_id)]; m != nil && m.Parent != m.ID; m = byID[m.Parent] {
		if isUnbindable(m) {
			return depth, nil
		}

		depth++
	}

	return 0, nil
}

// IsPoint reports whether something is mounted at path. It asks no FUSE process or server, which may be gone.
func IsPoint(path string) bool {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW|unix.AT_STATX_DONT_SYNC, 0, &st)

	return err == nil && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// Below returns the mounts at and below the directories, newest first. For a directory with
// a trailing slash, it returns only those below.
func Below(dirs ...string) ([]*mountinfo.Info, error) {
	all, err := mountinfo.GetMounts(nil)
	if err != nil {
		return nil, fmt.Errorf("list mounts: %w", err)
	}

	var below []*mountinfo.Info
	for _, mount := range slices.Backward(all) {
		containsMount := func(dir string) bool {
			return mount.Mountpoint == dir || strings.HasPrefix(mount.Mountpoint, strings.TrimSuffix(dir, "/")+"/")
		}
		if slices.ContainsFunc(dirs, containsMount) {
			below = append(below, mount)
		}
	}

	return below, nil
}

// Unmount removes every mount that Below returns, and returns how many there were.
func Unmount(dirs ...string) (unmounted int, err error) {
	const passes = 10 // a mount that covers another one hides it from the first pass

	var lastErr error

	for pass := 0; ; pass++ {
		below, err := Below(dirs...)
		if err != nil || len(below) == 0 {
			return unmounted, err
		}

		if pass == passes {
			return unmounted, errors.Join(fmt.Errorf("%s is still mounted", below[0].Mountpoint), lastErr)
		}

		for _, mount := range below {
			if err := unix.Unmount(mount.Mountpoint, unix.MNT_DETACH); err != nil {
				lastErr = fmt.Errorf("unmount %s: %w", mount.Mountpoint, err)
				continue
			}

			unmounted++
		}
	}
}
