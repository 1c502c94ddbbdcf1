//go:build linux

package stats

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// tightMemory is the share of a memory limit above which too little is left for the files that a program runs from.
const tightMemory = 0.9

// OpenLimits returns a reader of the cgroup's counters. All containers of a node are polled with it, so it reads the
// limits only once, and only the files that can matter with them. The library would read all files of a controller.
func (g *Group) OpenLimits() (runtime.LimitReader, error) {
	usageFile, limitFile := "memory.current", "memory.max"
	if _, isLegacy := g.legacy["memory"]; isLegacy {
		usageFile, limitFile = "memory.usage_in_bytes", "memory.limit_in_bytes"
	}

	var limits runtime.Usage

	quotaErr := g.readCPUQuota(&limits)
	memoryLimit, err := g.readNumber("memory", limitFile)

	if err := errors.Join(quotaErr, err); err != nil {
		return nil, fmt.Errorf("read the limits of a cgroup: %w", err)
	}

	return func() (c runtime.LimitCounters, err error) {
		err = g.readRefusedForks(&c)

		if limits.CPUQuota > 0 {
			stat, readErr := g.readCounters("cpu", "cpu.stat")
			c.Periods = stat["nr_periods"]
			c.ThrottledPeriods = stat["nr_throttled"]
			err = errors.Join(err, readErr)
		}

		if memoryLimit > 0 {
			err = errors.Join(err, g.readTightMemory(&c, usageFile, memoryLimit))
		}

		return c, err
	}, nil
}

func (g *Group) readRefusedForks(c *runtime.LimitCounters) error {
	events, err := g.readCounters("pids", "pids.events")
	c.RefusedForks = events["max"]

	if c.RefusedForks == 0 {
		return err
	}

	// Before Linux 6.11, and in version 1, the file also counts refusals by the limit of a parent.
	limit, err := g.readNumber("pids", "pids.max")
	peak, peakErr := g.readNumber("pids", "pids.peak") // since Linux 6.1
	c.IsBelowProcessLimit = limit == 0 || (peakErr == nil && peak < limit)

	return err
}

func (g *Group) readTightMemory(c *runtime.LimitCounters, usageFile string, limit int64) error {
	tight := int64(tightMemory * float64(limit))

	usage, err := g.readNumber("memory", usageFile)
	if usage < tight {
		return err
	}

	stat, err := g.readCounters("memory", "memory.stat")

	// Whatever is not on the lists of file pages cannot be freed: anonymous and shared memory, and the kernel's.
	if usage-stat["active_file"]-stat["inactive_file"] >= tight {
		c.IsMemoryTight = true
		c.MajorFaults = stat["pgmajfault"]
	}

	return err
}

// readNumber reads a file with one number. It returns 0 for the values that stand for no limit.
func (g *Group) readNumber(controller, name string) (int64, error) {
	data, err := os.ReadFile(g.file(controller, name))

	text := strings.TrimSpace(string(data))
	if err != nil || text == "max" {
		return 0, err
	}

	number, err := strconv.ParseUint(text, 10, 64)

	return toLimit(number), err
}

// readCounters reads a file with a name and a number on each line.
func (g *Group) readCounters(controller, name string) (map[string]int64, error) {
	data, err := os.ReadFile(g.file(controller, name))
	counters := map[string]int64{}

	for line := range strings.Lines(string(data)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		counters[key], _ = strconv.ParseInt(value, 10, 64)
	}

	return counters, err
}
