package hollow

import (
	"context"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent/meter"
)

// gauges simulate a machine that uses a quarter of a core, a quarter of its memory, and 8Gi of a disk of 40Gi.
type gauges struct{ node *Node }

func (g gauges) ReadMachine(context.Context) (meter.MachineReading, error) {
	has := g.node.cfg.Has

	return meter.MachineReading{
		CPU:    g.node.clock() / 4,
		Memory: has.Memory.Bytes() / 4,
		Disk:   8 << 30,
		Total:  api.MachineUsage{CPU: has.CPU.Milli(), Memory: has.Memory.Bytes(), Disk: 40 << 30},
	}, nil
}

func (gauges) CountDisk(context.Context) api.DiskParts {
	return api.DiskParts{Images: 768 << 20, Layers: 4 << 30, Volumes: 1 << 30, Copies: 192 << 20, Logs: 64 << 20}
}
