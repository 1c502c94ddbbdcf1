//go:build linux

package containerd

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/podgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/oomscore"
)

// podGroup returns the cgroup of all pods, or one below it.
func (c Config) podGroup(below ...string) string {
	return podgroup.Path(c.Cgroup, below...)
}

// Pods returns the pods that have a cgroup.
func (r *Runtime) Pods(context.Context) ([]string, error) {
	pods := map[string]bool{}

	for _, dir := range cgroup.FindDirs(cgroup.Root, r.config.podGroup()) {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return nil, fmt.Errorf("list the cgroups of pods: %w", err)
		}

		for _, entry := range entries {
			if entry.IsDir() && entry.Name() != verifyID { // the test container of Verify is not a pod
				pods[entry.Name()] = true
			}
		}
	}

	return slices.Collect(maps.Keys(pods)), nil
}

// limitPod configures the cgroups of a container's pod and of all pods, and returns the pod. Call it after the
// container's task was created, because that creates the cgroups.
func (r *Runtime) limitPod(ctx context.Context, c client.Container) (pod string, err error) {
	info, err := c.Info(ctx, client.WithoutRefreshedMetadata)
	if err != nil {
		return "", err
	}

	if err := podgroup.LimitAll(r.config.podGroup(), r.config.PodsMemory); err != nil {
		return "", err
	}

	pod = info.Labels[podLabel]
	milliCPU, _ := strconv.ParseInt(info.Labels[podCPULabel], 10, 64) // 0 without the label
	memory, _ := strconv.ParseInt(info.Labels[podMemoryLabel], 10, 64)

	return pod, podgroup.Limit(r.config.podGroup(pod), milliCPU, memory)
}

// withOOMScore sets the score with which a container starts. It also keeps the container from inheriting the
// protection of the daemons.
func (c Config) withOOMScore(memory oomscore.Memory) oci.SpecOpts {
	return func(_ context.Context, _ oci.Client, _ *containers.Container, s *specs.Spec) error {
		s.Process.OOMScoreAdj = new(oomscore.Compute(memory, c.PodsMemory))
		return nil
	}
}
