//go:build linux

package containerd

import (
	"context"
	"fmt"
	"os"

	"github.com/containerd/errdefs"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Usage returns the usage of a container from its cgroups.
func (r *Runtime) Usage(ctx context.Context, id string) (runtime.Usage, error) {
	st, err := r.Status(ctx, id)
	if err != nil {
		return runtime.Usage{}, err
	}

	if st.State != runtime.Running {
		return runtime.Usage{}, fmt.Errorf("usage of container %s: %w", id, runtime.ErrNotRunning)
	}

	u, err := cgroup.ReadUsage(st.PID)
	if os.IsNotExist(err) {
		err = runtime.ErrNotRunning // the container has just ended
	}

	if err != nil {
		return runtime.Usage{}, fmt.Errorf("usage of container %s: %w", id, err)
	}

	u.StartedAt = st.StartedAt

	return u, nil
}

// DiskUsage returns the size of the container's layer above its image.
func (r *Runtime) DiskUsage(ctx context.Context, id string) (runtime.DiskUsage, error) {
	u, err := r.client.SnapshotService(snapshotter).Usage(ctx, id)
	if errdefs.IsNotFound(err) {
		err = runtime.ErrNotFound
	}

	if err != nil {
		return runtime.DiskUsage{}, fmt.Errorf("disk usage of container %s: %w", id, err)
	}

	return runtime.DiskUsage{Bytes: u.Size, Files: u.Inodes}, nil
}
