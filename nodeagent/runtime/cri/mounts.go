//go:build linux

package cri

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/command"
)

// CRI cannot express all mount flags. So a container starts with a launcher: a first process that waits while the
// agent sets the missing flags in its mount namespace, and only then runs the container's program.

// mount is a runtime.Mount whose owner has been set.
type mount struct {
	Source   string `json:"source"`
	Target   string `json:"target"`
	ReadOnly bool   `json:"read_only,omitempty"`
	Follow   bool   `json:"follow,omitempty"`
	Shared   bool   `json:"shared,omitempty"`
}

// sortMounts returns the mounts in the order in which runtimes apply them: by depth. Of two with the same target,
// the last one stays.
func sortMounts(declared []runtime.Mount) (sorted []runtime.Mount) {
	for _, m := range declared {
		m.Target = path.Clean(m.Target)
		sorted = slices.DeleteFunc(sorted, func(earlier runtime.Mount) bool { return earlier.Target == m.Target })
		sorted = append(sorted, m)
	}

	slices.SortStableFunc(sorted, func(a, b runtime.Mount) int {
		return strings.Count(a.Target, "/") - strings.Count(b.Target, "/")
	})

	return sorted
}

// listMounts returns the mounts of a container, with those for its launchers.
func (c Config) listMounts(declared runtime.Container) []mount {
	all := []mount{
		{Source: c.program(initProgram), Target: command.InitPath, ReadOnly: true},
		{Source: c.workPath(declared.ID, socketsDir), Target: runtime.SocketsPath, ReadOnly: true},
	}
	for _, m := range declared.Mounts {
		all = append(all, mount{
			Source:   m.Source,
			Target:   m.Target,
			ReadOnly: m.ReadOnly,
			Follow:   m.Follow,
			Shared:   m.Shared,
		})
	}

	return all
}

func computeRootFlags(s runtime.Security) (flags uint64) {
	options := s.RootOptions()

	if slices.Contains(options, "nodev") {
		flags |= unix.MOUNT_ATTR_NODEV
	}

	if slices.Contains(options, "nosuid") {
		flags |= unix.MOUNT_ATTR_NOSUID
	}

	return flags
}

// restrictMounts sets the flags that CRI does not have, in the mount namespace of a launcher: nodev, nosuid, and
// read-only for the mounts below a source. Nothing is mounted on the node, so nothing can be left there.
func restrictMounts(process *detached.Process, c *record) error {
	sources := make([]unix.Statx_t, len(c.Mounts))
	for i, m := range c.Mounts {
		if err := unix.Statx(unix.AT_FDCWD, m.Source, 0, unix.STATX_INO, &sources[i]); err != nil {
			return fmt.Errorf("find the source of %s: %w", m.Target, err)
		}
	}

	return thread.Run(func() error {
		// setns(2) refuses a mount namespace to a thread that shares its root directory with others.
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return fmt.Errorf("give the thread its own root directory: %w", err)
		}

		// Use the pidfd: if the launcher has ended, a process of the node may have its PID by now.
		if err := unix.Setns(int(process.FD()), unix.CLONE_NEWNS); err != nil {
			return fmt.Errorf("enter the mount namespace: %w", err)
		}

		if err := unix.MountSetattr(unix.AT_FDCWD, "/", 0, &unix.MountAttr{Attr_set: c.RootFlags}); err != nil {
			return fmt.Errorf("restrict the root file system: %w", err)
		}

		return restrictTargets(c.Mounts, sources)
	})
}

// restrictTargets finds all mounts before it changes one, because a read-only mount also changes those below it.
func restrictTargets(all []mount, sources []unix.Statx_t) error {
	var targets []target

	for i, m := range all {
		// The container controls the path, and a magic link of /proc could lead out of its mount namespace.
		fd, err := unix.Openat2(unix.AT_FDCWD, m.Target, &unix.OpenHow{
			Flags:   unix.O_PATH | unix.O_CLOEXEC,
			Resolve: unix.RESOLVE_NO_MAGICLINKS,
		})
		if err != nil {
			return fmt.Errorf("find the mount at %s: %w", m.Target, err)
		}
		defer unix.Close(fd)

		found, err := inspectTarget(fd, sources[i], targets)
		if err != nil {
			return fmt.Errorf("find the mount at %s: %w", m.Target, err)
		}

		targets = append(targets, found)
	}

	for i, m := range all {
		if err := targets[i].restrict(m); err != nil {
			return fmt.Errorf("restrict the mount at %s: %w", m.Target, err)
		}
	}

	return nil
}

// target is a mount in a container.
type target struct {
	fd         int
	id         uint64
	isWritable bool
}

// inspectTarget checks that fd is the root of a mount of source, and is none of the earlier mounts. The target path
// could lead elsewhere, because another container can change it in a volume that both share.
func inspectTarget(fd int, source unix.Statx_t, earlier []target) (target, error) {
	var (
		file   unix.Statx_t
		system unix.Statfs_t
	)

	const mask = unix.STATX_INO | unix.STATX_MNT_ID
	if err := errors.Join(unix.Statx(fd, "", unix.AT_EMPTY_PATH, mask, &file), unix.Fstatfs(fd, &system)); err != nil {
		return target{}, err
	}

	isSource := file.Ino == source.Ino && file.Dev_major == source.Dev_major && file.Dev_minor == source.Dev_minor
	isEarlier := slices.ContainsFunc(earlier, func(t target) bool { return t.id == file.Mnt_id })

	if !isSource || isEarlier || file.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 {
		return target{}, errors.New("another mount covers it, or its path has changed during the start")
	}

	return target{fd: fd, id: file.Mnt_id, isWritable: system.Flags&unix.ST_RDONLY == 0}, nil
}

// restrict sets the flags of one mount. Only host directories, which have Follow, keep devices and setuid programs.
func (t target) restrict(m mount) error {
	var attributes unix.MountAttr
	if !m.Follow {
		attributes.Attr_set = unix.MOUNT_ATTR_NODEV | unix.MOUNT_ATTR_NOSUID
	}

	flags := uint(unix.AT_EMPTY_PATH)

	switch {
	case m.ReadOnly:
		attributes.Attr_set |= unix.MOUNT_ATTR_RDONLY
		flags |= unix.AT_RECURSIVE
	// Only a mount that was writable before is reset, so that a source which is read-only on the node stays so.
	case t.isWritable:
		attributes.Attr_clr = unix.MOUNT_ATTR_RDONLY // it may be below a read-only mount
	}

	return unix.MountSetattr(t.fd, "", flags, &attributes)
}

// findLayer returns the directory of the writable layer of a process's root file system, or "".
func findLayer(pid int) string {
	file, err := os.Open(fmt.Sprintf("/proc/%d/mountinfo", pid))
	if err != nil {
		return ""
	}
	defer file.Close()

	roots, _ := mountinfo.GetMountsFromReader(file, mountinfo.SingleEntryFilter("/"))
	for _, root := range roots {
		for option := range strings.SplitSeq(root.VFSOptions, ",") {
			if dir, ok := strings.CutPrefix(option, "upperdir="); ok && path.IsAbs(dir) {
				return dir
			}
		}
	}

	return ""
}
