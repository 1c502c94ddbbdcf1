package cgroup

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Shares returns cpu.shares of version 1 for thousandths of a core.
// The bounds are those of the kernel.
func Shares(milliCPU int64) int64 { return min(max(2, milliCPU*1024/1000), 1<<18) }

// Weight returns cpu.weight of version 2 for thousandths of a core. It is proportional from 10m to 100 cores.
// The conversion of runc and Kubernetes is not: it gives 1 for 25m, and 4 for 100m.
func Weight(milliCPU int64) int64 { return min(max(1, (milliCPU+5)/10), 10_000) }

// WeighCPU sets the CPU time that a cgroup gets in relation to its siblings, while they compete for it.
func WeighCPU(root, group string, milliCPU int64) error {
	dir := filepath.Join(root, "cpu", group)
	file := "cpu.shares"
	value := Shares(milliCPU)

	if IsUnified(root) {
		dir = filepath.Join(root, group)
		file = "cpu.weight"
		value = Weight(milliCPU)
	}

	if err := write(dir, file, strconv.FormatInt(value, 10)); err != nil {
		return fmt.Errorf("set the CPU weight of a cgroup: %w", err)
	}

	return nil
}

// LimitMemoryIfUnused is LimitMemory, but keeps the previous limit while the cgroup uses more than the new one.
// Version 2 would kill processes then.
func LimitMemoryIfUnused(root, group string, limit int64, swap Swap) error {
	if UsesMore(root, group, limit) {
		return nil
	}

	return LimitMemory(root, group, strconv.FormatInt(limit, 10), swap)
}

// UsesMore reports whether a cgroup of version 2 uses more bytes of memory than a limit.
func UsesMore(root, group string, limit int64) bool {
	current, _ := os.ReadFile(filepath.Join(root, group, "memory.current")) // version 1 has no such file
	used, err := strconv.ParseInt(strings.TrimSpace(string(current)), 10, 64)

	return err == nil && used > limit
}

// LimitProcesses sets the most processes and threads of a cgroup. Those that exist keep running.
func LimitProcesses(root, group string, limit int64) error {
	dir := filepath.Join(root, "pids", group)
	if IsUnified(root) {
		dir = filepath.Join(root, group)
	}

	if err := write(dir, "pids.max", strconv.FormatInt(limit, 10)); err != nil {
		return fmt.Errorf("limit the processes of a cgroup: %w", err)
	}

	return nil
}
