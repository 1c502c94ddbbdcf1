//go:build linux

// Package stats reads the resource usage and the limits of cgroups, version 2 or 1.
//
// It is separate from package cgroup so that clusterd does not link containerd's library. The shim imports it
// and runs once per pod, so it must not import libraries that the shim does not have.
package stats

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/containerd/cgroups/v3"
	"github.com/containerd/cgroups/v3/cgroup1"
	stats1 "github.com/containerd/cgroups/v3/cgroup1/stats"
	"github.com/containerd/cgroups/v3/cgroup2"
	stats2 "github.com/containerd/cgroups/v3/cgroup2/stats"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
)

// Group is the cgroup of a process in each hierarchy. A machine may use version 1 for some controllers,
// and version 2 for the others.
type Group struct {
	root    string            // where the hierarchies are mounted
	legacy  map[string]string // paths in version 1, by controller
	unified string            // path in version 2
}

// OfProcess returns the cgroup of a process. It can also be read after the process has ended.
func OfProcess(pid int) (*Group, error) {
	legacy, unified, err := cgroups.ParseCgroupFileUnified(fmt.Sprintf("/proc/%d/cgroup", pid))
	if err != nil {
		return nil, fmt.Errorf("find the cgroup of process %d: %w", pid, err)
	}

	return &Group{root: cgroup.Root, legacy: legacy, unified: unified}, nil
}

// At returns the cgroup that has the same path in all hierarchies, such as /clusterd/w1/edge.
func At(root, path string) *Group {
	group := &Group{root: root, unified: path}
	if !cgroup.IsUnified(root) {
		group.legacy = map[string]string{"cpu": path, "cpuacct": path, "memory": path, "blkio": path, "pids": path}
	}

	return group
}

// Path returns the cgroup in the hierarchy of a controller, such as pids.
func (g *Group) Path(controller string) string { return cmp.Or(g.legacy[controller], g.unified) }

// file returns the path of a file of a controller.
func (g *Group) file(controller, name string) string {
	if path, isLegacy := g.legacy[controller]; isLegacy {
		return filepath.Join(g.root, controller, path, name)
	}

	return filepath.Join(g.root, g.unified, name)
}

// OOMFile returns the path of the file whose line oom_kill has the result of CountOOMKills.
func (g *Group) OOMFile() string {
	if _, isLegacy := g.legacy["memory"]; isLegacy {
		return g.file("memory", "memory.oom_control")
	}

	return g.file("memory", "memory.events")
}

// ListPIDs returns the processes of the cgroup, or nil if it cannot be read.
func (g *Group) ListPIDs() (pids []uint32) {
	text, _ := os.ReadFile(g.file("pids", "cgroup.procs"))

	for field := range strings.FieldsSeq(string(text)) {
		if pid, err := strconv.ParseUint(field, 10, 32); err == nil {
			pids = append(pids, uint32(pid))
		}
	}

	return pids
}

// CountOOMKills returns how many processes the kernel has killed because memory ran out.
// It returns 0 if the cgroup cannot be read.
func (g *Group) CountOOMKills() int {
	// The getters return zero values after an error.
	if path, isLegacy := g.legacy["memory"]; isLegacy {
		var metrics stats1.Metrics
		_ = g.statLegacyMemory(path, &metrics)

		return int(metrics.GetMemoryOomControl().GetOomKill())
	}

	metrics, _ := g.statUnified(cgroup2.StatMemoryEvents)

	return int(metrics.GetMemoryEvents().GetOomKill())
}

// ReadPIDs returns the number of processes and threads, and its limit. The limit is 0 if there is none.
func (g *Group) ReadPIDs() (used, limit int64, err error) {
	if path, isLegacy := g.legacy["pids"]; isLegacy {
		var metrics stats1.Metrics
		if err := cgroup1.NewPids(g.root).Stat(path, &metrics); err != nil {
			return 0, 0, fmt.Errorf("count the processes of a cgroup: %w", err)
		}

		return int64(metrics.Pids.Current), toLimit(metrics.Pids.Limit), nil
	}

	metrics, err := g.statUnified(cgroup2.StatPids)
	if err != nil {
		return 0, 0, fmt.Errorf("count the processes of a cgroup: %w", err)
	}

	return int64(metrics.Pids.Current), toLimit(metrics.Pids.Limit), nil
}

// statUnified reads a cgroup of version 2. Missing files give zeros, and no error.
func (g *Group) statUnified(controllers cgroup2.StatMask) (*stats2.Metrics, error) {
	manager, err := cgroup2.Load(filepath.Join("/", g.unified), cgroup2.WithMountpoint(g.root))
	if err != nil {
		return nil, err
	}

	return manager.StatFiltered(controllers)
}

// statLegacyMemory skips the files for swap and kernel memory, which not every kernel has.
func (g *Group) statLegacyMemory(path string, metrics *stats1.Metrics) error {
	return cgroup1.NewMemory(g.root, cgroup1.IgnoreModules("memsw", "kmem", "kmem.tcp")).Stat(path, metrics)
}

// toLimit returns 0 for the huge numbers that stand for no limit. These differ between the versions of cgroups, so it
// uses a threshold, about 1 EiB, that no real limit reaches.
func toLimit(value uint64) int64 {
	if value > math.MaxInt64/8 {
		return 0
	}

	return int64(value)
}
