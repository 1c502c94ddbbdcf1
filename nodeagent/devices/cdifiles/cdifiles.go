// Package cdifiles finds the devices of a node in the files of the Container Device Interface (CDI).
//
// CDI has names, and no notion of a count. NVIDIA lists each GPU by its index, by its UUID, in "all", and sometimes
// under further kinds. So entries are compared by their device files, and of those that overlap, only one counts.
package cdifiles

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"tags.cncf.io/container-device-interface/pkg/cdi"
	"tags.cncf.io/container-device-interface/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/devices"
)

// DefaultDirs are where vendors write their files.
var DefaultDirs = []string{cdi.DefaultStaticDir, cdi.DefaultDynamicDir}

// controlFiles belong to a driver, although some generators list them with each device. Any other common file makes
// two entries one device: a guess that they are two could give one GPU to two pods.
var controlFiles = []string{
	"/dev/nvidiactl", "/dev/nvidia-uvm", "/dev/nvidia-uvm-tools", "/dev/nvidia-modeset",
	"/dev/kfd", "/dev/vfio/vfio", "/dev/infiniband/rdma_cm",
}

// migPrefix starts the files that give access to one instance of a Multi-Instance GPU (MIG).
const migPrefix = "/dev/nvidia-caps/"

// Dirs is a devices.Source for directories with CDI files. An entry replaces that of an earlier directory.
type Dirs []string

// IsMissing implements devices.Source.
func (Dirs) IsMissing(file string) bool {
	_, err := os.Stat(file)
	return errors.Is(err, fs.ErrNotExist)
}

// List implements devices.Source. It returns only the first error, which is the same in each call.
func (dirs Dirs) List() (found []devices.Device, failure error) {
	if len(dirs) == 0 { // the library would read its defaults
		return nil, nil
	}

	cache, err := cdi.NewCache(cdi.WithSpecDirs(dirs...), cdi.WithAutoRefresh(false))
	if err != nil {
		return nil, err
	}

	if byPath := cache.GetErrors(); len(byPath) > 0 {
		path := slices.Min(slices.Collect(maps.Keys(byPath)))
		failure = byPath[path][0]

		// Only conflicts give a file several errors. Their order is random, which would keep changing the status.
		if len(byPath[path]) > 1 {
			failure = fmt.Errorf("%s has the same devices as another file in its directory: remove one of them", path)
		}
	}

	var (
		usable  []devices.Device
		divided devices.Device // has the files of all GPUs with MIG instances
	)

	for _, name := range cache.ListDevices() {
		entry := cache.GetDevice(name)
		if entry.Name == "all" {
			continue
		}

		d, parent := newDevice(entry)
		divided.Files = append(divided.Files, parent...)

		if err := dirs.check(d); err != nil {
			failure = cmp.Or(failure, fmt.Errorf("%s: device %s %w", entry.GetSpec().GetPath(), name, err))
			continue
		}

		usable = append(usable, d)
	}

	slices.SortStableFunc(usable, compareEntries)

	for _, d := range usable {
		if !d.Overlaps(divided) && !slices.ContainsFunc(found, d.Overlaps) {
			found = append(found, d)
		}
	}

	return found, failure
}

// compareEntries prefers nvidia.com/gpu to nvidia.com/gpu.coherent, a single device to a group, and a UUID to an index.
func compareEntries(a, b devices.Device) int {
	return cmp.Or(len(a.Kind())-len(b.Kind()), len(a.Files)-len(b.Files), len(b.Name)-len(a.Name))
}

// newDevice returns the device of an entry. For a MIG instance, parent has the files of its GPU, which it shares.
func newDevice(entry *cdi.Device) (d devices.Device, parent []string) {
	d.Name = entry.GetQualifiedName()
	d.Edits = []*specs.ContainerEdits{&entry.GetSpec().ContainerEdits, &entry.ContainerEdits}

	var instance []string

	for _, node := range entry.ContainerEdits.DeviceNodes {
		switch {
		case strings.HasPrefix(node.Path, migPrefix):
			instance = append(instance, hostPathOf(node))
		case !slices.Contains(controlFiles, node.Path):
			d.Files = append(d.Files, hostPathOf(node))
		}
	}

	if len(instance) > 0 {
		parent = d.Files
		d.Files = instance
	}

	return d, parent
}

func hostPathOf(node *specs.DeviceNode) string {
	return filepath.Clean(cmp.Or(node.HostPath, node.Path))
}

// check returns why no container could start with a device. After an upgrade of the driver, for example, the file
// names libraries that are gone.
func (dirs Dirs) check(d devices.Device) error {
	if len(d.Files) == 0 {
		return errors.New("has no device file of its own, so it cannot be counted")
	}

	var needed []string

	for _, edits := range d.Edits {
		for _, node := range edits.DeviceNodes {
			needed = append(needed, hostPathOf(node))
		}

		for _, hook := range edits.Hooks {
			if hook.HookName != cdi.StartContainerHook { // that one has a path in the container
				needed = append(needed, hook.Path)
			}
		}

		for _, m := range edits.Mounts {
			if filepath.IsAbs(m.HostPath) { // not a source such as tmpfs
				needed = append(needed, m.HostPath)
			}
		}
	}

	if i := slices.IndexFunc(needed, dirs.IsMissing); i >= 0 {
		return fmt.Errorf("needs %s, which does not exist: load the driver, or generate the file again", needed[i])
	}

	return nil
}
