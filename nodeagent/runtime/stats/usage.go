//go:build linux

package stats

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/containerd/cgroups/v3/cgroup1"
	stats1 "github.com/containerd/cgroups/v3/cgroup1/stats"
	"github.com/containerd/cgroups/v3/cgroup2"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// ReadUsage returns the usage and the limits of CPU, memory and disks.
// The error is fs.ErrNotExist if the cgroup has been removed, or lacks the CPU or memory controller. Each controller is
// either in cgroup version 1 (legacy) or in version 2 (unified), and a machine can mix both.
func (g *Group) ReadUsage() (runtime.Usage, error) {
	var usage runtime.Usage

	// The quota comes last. Unlike the library, it fails if the cgroup was removed meanwhile.
	for _, read := range []func(*runtime.Usage) error{g.readCPU, g.readMemory, g.readDisks, g.readCPUQuota} {
		if err := read(&usage); err != nil {
			return runtime.Usage{}, fmt.Errorf("read a cgroup: %w", err)
		}
	}

	return usage, nil
}

// ReadUnreclaimable returns the bytes of anonymous and shared memory, which the kernel cannot free like the page cache.
func (g *Group) ReadUnreclaimable() (sum int64, err error) {
	text, err := os.ReadFile(g.file("memory", "memory.stat"))

	for line := range strings.Lines(string(text)) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), " "); key {
		case "anon", "rss", "shmem": // the first two are the same in versions 2 and 1
			bytes, _ := strconv.ParseInt(value, 10, 64)
			sum += bytes
		}
	}

	return sum, err
}

func (g *Group) readCPU(usage *runtime.Usage) error {
	if path, isLegacy := g.legacy["cpu"]; isLegacy {
		return g.readLegacyCPU(path, usage)
	}

	metrics, err := g.statUnified(cgroup2.StatCPU)
	if err != nil {
		return err
	}

	usage.CPU = time.Duration(metrics.CPU.UsageUsec) * time.Microsecond
	usage.Periods = int64(metrics.CPU.NrPeriods)
	usage.ThrottledPeriods = int64(metrics.CPU.NrThrottled)
	usage.Throttled = time.Duration(metrics.CPU.ThrottledUsec) * time.Microsecond

	return nil
}

func (g *Group) readLegacyCPU(path string, usage *runtime.Usage) error {
	cpu := &stats1.CPUStat{Usage: &stats1.CPUUsage{}, Throttling: &stats1.Throttle{}}
	metrics := &stats1.Metrics{CPU: cpu}

	if err := cgroup1.NewCpuacct(g.root).Stat(g.legacy["cpuacct"], metrics); err != nil {
		return err
	}

	if err := cgroup1.NewCpu(g.root).Stat(path, metrics); err != nil {
		return err
	}

	usage.CPU = time.Duration(cpu.Usage.Total)
	usage.Periods = int64(cpu.Throttling.Periods)
	usage.ThrottledPeriods = int64(cpu.Throttling.ThrottledPeriods)
	usage.Throttled = time.Duration(cpu.Throttling.ThrottledTime)

	return nil
}

// readCPUQuota reads the files itself, because the library can only write them.
func (g *Group) readCPUQuota(usage *runtime.Usage) error {
	dir := filepath.Join(g.root, g.unified)
	files := []string{"cpu.max"}

	if path, isLegacy := g.legacy["cpu"]; isLegacy {
		dir = filepath.Join(g.root, "cpu", path)
		files = []string{"cpu.cfs_quota_us", "cpu.cfs_period_us"}
	}

	var values []string
	for _, file := range files {
		data, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil {
			return err
		}

		values = append(values, strings.Fields(string(data))...)
	}

	if len(values) != 2 {
		return fmt.Errorf("CPU limit in %s must be a quota and a period, got %q", dir, values)
	}

	var err error
	if quota := values[0]; quota != "max" && quota != "-1" {
		if usage.CPUQuota, err = strconv.ParseInt(quota, 10, 64); err != nil {
			return err
		}
	}

	usage.CPUPeriod, err = strconv.ParseInt(values[1], 10, 64)

	return err
}

func (g *Group) readMemory(usage *runtime.Usage) error {
	if path, isLegacy := g.legacy["memory"]; isLegacy {
		return g.readLegacyMemory(path, usage)
	}

	metrics, err := g.statUnified(cgroup2.StatMemory)
	if err != nil {
		return err
	}

	// The library gives zeros for files that it cannot read. No process runs with a limit of 0.
	memory := metrics.Memory
	if memory.UsageLimit == 0 {
		return fmt.Errorf("memory controller of %s: %w", g.unified, fs.ErrNotExist)
	}

	usage.MemoryUsage = int64(memory.Usage)
	usage.Memory = max(0, usage.MemoryUsage-int64(memory.InactiveFile))
	usage.RSS = int64(memory.Anon)
	usage.Unreclaimable = int64(memory.Anon + memory.Shmem)
	usage.PageCache = int64(memory.File)
	usage.Swap = int64(memory.SwapUsage)
	usage.MemoryLimit = toLimit(memory.UsageLimit)

	return nil
}

func (g *Group) readLegacyMemory(path string, usage *runtime.Usage) error {
	var metrics stats1.Metrics
	if err := g.statLegacyMemory(path, &metrics); err != nil {
		return err
	}

	memory := metrics.Memory
	usage.MemoryUsage = int64(memory.Usage.Usage)
	usage.Memory = max(0, usage.MemoryUsage-int64(memory.TotalInactiveFile))
	usage.RSS = int64(memory.TotalRSS)
	usage.PageCache = int64(memory.TotalCache)
	usage.MemoryLimit = toLimit(memory.Usage.Limit)

	// The library skips these counters. A kernel that does not account for swap has none for that.
	stat, err := os.ReadFile(filepath.Join(g.root, "memory", path, "memory.stat"))
	_, swap, _ := strings.Cut(string(stat), "\ntotal_swap ")
	_, _ = fmt.Sscan(swap, &usage.Swap)

	_, shared, _ := strings.Cut(string(stat), "\ntotal_shmem ")
	_, _ = fmt.Sscan(shared, &usage.Unreclaimable)
	usage.Unreclaimable += usage.RSS

	return err
}

// readDisks reports no disks if the controller is off. Nothing else needs it.
func (g *Group) readDisks(usage *runtime.Usage) error {
	if path, isLegacy := g.legacy["blkio"]; isLegacy {
		return g.readLegacyDisks(path, usage)
	}

	metrics, err := g.statUnified(cgroup2.StatIO)
	if err != nil {
		return err
	}

	for _, entry := range metrics.Io.Usage {
		// The kernel also lists devices without counters, and the library gives zeros for them.
		if entry.Rios+entry.Wios+entry.Rbytes+entry.Wbytes == 0 {
			continue
		}

		disk := ensureDisk(usage, entry.Major, entry.Minor)
		disk.Reads = int64(entry.Rios)
		disk.Writes = int64(entry.Wios)
		disk.ReadBytes = int64(entry.Rbytes)
		disk.WrittenBytes = int64(entry.Wbytes)
	}

	return nil
}

func (g *Group) readLegacyDisks(path string, usage *runtime.Usage) error {
	var metrics stats1.Metrics

	err := cgroup1.NewBlkio(g.root).Stat(path, &metrics)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	if err != nil {
		return err
	}

	for _, entry := range metrics.Blkio.IoServicedRecursive {
		switch entry.Op {
		case "Read":
			ensureDisk(usage, entry.Major, entry.Minor).Reads = int64(entry.Value)
		case "Write":
			ensureDisk(usage, entry.Major, entry.Minor).Writes = int64(entry.Value)
		}
	}

	for _, entry := range metrics.Blkio.IoServiceBytesRecursive {
		switch entry.Op {
		case "Read":
			ensureDisk(usage, entry.Major, entry.Minor).ReadBytes = int64(entry.Value)
		case "Write":
			ensureDisk(usage, entry.Major, entry.Minor).WrittenBytes = int64(entry.Value)
		}
	}

	return nil
}

// ensureDisk returns the counters of a disk, and adds them if necessary. A disk without a name in sysfs
// is named by its number, such as 8:0.
func ensureDisk(usage *runtime.Usage, major, minor uint64) *runtime.DiskIO {
	device := fmt.Sprintf("%d:%d", major, minor)
	if target, err := os.Readlink("/sys/dev/block/" + device); err == nil {
		device = "/dev/" + filepath.Base(target)
	}

	i := slices.IndexFunc(usage.Disks, func(disk runtime.DiskIO) bool { return disk.Device == device })
	if i < 0 {
		i = len(usage.Disks)
		usage.Disks = append(usage.Disks, runtime.DiskIO{Device: device})
	}

	return &usage.Disks[i]
}
