//go:build linux

// Package podgroup configures the cgroups above the containers of a node.
package podgroup

import (
	"fmt"
	"math"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
)

// MilliCPU is the CPU share of all pods together. The edge and the shims beside them have the
// default of 1000 each, however many pods are busy.
const MilliCPU = 2000

// Path returns the cgroup of all pods of a node, or one below it. node is a cgroup such as /clusterd/w1.
func Path(node string, below ...string) string { return path.Join(node, "pods", path.Join(below...)) }

// Limit sets the CPU share of a pod in thousandths of a core, and its memory limit in bytes. 0 changes nothing.
// Memory of ended containers counts in the cgroup of their pod, such as files in memory.
func Limit(group string, milliCPU, memory int64) error {
	if milliCPU > 0 {
		if err := cgroup.WeighCPU(cgroup.Root, group, milliCPU); err != nil {
			return err
		}
	}

	if memory == 0 {
		return nil
	}

	return cgroup.LimitMemory(cgroup.Root, group, strconv.FormatInt(memory, 10), cgroup.Swap(CanLimitSwap()))
}

// Remove removes the cgroup of a pod whose containers were removed. Processes that are still there belong to containers
// that the runtime has forgotten. It kills these, and fails until they have ended.
func Remove(group string) error {
	_, err := cgroup.Remove(cgroup.Root, group)
	if err == nil {
		return nil
	}

	for _, pid := range cgroup.ListProcesses(cgroup.Root, group) {
		_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended
	}

	return err
}

// LimitAll keeps a reserve of CPU, processes and memory for the daemons. group has all pods, and memory is their
// limit in bytes, or 0.
func LimitAll(group string, memory int64) error {
	if err := cgroup.WeighCPU(cgroup.Root, group, MilliCPU); err != nil {
		return err
	}

	processes, err := ComputeProcesses()
	if err != nil {
		return err
	}

	if err := cgroup.LimitProcesses(cgroup.Root, group, processes); err != nil {
		return err
	}

	if memory == 0 {
		return nil
	}

	// A container without a limit would fill the swap space, and stall the machine. Version 1 limits memory
	// and swap together, and would refuse to raise the limit later.
	forbidsSwap := CanLimitSwap() && cgroup.IsUnified(cgroup.Root)

	return cgroup.LimitMemoryIfUnused(cgroup.Root, group, memory, cgroup.Swap(forbidsSwap))
}

// ComputeProcesses returns the most processes and threads of all pods together: three quarters of what the
// kernel allows.
func ComputeProcesses() (int64, error) { return computePodsProcesses("/proc/sys/kernel") }

// computePodsProcesses is ComputeProcesses with the directory of the kernel's parameters.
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

// CanLimitSwap reports whether the kernel can limit swap. Otherwise runc returns an error for the limit. With cgroup
// version 2, the limit is also set on a machine without swap, because it must hold when swap is added later.
func CanLimitSwap() bool {
	if cgroup.IsUnified(cgroup.Root) {
		files, _ := filepath.Glob(cgroup.Root + "/*/memory.swap.max") // the root has no limits
		return len(files) > 0
	}

	// The file has a header, and a line for each swap device.
	b, err := os.ReadFile("/proc/swaps")
	if err != nil || strings.Count(string(b), "\n") < 2 {
		return false
	}

	_, err = os.Stat(cgroup.Root + "/memory/memory.memsw.limit_in_bytes")

	return err == nil
}
