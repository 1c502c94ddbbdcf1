//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
	"tags.cncf.io/container-device-interface/pkg/cdi"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// withDevices applies the edits of CDI files. It must come after the user, who owns the device files. It must come
// before the user namespace, or the library would idmap the driver's files and sockets, and make the pod their owner.
func (c Config) withDevices(container runtime.Container) oci.SpecOpts {
	return func(_ context.Context, _ oci.Client, _ *containers.Container, s *oci.Spec) error {
		if len(container.Devices) == 0 {
			return nil
		}

		all := &cdi.ContainerEdits{}
		for _, edits := range container.Devices {
			all.Append(&cdi.ContainerEdits{ContainerEdits: edits})
		}

		// A number that a file has from an earlier boot may be another device now. Without it, the library looks it up.
		for i, node := range all.DeviceNodes {
			all.DeviceNodes[i] = new(*node)
			all.DeviceNodes[i].Major = 0
		}

		if err := all.Apply(s); err != nil {
			return fmt.Errorf("add devices: %w", err)
		}

		if container.Sandbox.User == "" {
			return nil
		}

		// In a user namespace, runc would mount the node's file with the same path. That ignores hostPath, and no user
		// of the pod could open a file of root:render with mode 0660.
		for _, device := range s.Linux.Devices {
			source, err := copyDeviceFile(filepath.Join(c.RunDir, "devices"), device)
			if err != nil {
				return fmt.Errorf("copy device file %s: %w", device.Path, err)
			}

			s.Mounts = append(s.Mounts, specs.Mount{
				Type:        "bind",
				Source:      source,
				Destination: device.Path,
				Options:     []string{"bind", "nosuid", "noexec"},
			})
		}

		s.Linux.Devices = nil

		return nil
	}
}

// deviceCopies keeps two containers from each mounting a file system in copyDeviceFile.
var deviceCopies sync.Mutex

// copyDeviceFile returns a file for the device that every user can open, in a directory that only root can enter. It
// stays until the reboot.
func copyDeviceFile(dir string, device specs.LinuxDevice) (string, error) {
	fileType, isDevice := map[string]uint32{"c": unix.S_IFCHR, "b": unix.S_IFBLK}[device.Type]
	if !isDevice {
		return "", fmt.Errorf("its type must be c or b, got %q", device.Type)
	}

	deviceCopies.Lock()
	defer deviceCopies.Unlock()

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}

	if !mounts.IsPoint(dir) { // /run is mounted with nodev
		if err := unix.Mount("devices", dir, "tmpfs", unix.MS_NOSUID|unix.MS_NOEXEC, "mode=0700"); err != nil {
			return "", err
		}
	}

	path := filepath.Join(dir, fmt.Sprintf("%s-%d-%d", device.Type, device.Major, device.Minor))

	err := unix.Mknod(path, fileType, int(unix.Mkdev(uint32(device.Major), uint32(device.Minor))))
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return "", err
	}

	return path, os.Chmod(path, 0o666)
}
