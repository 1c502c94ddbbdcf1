//go:build linux

package cri

import (
	"context"
	"errors"
	"fmt"
	"slices"

	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/usage"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/stats"
)

// Usage returns the usage of a container from its cgroups. It does not ask the runtime.
func (r *Runtime) Usage(_ context.Context, id string) (runtime.Usage, error) {
	c, err := r.config.loadRecord(id)
	if err != nil {
		return runtime.Usage{}, fmt.Errorf("usage of %w", err)
	}

	state, err := r.config.loadState(id)
	if err != nil {
		return runtime.Usage{}, fmt.Errorf("usage of container %s: %w", id, err)
	}

	status := runtime.Status{ID: id}

	if state != nil && !state.StartedAt.IsZero() && c.isAlive() {
		status.State = runtime.Running
		status.PID = state.PID
		status.StartedAt = state.StartedAt
	}

	return usage.Read(status)
}

// OpenLimits implements runtime.LimitMeter with the container's cgroups.
func (*Runtime) OpenLimits(pid int) (runtime.LimitReader, error) { return usage.OpenLimits(pid) }

// The runtime's disk also holds other data, so its reported size and free space are capped at these values. Otherwise
// a large disk would count as nearly full by percentage, although it has enough room for the node's daemons.
const (
	maxLayersBytes = 64 << 30
	maxLayersFiles = 2_000_000
)

// ReadLayersDisk returns the state of the disk on which the runtime has the writable layers. It is zero until Verify
// has found that disk.
func (r *Runtime) ReadLayersDisk() (diskspace.Usage, error) {
	dir := r.layersDir.Load()
	if dir == nil {
		return diskspace.Usage{}, nil
	}

	disk, err := diskspace.Read(*dir)

	return diskspace.Usage{
		Size:      min(disk.Size, maxLayersBytes),
		Free:      min(disk.Free, maxLayersBytes),
		Files:     min(disk.Files, maxLayersFiles),
		FreeFiles: min(disk.FreeFiles, maxLayersFiles),
	}, err
}

// findLayersDisk asks the runtime for the disks of writable layers and of images, and remembers them. The call can be
// slow, because CRI-O measures all images for its answer.
func (r *Runtime) findLayersDisk(ctx context.Context) error {
	reply, err := r.images.ImageFsInfo(ctx, &criapi.ImageFsInfoRequest{})
	if err != nil {
		return fmt.Errorf("ask for its disk: %w", err)
	}

	// A runtime with one disk for both reports only that of the images, which is then the first and the last.
	disks := slices.Concat(reply.GetContainerFilesystems(), reply.GetImageFilesystems())
	if len(disks) == 0 {
		return errors.New("it does not report its disk, which containers could then fill: use containerd or CRI-O")
	}

	r.imagesDir.Store(new(disks[len(disks)-1].GetFsId().GetMountpoint()))
	r.layersDir.Store(new(disks[0].GetFsId().GetMountpoint()))

	return nil
}

// DiskUsage measures the writable layer. If that is no directory of overlayfs, it returns the last measurement of
// the runtime.
func (r *Runtime) DiskUsage(ctx context.Context, id string) (runtime.DiskUsage, error) {
	c, err := r.config.loadRecord(id)
	if err != nil {
		return runtime.DiskUsage{}, fmt.Errorf("disk usage of %w", err)
	}

	used, err := r.measureLayer(ctx, c)
	if err != nil {
		return runtime.DiskUsage{}, fmt.Errorf("disk usage of container %s: %w", id, err)
	}

	return used, nil
}

func (r *Runtime) measureLayer(ctx context.Context, c *record) (runtime.DiskUsage, error) {
	// c is our own record, and built is the container in the CRI runtime. The record can exist alone, as after
	// RemoveLayer. There is no layer then, so the usage is zero.
	built, err := r.findContainer(ctx, c.ID)
	if err != nil || built == nil {
		return runtime.DiskUsage{}, err
	}

	if c.Layer != "" {
		return usage.MeasureLayer(ctx, c.Layer, c.listPIDs())
	}

	reply, err := r.client.ContainerStats(ctx, &criapi.ContainerStatsRequest{ContainerId: built.GetId()})
	layer := reply.GetStats().GetWritableLayer()

	return runtime.DiskUsage{
		Bytes: int64(layer.GetUsedBytes().GetValue()),
		Files: int64(layer.GetInodesUsed().GetValue()),
	}, err
}

// listPIDs returns nil if the container has ended.
func (c *record) listPIDs() []uint32 {
	group, err := stats.OfProcess(c.Process.PID)
	// The process is checked after the lookup, because its PID may belong to another one by now.
	if err != nil || !c.isAlive() {
		return nil
	}

	return group.ListPIDs()
}

// RemoveLayer removes an ended container from the runtime. Its record and its exit stay.
func (r *Runtime) RemoveLayer(ctx context.Context, id string) error {
	// The record is read here only to find the pod to lock. Its error is handled below, where Status reads the record
	// again and fails in the same way.
	c, err := r.config.loadRecord(id)
	if err == nil {
		defer r.pods.Lock(c.Pod)()
	}

	// Status also saves the exit, which the runtime forgets with the container.
	status, err := r.Status(ctx, id)
	if errors.Is(err, runtime.ErrNotFound) {
		return nil
	}

	if err != nil || status.State != runtime.Exited {
		return err
	}

	if err := r.removeFromRuntime(ctx, id); err != nil {
		return fmt.Errorf("remove the layer of container %s: %w", id, err)
	}

	return nil
}
