//go:build linux

package containerd

import (
	"context"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/usage"
)

// Usage returns the usage of a container from its cgroups.
func (r *Runtime) Usage(ctx context.Context, id string) (runtime.Usage, error) {
	status, isKnown := r.running.find(id)
	if !isKnown {
		var err error
		if status, err = r.Status(ctx, id); err != nil {
			return runtime.Usage{}, err
		}
	}

	return usage.Read(status)
}

// OpenLimits implements runtime.LimitMeter with the container's cgroups.
func (*Runtime) OpenLimits(pid int) (runtime.LimitReader, error) { return usage.OpenLimits(pid) }
