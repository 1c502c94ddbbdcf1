//go:build linux

package containerd

import (
	"context"
	"fmt"
	"io/fs"
	"os"

	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// The source of a mount gets a new owner for one of three reasons:
//  1. The pod declares one in Mount.Owner. That always applies, as does Mount.Mode.
//  2. Mount.Owned makes the container's user the default owner. A directory whose owner or mode somebody has changed
//     is exempt.
//  3. The pod has a user namespace (Sandbox.User), and the source is on a tmpfs (decision 67).
//
// In a user namespace, the ID n of a container is Sandbox.FirstID+n on the node. Most mounts are idmapped: the kernel
// translates the IDs, so their files store n. Files on a tmpfs must store FirstID+n instead, which is the third reason.
// A file system with Mount.KeepsIDs also stores FirstID+n, but its owner changes only for the first two reasons.

// withMountOwners sets the owners and the modes of the sources of mounts.
func withMountOwners(mounts []runtime.Mount, sandbox runtime.Sandbox) oci.SpecOpts {
	return func(ctx context.Context, c oci.Client, container *containers.Container, s *specs.Spec) error {
		for _, m := range mounts {
			isDeclared := m.Owner != "" || m.Mode != 0

			// In a user namespace, even an unchanged owner must have an ID that the pod has, and may need the offset
			// of FirstID.
			needsCheck := sandbox.User != "" && !m.KeepsIDs

			if !m.Owned && !isDeclared && !needsCheck {
				continue
			}

			user := s.Process.User
			if m.Owner != "" {
				owner := specs.Spec{Root: s.Root, Linux: s.Linux}

				err := oci.WithUser(m.Owner)(ctx, c, container, &owner)
				if isUnknownUser(err) {
					return fmt.Errorf(
						"%w: owner %s of %s is not in the image's /etc/passwd or /etc/group: use numbers, such as 999:999",
						runtime.ErrCannotStart,
						m.Owner,
						m.Target,
					)
				}

				if err != nil {
					return fmt.Errorf("find owner %s of %s: %w", m.Owner, m.Target, err)
				}

				user = owner.Process.User
			}

			// Only the agent writes to a private directory, and the user also gets everything in it.
			set := setOwner
			if m.Private && m.Owned {
				set = setTreeOwner
			}

			// Many network file systems refuse a change of the owner. That is no error if it was only the default.
			isOptional := m.KeepsIDs && !isDeclared
			if err := set(m, user, sandbox); err != nil && !isOptional {
				return fmt.Errorf("set owner and mode of %s: %w", m.Target, err)
			}
		}

		return nil
	}
}

// setOwner sets the owner and the mode of the source of a mount. It never follows a symbolic
// link, because workloads can create some.
func setOwner(m runtime.Mount, user specs.User, sandbox runtime.Sandbox) error {
	fd, err := unix.Open(m.Source, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return err
	}

	var offset uint32 // from the IDs that containers see to those of the source
	if !isIDMapped(m, sandbox) {
		offset = sandbox.FirstID
	}

	// seen has the owner as containers should see it. IDs below the offset have not been shifted yet, because the
	// agent creates sources as the node's root.
	seen := st
	if st.Uid >= offset && st.Gid >= offset {
		seen.Uid -= offset
		seen.Gid -= offset
	}

	uid, gid := seen.Uid, seen.Gid

	// A program such as a database sets the owner and mode of its directory. A restart must not undo that.
	belongsToUser := m.Owned && !isCustomized(seen, m.Mode)
	getsOwner := m.Owner != "" || belongsToUser

	if getsOwner {
		uid, gid = user.UID, user.GID
	}

	if sandbox.User != "" {
		if err := checkIDs("the owner of "+m.Target, uid, gid); err != nil {
			return err
		}
	}

	// Without getsOwner, the change only adds the missing offset, which KeepsIDs forbids.
	isOutdated := uid+offset != st.Uid || gid+offset != st.Gid
	if isOutdated && (getsOwner || !m.KeepsIDs) {
		if err := unix.Fchown(fd, int(uid+offset), int(gid+offset)); err != nil {
			return err
		}
	}

	if m.Mode != 0 {
		return unix.Fchmod(fd, m.Mode)
	}

	return nil
}

// setTreeOwner sets the owner of the source of a mount, and of everything in it.
func setTreeOwner(m runtime.Mount, user specs.User, sandbox runtime.Sandbox) error {
	if sandbox.User != "" {
		if err := checkIDs("the owner of "+m.Target, user.UID, user.GID); err != nil {
			return err
		}
	}

	var offset uint32
	if !isIDMapped(m, sandbox) {
		offset = sandbox.FirstID
	}

	root, err := os.OpenRoot(m.Source)
	if err != nil {
		return err
	}
	defer root.Close()

	return fs.WalkDir(root.FS(), ".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		return root.Lchown(name, int(user.UID+offset), int(user.GID+offset))
	})
}

// isCustomized reports whether somebody has changed the owner or the mode of a directory that
// clusterd has created. declared is the mode that the pod declares for it.
func isCustomized(st unix.Stat_t, declared uint32) bool {
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		return false
	}

	// clusterd creates these directories for root, with the mode 0777.
	mode := st.Mode &^ unix.S_IFMT
	hasOtherMode := mode != 0o777 && mode != declared

	return st.Uid != 0 || st.Gid != 0 || hasOtherMode
}
