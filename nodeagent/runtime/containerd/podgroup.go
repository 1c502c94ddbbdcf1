//go:build linux

package containerd

import (
	"context"
	"fmt"
	"maps"
	"math"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
)

// podsMilliCPU is the CPU share of all pods together. The edge and the shims beside them have the
// default of 1000 each, however many pods are busy.
const podsMilliCPU = 2000

// podGroup returns the cgroup of all pods, or one below it.
func (c Config) podGroup(below ...string) string {
	return path.Join(c.Cgroup, "pods", path.Join(below...))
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
			if entry.IsDir() && entry.Name() != verifyID {
				pods[entry.Name()] = true
			}
		}
	}

	return slices.Collect(maps.Keys(pods)), nil
}

// limitPod configures the cgroups of a container's pod and of all pods, and returns the pod. They
// exist since the task of the container was created. Memory of ended containers counts in the
// cgroup of their pod, such as files in memory.
func (r *Runtime) limitPod(ctx context.Context, c client.Container) (pod string, err error) {
	info, err := c.Info(ctx, client.WithoutRefreshedMetadata)
	if err != nil {
		return "", err
	}

	if err := r.config.limitAllPods(); err != nil {
		return "", err
	}

	pod = info.Labels[podLabel]
	group := r.config.podGroup(pod)

	if milliCPU, err := strconv.ParseInt(info.Labels[podCPULabel], 10, 64); err == nil {
		if err := cgroup.WeighCPU(cgroup.Root, group, milliCPU); err != nil {
			return "", err
		}
	}

	if info.Labels[podMemoryLabel] == "" {
		return pod, nil
	}

	return pod, cgroup.LimitMemory(cgroup.Root, group, info.Labels[podMemoryLabel], cgroup.Swap(canLimitSwap()))
}

// limitAllPods keeps a reserve of CPU, processes and memory for the daemons.
func (c Config) limitAllPods() error {
	if err := cgroup.WeighCPU(cgroup.Root, c.podGroup(), podsMilliCPU); err != nil {
		return err
	}

	processes, err := computePodsProcesses("/proc/sys/kernel")
	if err != nil {
		return err
	}

	if err := cgroup.LimitProcesses(cgroup.Root, c.podGroup(), processes); err != nil {
		return err
	}

	if c.PodsMemory == 0 {
		return nil
	}

	return cgroup.LimitMemoryIfUnused(cgroup.Root, c.podGroup(), c.PodsMemory)
}

// computePodsProcesses returns the most processes and threads of all pods together: three quarters of what the
// kernel allows. dir has the kernel's parameters.
func computePodsProcesses(dir string) (int64, error) {
	most := int64(math.MaxInt64)
	for _, name := range []string{"pid_max", "threads-max"} {
		text, err := os.ReadFile(path.Join(dir, name))
		if err != nil {
			return 0, fmt.Errorf("read the kernel's limit of processes: %w", err)
		}

		limit, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		if err != nil {
			return 0, fmt.Errorf("parse kernel.%s: %w", name, err)
		}

		most = min(most, limit)
	}

	return most / 4 * 3, nil
}

// withOOMScore makes the kernel kill the process that exceeds its reserved memory most, when all pods together
// have used up theirs. The kernel adds the score to the usage, in thousandths of the limit. It also keeps a
// container from inheriting the protection of the daemons.
func (c Config) withOOMScore(reserved int64) oci.SpecOpts {
	return func(_ context.Context, _ oci.Client, _ *containers.Container, s *specs.Spec) error {
		score := 1000
		if c.PodsMemory > 0 {
			score = max(2, 1000-int(1000*reserved/c.PodsMemory))
		}

		s.Process.OOMScoreAdj = &score

		return nil
	}
}
