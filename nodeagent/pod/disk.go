package pod

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// The writable layers of all containers share one file system. A container that fills it is killed, so that the
// others can write again.

const (
	diskCheckInterval = 2 * time.Second
	// maxDiskUsage is the share of the file system in use from which on the largest writer is killed.
	maxDiskUsage = 0.93
	// minWrittenShare is the share of the disk that a container must have written to be
	// killed. Killing a smaller one would not help.
	minWrittenShare = 0.02
)

// watchDisk kills the container that has written most whenever the disk is nearly full.
func (m *Manager) watchDisk(ctx context.Context) {
	if m.cfg.Layers == nil {
		return
	}

	for wait.SleepUntilTick(ctx, diskCheckInterval) == nil {
		if err := m.checkDisk(ctx); err != nil && ctx.Err() == nil {
			m.cfg.Log.Warn("disk usage check failed", "error", err)
		}
	}
}

func (m *Manager) checkDisk(ctx context.Context) error {
	disk, err := m.cfg.Layers()
	if err != nil || (!lacksBytes(disk) && !lacksFiles(disk)) {
		return err
	}

	all, err := m.cfg.Runtime.List(ctx)
	if err != nil {
		return err
	}

	// Ended containers stay until their next run starts, or their pod ends. Nobody needs their files.
	for _, st := range all {
		if st.State == runtime.Exited {
			err = errors.Join(err, m.cfg.Runtime.RemoveLayer(ctx, st.ID))
		}
	}

	// That may have freed enough. After an error the usage is zero, so nothing is killed.
	disk, readErr := m.cfg.Layers()

	switch {
	case lacksBytes(disk):
		m.killLargestWriter(ctx, all, disk.Size, selectBytes)
	case lacksFiles(disk):
		m.killLargestWriter(ctx, all, disk.Files, selectFiles)
	}

	return errors.Join(err, readErr)
}

func lacksBytes(u diskspace.Usage) bool { return isNearlyFull(u.Size-u.Free, u.Size) }
func lacksFiles(u diskspace.Usage) bool { return isNearlyFull(u.Files-u.FreeFiles, u.Files) }

func selectBytes(u runtime.DiskUsage) runtime.DiskUsage { return runtime.DiskUsage{Bytes: u.Bytes} }
func selectFiles(u runtime.DiskUsage) runtime.DiskUsage { return runtime.DiskUsage{Files: u.Files} }

func isNearlyFull(used, size int64) bool { return float64(used) > maxDiskUsage*float64(size) }

// killLargestWriter kills the container that uses most of what the disk lacks. selectPart returns only
// that part of a usage: bytes or files. size is how much of it the disk has.
func (m *Manager) killLargestWriter(
	ctx context.Context, all []runtime.Status, size int64, selectPart func(runtime.DiskUsage) runtime.DiskUsage,
) {
	written := map[string]int64{}
	usage := map[string]runtime.DiskUsage{}
	for _, st := range all {
		if st.State != runtime.Running {
			continue
		}

		// An error means that the container has ended meanwhile.
		if u, err := m.cfg.Runtime.DiskUsage(ctx, st.ID); err == nil {
			usage[st.ID] = selectPart(u)
			written[st.ID] = usage[st.ID].Bytes + usage[st.ID].Files // one of them is 0
		}
	}

	id := findLargestWriter(written, size)
	if id == "" {
		return
	}

	m.cfg.Log.Warn("writable layers nearly full; killing the container that has written most",
		"container", id, "written_mib", usage[id].Bytes>>20, "files", usage[id].Files)

	if m.debugging.end(id, errDebugDiskUsage) {
		return
	}

	// The pod's worker kills the container when it finds this entry.
	m.enqueue(func() {
		if w := m.pods[plan.PodUIDOf(id)]; w != nil {
			w.enqueue(func() { w.observed.DiskUsage[id] = usage[id] })
		}
	})
}

// findLargestWriter returns the container that has written most to its root file system,
// or "" if none has written a relevant share of the disk.
func findLargestWriter(written map[string]int64, diskSize int64) (id string) {
	most := int64(minWrittenShare * float64(diskSize))
	for _, c := range slices.Sorted(maps.Keys(written)) {
		if written[c] > most {
			id = c
			most = written[c]
		}
	}

	return id
}
