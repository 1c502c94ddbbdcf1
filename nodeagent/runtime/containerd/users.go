//go:build linux

package containerd

import (
	"context"
	"fmt"
	"slices"

	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/userns"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/starterror"
)

// In a user namespace, files on disks keep their owners, and idmapped mounts translate them: the shim mounts
// the image, and runc the rest. Files in memory get the IDs that the pod has on the node instead, because
// tmpfs has no idmapped mounts before Linux 6.3. They end with the pod.

// withUserNamespace makes a container join the user namespace of its sandbox, if that has one.
// It must come after the options that set the user.
func withUserNamespace(sandbox runtime.Sandbox) oci.SpecOpts {
	// User is the path of the user namespace. Without one, return an option that does nothing.
	if sandbox.User == "" {
		return oci.Compose()
	}

	// runc would find the IDs in the namespace, but containerd needs them for the permissions of the bundle.
	ids := []specs.LinuxIDMapping{{HostID: sandbox.FirstID, Size: userns.Size}}

	return oci.Compose(
		checkUser,
		oci.WithUserNamespace(ids, ids),
		oci.WithLinuxNamespace(specs.LinuxNamespace{Type: specs.UserNamespace, Path: sandbox.User}),
		oci.WithAnnotations(map[string]string{journal.UsersAnnotation: sandbox.User}),
	)
}

func checkUser(_ context.Context, _ oci.Client, _ *containers.Container, s *specs.Spec) error {
	user := s.Process.User

	return checkIDs("the container", append([]uint32{user.UID, user.GID}, user.AdditionalGids...)...)
}

// checkIDs returns a SettingError if a user namespace lacks one of the user and group IDs of a subject.
func checkIDs(subject string, ids ...uint32) error {
	if highest := slices.Max(ids); highest >= userns.Size {
		return starterror.NewIDError(fmt.Sprintf("%s has the user or group ID %d", subject, highest))
	}

	return nil
}

// isIDMapped reports whether a mount needs to be idmapped in a sandbox.
func isIDMapped(m runtime.Mount, sandbox runtime.Sandbox) bool {
	if sandbox.User == "" || m.KeepsIDs {
		return false
	}

	var system unix.Statfs_t

	// Only tmpfs is exempt, as explained above. A source that cannot be examined is treated like one on a disk.
	return unix.Statfs(m.Source, &system) != nil || system.Type != unix.TMPFS_MAGIC
}
