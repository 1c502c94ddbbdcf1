//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"time"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/leases"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/usage"
)

// layer returns the directory of a container's writable layer. The shim creates it.
func (c Config) layer(id string) string { return filepath.Join(c.LayersDir, id) }

// DiskUsage returns the size of the container's layer above its image, with the deleted files that it holds.
func (r *Runtime) DiskUsage(ctx context.Context, id string) (runtime.DiskUsage, error) {
	c, err := r.load(ctx, id)
	if err != nil {
		return runtime.DiskUsage{}, fmt.Errorf("disk usage of %w", err)
	}

	used, err := usage.MeasureLayer(ctx, r.config.layer(id), listPIDs(ctx, c))
	if err != nil {
		return runtime.DiskUsage{}, fmt.Errorf("disk usage of container %s: %w", id, err)
	}

	return used, nil
}

// listPIDs returns the processes of a container, or nil if it has ended or its shim does not answer.
func listPIDs(ctx context.Context, c client.Container) (pids []uint32) {
	const timeout = 2 * time.Second

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	task, err := loadTask(ctx, c)
	if err != nil || task == nil {
		return nil
	}

	processes, err := task.Pids(ctx)
	if err != nil {
		return nil
	}

	for _, process := range processes {
		pids = append(pids, process.Pid)
	}

	return pids
}

// RemoveLayer deletes the task and the writable layer of a container whose exit is in the journal.
func (r *Runtime) RemoveLayer(ctx context.Context, id string) error {
	record, err := journal.Load(r.config.journal(), id)
	if err != nil || record == nil || record.Exit == nil {
		return err
	}

	c, err := r.load(ctx, id)
	if errors.Is(err, runtime.ErrNotFound) {
		return nil
	}

	if err != nil {
		return fmt.Errorf("remove the layer of %w", err)
	}

	pod, err := podOf(ctx, c)
	if err != nil {
		return fmt.Errorf("remove the layer of container %s: %w", id, err)
	}
	defer r.pods.Lock(pod)()

	if err := deleteTaskOf(ctx, c); err != nil {
		return fmt.Errorf("remove the layer of container %s: %w", id, err)
	}

	return os.RemoveAll(r.config.layer(id))
}

// Pull pulls an image, unless that takes the daemons' reserve of the disk.
func (r *Runtime) Pull(ctx context.Context, f runtime.Fetch) (runtime.Image, error) {
	return keepReserve(ctx, r, leaveParts, func(ctx context.Context) (runtime.Image, error) {
		return r.imageStore.Pull(ctx, f)
	})
}

// Receive adds an image from an archive, unless that takes the daemons' reserve of the disk.
func (r *Runtime) Receive(ctx context.Context, t runtime.Transfer, tar io.Reader) (runtime.Image, error) {
	return keepReserve(ctx, r, freeParts, func(ctx context.Context) (runtime.Image, error) {
		return r.imageStore.Receive(ctx, t, tar)
	})
}

// leftovers is what happens to the stored parts of an image that fails.
type leftovers int

const (
	leaveParts leftovers = iota // until the next garbage collection, so that a retry can use them
	freeParts                   // at once, because no quota counts those of a failed load
)

// reserveInterval is how often the disk is measured while an image is stored.
const reserveInterval = 50 * time.Millisecond

var errDiskLow = fmt.Errorf("%w: the image does not fit the node's disk: %w", runtime.ErrUnavailable, syscall.ENOSPC)

// keepReserve calls store, and cancels it when the disk is low. The size of an unpacked image is not known before.
// The reserve is the part of the disk that stays free for the daemons (decision 62).
func keepReserve[T any](
	ctx context.Context, r *Runtime, onFailure leftovers, store func(context.Context) (T, error),
) (out T, err error) {
	dir, err := r.findImageDir(ctx)
	if err != nil {
		return out, err
	}

	spare, err := allocateSpare(dir)
	if err != nil {
		return out, err
	}

	// A lease of containerd keeps the parts from its garbage collection until the image has a name.
	lease, err := r.client.LeasesService().Create(ctx, leases.WithRandomID(), leases.WithExpiration(24*time.Hour))
	if err != nil {
		spare.Close()
		return out, fmt.Errorf("create a lease for an image: %w", err)
	}

	ctx, cancel := context.WithCancelCause(leases.WithLease(ctx, lease.ID))
	defer cancel(nil)

	go func() {
		for wait.Sleep(ctx, reserveInterval) == nil {
			if disk, err := diskspace.Read(dir); err == nil && disk.IsLow() {
				cancel(errDiskLow)
			}
		}
	}()

	out, err = store(ctx)

	disk, diskErr := diskspace.Read(dir)

	// A write may have failed on the full disk before the next measurement.
	isLowNow := diskErr == nil && disk.IsLow()
	isLow := isLowNow || errors.Is(context.Cause(ctx), errDiskLow)

	spare.Close()

	release, done := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer done()

	var opts []leases.DeleteOpt

	mustFree := isLow || onFailure == freeParts
	if err != nil && mustFree {
		opts = append(opts, leases.SynchronousDelete) // frees the parts that were stored
	}

	if err != nil && isLow {
		err = errDiskLow

		// containerd repeats a cleanup that failed on the full disk only when another snapshot is removed. So create an
		// empty snapshot under the lease, which is removed with the lease below.
		_, _ = r.client.SnapshotService(snapshotter).Prepare(release, lease.ID, "")
	}

	_ = r.client.LeasesService().Delete(release, lease, opts...) // otherwise it expires

	return out, err
}

// allocateSpare returns a file that occupies some of the disk until it is closed. A layer can fill the disk
// between two measurements, and containerd needs space to remove it.
func allocateSpare(dir string) (*os.File, error) {
	const size = 4 << 20

	f, err := os.CreateTemp(dir, "spare")
	if err != nil {
		return nil, fmt.Errorf("reserve disk space for an image: %w", err)
	}

	_ = os.Remove(f.Name())
	_ = unix.Fallocate(int(f.Fd()), 0, 0, size) // not every file system supports it

	return f, nil
}
