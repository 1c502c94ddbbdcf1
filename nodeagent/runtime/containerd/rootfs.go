//go:build linux

package containerd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/core/mount"
	"github.com/containerd/containerd/v2/core/snapshots"
	"github.com/containerd/containerd/v2/pkg/oci"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/rootfs"
)

const (
	passwdFile = "/etc/passwd"
	groupFile  = "/etc/group"
)

func (c Config) userFiles() string { return filepath.Join(c.RunDir, "users") }

// viewCheck is a further check of a container's files, with all its mounts.
type viewCheck func(*rootfs.View, runtime.Container) error

// withCheckedFiles checks the image and the mounts of a container, and then applies the options of its spec.
// containerd's options open /etc/passwd and /etc/group before they check their type, and a FIFO there would block the
// agent. So they get copies of the image's files, made before any mount can cover them.
func (r *Runtime) withCheckedFiles(declared runtime.Container, opts []oci.SpecOpts, checks ...viewCheck) oci.SpecOpts {
	return func(ctx context.Context, c oci.Client, container *containers.Container, s *oci.Spec) error {
		snapshot, err := c.SnapshotService(snapshotter).Mounts(ctx, container.SnapshotKey)
		if err != nil {
			return err
		}

		view, err := rootfs.Open(listLayers(snapshot))
		if err != nil {
			return err
		}

		copies := filepath.Join(r.config.userFiles(), container.ID)
		defer os.RemoveAll(copies)

		if err := copyUserFiles(view, copies); err != nil {
			return err
		}

		for _, m := range declared.Mounts {
			if err := view.Mount(m); err != nil {
				return err
			}
		}

		for _, check := range checks {
			if err := check(view, declared); err != nil {
				return err
			}
		}

		users := fixedSnapshot{mounts: []mount.Mount{{Type: "bind", Source: copies, Options: []string{"rbind", "ro"}}}}
		if err := oci.Compose(opts...)(ctx, users, container, s); err != nil {
			return err
		}

		return setHome(view, s)
	}
}

// listLayers returns the directories with the image of a new snapshot, the top one first.
func listLayers(snapshot []mount.Mount) []string {
	for _, m := range snapshot {
		for _, option := range m.Options {
			if dirs, ok := strings.CutPrefix(option, "lowerdir="); ok {
				return filepath.SplitList(dirs)
			}
		}
	}

	return nil // an image without layers
}

func copyUserFiles(view *rootfs.View, dir string) error {
	if err := os.MkdirAll(filepath.Join(dir, "etc"), 0o700); err != nil {
		return err
	}

	for _, name := range []string{passwdFile, groupFile} {
		content, err := view.ReadFile(name)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}

		if err != nil {
			return err
		}

		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			return fmt.Errorf("copy the users of the image: %w", err)
		}
	}

	return nil
}

// fixedSnapshot is an oci.Client for which every snapshot has the same mounts.
type fixedSnapshot struct {
	snapshots.Snapshotter // nil: options of a spec call only Mounts

	mounts []mount.Mount
}

func (f fixedSnapshot) SnapshotService(string) snapshots.Snapshotter { return f }

func (f fixedSnapshot) Mounts(context.Context, string) ([]mount.Mount, error) { return f.mounts, nil }

// setHome sets HOME as runc would. Otherwise runc opens /etc/passwd for the start and for each command, and
// blocks if the container has replaced it with a FIFO.
func setHome(view *rootfs.View, s *oci.Spec) error {
	passwd, err := view.ReadFile(passwdFile)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}

	home := ""
	isHome := func(variable string) bool { return strings.HasPrefix(variable, "HOME=") }

	for _, variable := range s.Process.Env {
		if isHome(variable) {
			home = strings.TrimPrefix(variable, "HOME=")
		}
	}

	home = cmp.Or(home, findHome(string(passwd), s.Process.User.UID), "/")
	s.Process.Env = append(slices.DeleteFunc(s.Process.Env, isHome), "HOME="+home)

	return nil
}

// findHome returns the home directory of a user in the format of passwd(5), or "".
func findHome(passwd string, uid uint32) string {
	id := strconv.FormatUint(uint64(uid), 10)

	for line := range strings.Lines(passwd) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 7)
		if len(fields) > 5 && fields[2] == id {
			return fields[5]
		}
	}

	return ""
}
