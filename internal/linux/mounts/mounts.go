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
		return err
	}

	if err := isolate(dir); err != nil {
		return fmt.Errorf("isolate the mounts below %s: %w", dir, err)
	}

	return nil
}

func isolate(dir string) error {
	all, err := Below(dir)
	if err != nil {
		return err
	}

	at := func(m *mountinfo.Info) bool { return m.Mountpoint == dir }
	lower := slices.IndexFunc(all, func(m *mountinfo.Info) bool { return at(m) && isUnbindable(m) })
	if lower >= 0 &&
		slices.ContainsFunc(all, func(m *mountinfo.Info) bool { return at(m) && m.Parent == all[lower].ID }) {
		return propagate(dir, unix.MS_SHARED)
	}

	if slices.ContainsFunc(all, func(m *mountinfo.Info) bool { return !at(m) }) {
		return ErrInUse
	}

	if lower < 0 {
		if err := unix.Mount(dir, dir, "", unix.MS_BIND, ""); err != nil {
			return err
		}
	}

	if err := propagate(dir, unix.MS_PRIVATE); err != nil { // an unbindable mount cannot be copied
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
		return err
	}

	flags := uint(unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_EMPTY_PATH | unix.AT_RECURSIVE)
	switch depth {
	case 0:
	case 1:
		flags &^= unix.AT_RECURSIVE
	default:
		return ErrIsolated
	}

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

	for m := byID[int(st.Mnt_id)]; m != nil && m.Parent != m.ID; m = byID[m.Parent] {
		if isUnbindable(m) {
			return depth, nil
		}

		depth++
	}

	return 0, nil
}

// IsPoint reports whether something is mounted at path.
func IsPoint(path string) bool {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, 0, &st)

	return err == nil && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// Below returns the mounts at and below the directories, newest first. For a directory with
// a trailing slash, it returns only those below.
func Below(dirs ...string) ([]*mountinfo.Info, error) {
	below, _, err := split(dirs)
	return below, err
}

// split returns the mounts that Below returns, and all others.
func split(dirs []string) (below, others []*mountinfo.Info, err error) {
	all, err := mountinfo.GetMounts(nil)
	if err != nil {
		return nil, nil, err
	}

	for _, m := range slices.Backward(all) {
		inside := func(dir string) bool {
			return m.Mountpoint == dir || strings.HasPrefix(m.Mountpoint, strings.TrimSuffix(dir, "/")+"/")
		}
		if slices.ContainsFunc(dirs, inside) {
			below = append(below, m)
		} else {
			others = append(others, m)
		}
	}

	return below, others, nil
}

// Unmount removes every mount that Below returns, and returns how many there were.
// Nothing outside of the directories changes, even if an earlier version has made
// copies that are not slaves.
func Unmount(dirs ...string) (n int, err error) {
	const passes = 10 // a mount that covers another one hides it from the first pass
	for pass := 0; ; pass++ {
		below, others, listErr := split(dirs)
		switch {
		case listErr != nil:
			return n, listErr
		case len(below) == 0:
			return n, nil
		case pass == passes:
			return n, errors.Join(fmt.Errorf("%s is still mounted", below[0].Mountpoint), err)
		}

		if err := releaseCopies(below, others); err != nil {
			return n, err
		}

		for _, m := range below {
			if e := unix.Unmount(m.Mountpoint, unix.MNT_DETACH); e == nil {
				n++
			} else {
				err = fmt.Errorf("unmount %s: %w", m.Mountpoint, e)
			}
		}
	}
}

// releaseCopies turns mounts that are copies of others into slaves.
func releaseCopies(mounts, others []*mountinfo.Info) error {
	groups := map[string]bool{}
	for _, m := range others {
		groups[peerGroup(m)] = true
	}

	for _, m := range mounts {
		if g := peerGroup(m); g != "" && groups[g] {
			if err := Release(m.Mountpoint); err != nil {
				return err
			}
		}
	}

	return nil
}

// peerGroup returns the group of mounts that see each other's changes, or "".
func peerGroup(m *mountinfo.Info) string {
	for f := range strings.FieldsSeq(m.Optional) {
		if strings.HasPrefix(f, "shared:") {
			return f
		}
	}

	return ""
}

// Release turns the mount at point and all mounts below it into slaves of their originals,
// so that unmounting them changes nothing else.
func Release(point string) error {
	err := propagate(point, unix.MS_SLAVE|unix.MS_REC)
	if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) { // not mounted
		return fmt.Errorf("make %s a slave: %w", point, err)
	}

	return nil
}
