//go:build linux

package node

import (
	"context"
	"errors"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/csi"
)

// requestTimeout is how long the node waits for a server that should answer at once.
const requestTimeout = 5 * time.Second

func (n *Node) openStorage() (err error) {
	n.drivers, err = csi.OpenHost(n.cfg.runPath("csi"), n.log)
	if err != nil {
		return err
	}

	n.storage, err = volume.Open(volume.Config{
		DataDir:   n.cfg.DataDir,
		RunDir:    n.cfg.runPath("storage"),
		DriverDir: n.drivers.MountDir,
		Log:       n.log,
	})

	return err
}

// listVolumeUsages returns how full the mounted volumes are, local ones and those of drivers.
func (n *Node) listVolumeUsages() []volume.Usage {
	all := n.storage.Usages()
	for _, u := range n.agent.DriverUsages() {
		all = append(all, volume.Usage{
			Namespace: u.Namespace,
			Name:      u.Name,
			Size:      u.Size,
			Used:      u.Used,
			Available: u.Available,
			Files:     u.Files,
			UsedFiles: u.UsedFiles,
		})
	}

	return all
}

// podStorage adapts the node's storage to the interface of package pod.
type podStorage struct{ *volume.Store }

// Mount prepares the mounts of a pod. An unusable path is a *runtime.SettingError.
func (s podStorage) Mount(ctx context.Context, p *api.Pod) (map[string]string, error) {
	dirs, err := s.Store.Mount(ctx, p)
	return dirs, toSettingError(err)
}

// MountHostPaths mounts the host paths of a container. An unusable one is a *runtime.SettingError.
func (s podStorage) MountHostPaths(p *api.Pod, container string) (func(), error) {
	unmount, err := s.Store.MountHostPaths(p, container)
	return unmount, toSettingError(err)
}

// Fill gives a directory of a volume its first files. An unusable one is a *runtime.SettingError.
// If the directory has files of its own, Fill changes nothing. Only the first such call returns true, so that the
// skipped copy is reported once.
func (s podStorage) Fill(ctx context.Context, p *api.Pod, c api.ImageCopy, write func(string) error) (bool, error) {
	isOccupied, err := s.Store.Fill(ctx, p, c, write)
	return isOccupied, toSettingError(err)
}

func toSettingError(err error) error {
	if unusable, ok := errors.AsType[*volume.PathError](err); ok {
		return (*runtime.SettingError)(unusable)
	}

	return err
}

// readDiskUsage returns the usage of the file system of a directory, in bytes.
func readDiskUsage(dir string) (used, size int64, err error) {
	disk, err := diskspace.Read(dir)
	return disk.Size - disk.Free, disk.Size, err
}
