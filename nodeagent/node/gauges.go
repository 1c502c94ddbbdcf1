//go:build linux

package node

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent/meter"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// gauges measure this machine.
type gauges struct {
	cfg         Config
	storage     *volume.Store
	testVolumes atomic.Pointer[map[string]bool] // by UID
}

// setVolumes notes the temporary volumes into which backups are restored as a test, so that CountDisk reports them as
// copies. Such a volume is recognized by its owner, which is the volume whose backup is tested.
func (g *gauges) setVolumes(volumes []*api.Volume) {
	isTest := map[string]bool{}
	for _, v := range volumes {
		isTest[v.Meta.UID] = api.Deref(v.Meta.Owner).Kind == api.Volumes.Name
	}

	g.testVolumes.Store(&isTest)
}

func (g *gauges) ReadMachine(context.Context) (none meter.MachineReading, err error) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return none, fmt.Errorf("read the CPU time: %w", err)
	}

	stat, err := proc.Stat()
	if err != nil {
		return none, fmt.Errorf("read the CPU time: %w", err)
	}

	memory, available, err := agent.ReadMemory()
	if err != nil {
		return none, err
	}

	disk, err := diskspace.Read(g.cfg.DataDir)
	if err != nil {
		return none, err
	}

	// Stolen time counts, or a rented machine that its host throttles would look idle.
	cpu := stat.CPUTotal
	busy := cpu.User + cpu.Nice + cpu.System + cpu.IRQ + cpu.SoftIRQ + cpu.Steal

	// disk.Free excludes the free blocks that are reserved for root. They would otherwise count as used.
	usable := disk.Size - disk.RootOnly

	return meter.MachineReading{
		CPU:    time.Duration(busy * float64(time.Second)),
		Memory: memory - available,
		Disk:   usable - disk.Free,
		Total:  api.MachineUsage{CPU: 1000 * int64(len(stat.CPU)), Memory: memory, Disk: usable},
	}, nil
}

func (g *gauges) CountDisk(ctx context.Context) api.DiskParts {
	count := func(path string) int64 { return diskspace.CountAllocated(ctx, g.cfg.DataDir, path) }

	parts := api.DiskParts{
		Images: count(g.cfg.ContainerdDirs().DataDir),
		Layers: count(g.cfg.LayersImage()),
		Logs:   count(g.cfg.dataPath("logs")),
	}
	parts.Volumes, parts.Copies = g.storage.CountAllocated(ctx, api.Deref(g.testVolumes.Load()))

	return parts
}
