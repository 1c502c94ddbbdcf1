//go:build linux

package node

import (
	"math"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// ParseLayersSize returns WritableLayersSize in bytes, for a disk of a size.
func (c *Config) ParseLayersSize(diskSize int64) (int64, error) {
	if !strings.HasSuffix(c.WritableLayersSize, "%") {
		diskSize = math.MaxInt64 // the amount is an upper limit, so it may exceed the disk
	}

	return agent.ParseShare("--writable-layers-size", c.WritableLayersSize, diskSize, api.ParseMemory)
}

// openLayers configures the file system for writable layers. The runtime mounts it, so that a
// failure is a problem in the node's status, and does not stop the agent.
func (n *Node) openLayers() error {
	disk, err := diskspace.Read(n.cfg.DataDir)
	if err != nil {
		return err
	}

	size, err := n.cfg.ParseLayersSize(disk.Size)
	if err != nil {
		return err
	}

	n.layers = &volume.Layers{Image: n.cfg.LayersImage(), Point: n.cfg.layersDir(), MaxSize: size, Log: n.log}

	return nil
}

// readLayersDisk returns the state of the file system that has the writable layers. A CRI runtime has its own.
func (n *Node) readLayersDisk() (diskspace.Usage, error) {
	if r, isCRI := n.runtime.(*cri.Runtime); isCRI {
		return r.ReadLayersDisk()
	}

	return n.layers.Usage()
}
