//go:build linux

package dev

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
	"tags.cncf.io/container-device-interface/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// cdiDir has the CDI files of a node, and its imitated device files.
func (l layout) cdiDir(node Member) string { return filepath.Join(l.dataDir(node), "cdi") }

// imitateGPUs writes a CDI file with GPUs that behave like /dev/zero.
func imitateGPUs(dir string, count int) error {
	if count == 0 {
		return nil
	}

	if err := os.MkdirAll(dir, 0o711); err != nil {
		return err
	}

	spec := specs.Spec{Version: "0.5.0", Kind: api.NvidiaGPU}

	for i := range count {
		name := fmt.Sprint("nvidia", i)
		file := &specs.DeviceNode{Path: "/dev/" + name, HostPath: filepath.Join(dir, name)}

		err := unix.Mknod(file.HostPath, unix.S_IFCHR|0o666, int(unix.Mkdev(1, 5)))
		if err != nil && !errors.Is(err, unix.EEXIST) {
			return err
		}

		spec.Devices = append(spec.Devices, specs.Device{
			Name:           fmt.Sprint(i),
			ContainerEdits: specs.ContainerEdits{DeviceNodes: []*specs.DeviceNode{file}},
		})
	}

	return writeJSON(filepath.Join(dir, "imitated.json"), spec)
}
