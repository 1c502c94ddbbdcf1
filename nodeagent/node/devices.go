//go:build linux

package node

import (
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/devices"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/devices/cdifiles"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
)

func (c *Config) newDeviceSource() devices.Source {
	if c.Runtime.Kind == choice.CRI {
		return unusableDevices{c.CDIDirs}
	}

	return cdifiles.Dirs(c.CDIDirs)
}

// unusableDevices reports no devices, and why. A CRI runtime takes only their names, and silently ignores them if it
// has CDI turned off.
type unusableDevices struct{ cdifiles.Dirs }

func (u unusableDevices) List() ([]devices.Device, error) {
	found, err := u.Dirs.List()
	if len(found) > 0 {
		err = errors.New("the runtime cri cannot give devices to pods: use builtin, containerd or docker")
	}

	return nil, err
}
