//go:build linux

// Package usage measures what containers use. It asks only the kernel.
package usage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/containerd/continuity/fs"
	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/stats"
)

// Read returns the usage of a container from its cgroups, or runtime.ErrNotRunning.
func Read(status runtime.Status) (runtime.Usage, error) {
	if status.State != runtime.Running {
		return runtime.Usage{}, fmt.Errorf("usage of container %s: %w", status.ID, runtime.ErrNotRunning)
	}

	usage, err := readUsage(status.PID)
	if errors.Is(err, os.ErrNotExist) {
		err = runtime.ErrNotRunning // the container has just ended
	}

	if err != nil {
		return runtime.Usage{}, fmt.Errorf("usage of container %s: %w", status.ID, err)
	}

	usage.StartedAt = status.StartedAt

	return usage, nil
}

// OpenLimits implements runtime.LimitMeter.
func OpenLimits(pid int) (runtime.LimitReader, error) {
	group, err := stats.OfProcess(pid)
	if err != nil {
		return nil, err
	}

	return group.OpenLimits()
}

// MeasureLayer returns the size of a container's writable layer, with the deleted files that its processes hold.
// A missing directory is empty.
func MeasureLayer(ctx context.Context, dir string, pids []uint32) (runtime.DiskUsage, error) {
	usage, err := fs.DiskUsage(ctx, dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return runtime.DiskUsage{}, err
	}

	deleted := measureDeletedFiles(pids, unix.OVERLAYFS_SUPER_MAGIC)

	return runtime.DiskUsage{Bytes: usage.Size + deleted.Bytes, Files: usage.Inodes + deleted.Files}, nil
}

// readUsage returns the usage of a process's cgroup, and the traffic of its network namespace.
func readUsage(pid int) (runtime.Usage, error) {
	group, err := stats.OfProcess(pid)
	if err != nil {
		return runtime.Usage{}, err
	}

	usage, err := group.ReadUsage()
	if err != nil {
		return runtime.Usage{}, err
	}

	usage.Network, err = readNetwork(pid)

	return usage, err
}

// readNetwork returns the traffic of a process's network namespace, or nil if that is the
// namespace of the node.
func readNetwork(pid int) ([]runtime.Interface, error) {
	namespace, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", pid))
	if err != nil {
		return nil, err
	}

	nodeNamespace, err := os.Readlink("/proc/self/ns/net")
	if err != nil || namespace == nodeNamespace {
		return nil, err
	}

	process, err := procfs.NewProc(pid)
	if err != nil {
		return nil, err
	}

	devices, err := process.NetDev()

	return newInterfaces(devices), err
}

// newInterfaces returns the interfaces sorted by name, without loopback.
func newInterfaces(devices procfs.NetDev) (interfaces []runtime.Interface) {
	for _, name := range slices.Sorted(maps.Keys(devices)) {
		if name == "lo" {
			continue
		}

		device := devices[name]
		interfaces = append(interfaces, runtime.Interface{
			Name:     name,
			Received: newTraffic(device.RxBytes, device.RxPackets, device.RxErrors, device.RxDropped),
			Sent:     newTraffic(device.TxBytes, device.TxPackets, device.TxErrors, device.TxDropped),
		})
	}

	return interfaces
}

func newTraffic(bytes, packets, failed, dropped uint64) runtime.Traffic {
	return runtime.Traffic{Bytes: int64(bytes), Packets: int64(packets), Errors: int64(failed), Dropped: int64(dropped)}
}
