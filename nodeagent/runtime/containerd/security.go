//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"

	"github.com/containerd/containerd/v2/contrib/seccomp"
	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// securityOpts returns the options for a container's privileges. The seccomp profile
// depends on the capabilities, so it comes after them.
func securityOpts(s runtime.Security, profile *appArmor) (opts []oci.SpecOpts) {
	if s.User != "" {
		opts = append(opts, oci.WithUser(s.User), withUserGroups)
	}

	opts = append(opts, withUserCheck(s))

	if s.ReadOnlyRoot {
		opts = append(opts, oci.WithRootFSReadonly())
	}

	if s.CanGainPrivileges() {
		opts = append(opts, oci.WithNewPrivileges)
	}

	if s.Privileged {
		return append(opts, oci.WithPrivileged, oci.WithHostDevices, oci.WithAllDevicesAllowed)
	}

	opts = append(opts, oci.WithCapabilities(kernelNames(s.BoundingSet())))

	if len(s.Ambient) > 0 {
		opts = append(opts, withAmbient(kernelNames(s.Ambient)))
	}

	for _, d := range s.Devices {
		opts = append(opts, withDevice(d))
	}

	if !s.Unconfined {
		opts = append(opts, seccomp.WithDefaultProfile(), withoutX32)
	}

	if hasAppArmorProfile(s) {
		opts = append(opts, profile.apply)
	}

	return opts
}

// withUserCheck refuses a forbidden user, after its name has been resolved. Commands run as the same user.
func withUserCheck(security runtime.Security) oci.SpecOpts {
	return func(_ context.Context, _ oci.Client, _ *containers.Container, s *oci.Spec) error {
		return security.CheckUser(s.Process.User.UID)
	}
}

// withUserGroups adds the supplementary groups of the container's user.
func withUserGroups(ctx context.Context, c oci.Client, container *containers.Container, s *oci.Spec) error {
	return oci.WithAdditionalGIDs(strconv.FormatUint(uint64(s.Process.User.UID), 10))(ctx, c, container, s)
}

// kernelNames adds the prefix CAP_ to capabilities.
func kernelNames(capabilities []string) []string {
	out := make([]string, len(capabilities))
	for i, c := range capabilities {
		out[i] = "CAP_" + c
	}

	return out
}

// withAmbient makes capabilities available to programs of users other than root. The
// kernel requires them to be inheritable, too.
func withAmbient(capabilities []string) oci.SpecOpts {
	return func(_ context.Context, _ oci.Client, _ *containers.Container, s *oci.Spec) error {
		// Root has the capabilities of the container without that.
		if s.Process.User.UID != 0 {
			s.Process.Capabilities.Inheritable = capabilities
			s.Process.Capabilities.Ambient = capabilities
		}

		return nil
	}
}

// withDevice adds a device of the node under the same path.
func withDevice(path string) oci.SpecOpts {
	return func(ctx context.Context, c oci.Client, container *containers.Container, s *oci.Spec) error {
		err := oci.WithLinuxDevice(path, "rwm")(ctx, c, container, s)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, oci.ErrNotADevice) {
			return fmt.Errorf("%w: the node has no device %s", runtime.ErrCannotStart, path)
		}

		return err
	}
}

// withoutX32 removes the x32 ABI from the seccomp profile, which runc compiles for each architecture at every start.
// Debian's kernel turns x32 off as well.
func withoutX32(_ context.Context, _ oci.Client, _ *containers.Container, s *oci.Spec) error {
	profile := s.Linux.Seccomp
	profile.Architectures = slices.DeleteFunc(profile.Architectures, func(a specs.Arch) bool {
		return a == specs.ArchX32
	})

	return nil
}
