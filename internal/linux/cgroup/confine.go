package cgroup

import (
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
)

// Limits are the resources of a cgroup.
type Limits struct {
	Memory    int64 // bytes
	Processes int64 // including threads
	MilliCPU  int64 // as in WeighCPU
}

// Confine creates a cgroup with limits, and moves a process into it.
func Confine(root, group string, pid int, limits Limits) error {
	hierarchies := []string{filepath.Join(root, "memory"), filepath.Join(root, "pids"), filepath.Join(root, "cpu")}

	if IsUnified(root) {
		hierarchies = []string{root}

		if err := delegate(root, group, "+memory +pids +cpu"); err != nil {
			return fmt.Errorf("enable the controllers for cgroup %s: %w", group, err)
		}
	}

	for _, hierarchy := range hierarchies {
		if err := enterHierarchy(hierarchy, group, pid); err != nil {
			return err
		}
	}

	return errors.Join(
		LimitMemory(root, group, strconv.FormatInt(limits.Memory, 10), IgnoreSwap),
		LimitProcesses(root, group, limits.Processes),
		WeighCPU(root, group, limits.MilliCPU),
	)
}
