package runtime

import (
	"slices"
	"strings"

	"tags.cncf.io/container-device-interface/specs-go"
)

// DeviceEdits are the device files, mounts, variables and hooks that a CDI file adds to a container.
type DeviceEdits = specs.ContainerEdits

// DeviceLabel, followed by the name of a device, is a label of the container that has it. It is only a record, and
// gives no access.
const DeviceLabel = "clusterd.device."

// ListDevices returns the sorted names of the devices in the labels of a container.
func ListDevices(labels map[string]string) (names []string) {
	for label := range labels {
		if name, ok := strings.CutPrefix(label, DeviceLabel); ok {
			names = append(names, name)
		}
	}

	slices.Sort(names)

	return names
}
