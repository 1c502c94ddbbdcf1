// Package cgroup creates, limits and removes cgroups, version 2 or 1. The package nodeagent/runtime/stats reads
// their usage.
//
// A group is a path below the root of each hierarchy, such as /clusterd/w1/edge.
package cgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// Root is where the cgroups of a machine are mounted.
const Root = "/sys/fs/cgroup"

// IsUnified reports whether the cgroups at root have version 2. Version 1 has a hierarchy for each controller.
func IsUnified(root string) bool { return exists(filepath.Join(root, "cgroup.controllers")) }

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// Check returns an error if the cgroups at root lack a controller. Without it the node would
// be ready but could not start any pod.
func Check(root string) error {
	missing := slices.DeleteFunc([]string{"cpu", "memory", "pids"}, func(controller string) bool {
		return hasController(root, controller)
	})
	if len(missing) == 0 {
		return nil
	}

	return fmt.Errorf(
		"cgroup controllers are missing at %s: %s; mount them, or enable them in the kernel's command line",
		root, strings.Join(missing, ", "),
	)
}

func hasController(root, controller string) bool {
	unified, err := os.ReadFile(filepath.Join(root, "cgroup.controllers"))
	if err != nil {
		return exists(filepath.Join(root, controller, "cgroup.procs"))
	}

	return slices.Contains(strings.Fields(string(unified)), controller)
}

// Enter creates a cgroup with a memory controller, and moves this process into it. The process leaves
// its systemd unit.
func Enter(root, group string) error {
	if IsUnified(root) {
		if err := delegate(root, group, "+memory"); err != nil {
			return fmt.Errorf("enable the memory controller for cgroup %s: %w", group, err)
		}

		return enterHierarchy(root, group, os.Getpid())
	}

	for _, name := range []string{"memory", "systemd"} {
		hierarchy := filepath.Join(root, name)
		if !exists(hierarchy) {
			continue // the machine has no systemd
		}

		if err := enterHierarchy(hierarchy, group, os.Getpid()); err != nil {
			return err
		}
	}

	return nil
}

// delegate makes each parent of a group pass controllers on, such as "+memory".
func delegate(root, group, controllers string) error {
	if err := os.MkdirAll(filepath.Join(root, group), 0o755); err != nil {
		return err
	}

	parent := root
	for name := range strings.SplitSeq(strings.Trim(group, "/"), "/") {
		if err := write(parent, "cgroup.subtree_control", controllers); err != nil {
			return err
		}

		parent = filepath.Join(parent, name)
	}

	return nil
}

func enterHierarchy(hierarchy, group string, pid int) error {
	dir := filepath.Join(hierarchy, group)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("create a cgroup: %w", err)
	}

	if err := write(dir, "cgroup.procs", strconv.Itoa(pid)); err != nil {
		return fmt.Errorf("enter a cgroup: %w", err)
	}

	return nil
}

func write(dir, file, value string) error {
	return os.WriteFile(filepath.Join(dir, file), []byte(value), 0o644)
}

// Swap says what LimitMemory does about swap.
type Swap bool

const (
	// IgnoreSwap leaves the limit of swap as it is.
	IgnoreSwap Swap = false
	// ForbidSwap lets the cgroup use no swap. It fails if the kernel cannot limit swap.
	ForbidSwap Swap = true
)

// LimitMemory sets the memory limit of a cgroup, in bytes. With version 1, the kernel refuses a limit
// that is below the current usage: the cgroup then keeps its previous limit.
func LimitMemory(root, group, limit string, swap Swap) error {
	type setting struct{ file, value string }

	dir := filepath.Join(root, group)
	settings := []setting{{"memory.max", limit}, {"memory.swap.max", "0"}}

	if legacy := filepath.Join(root, "memory", group); exists(legacy) {
		dir = legacy
		settings = []setting{{"memory.limit_in_bytes", limit}, {"memory.memsw.limit_in_bytes", limit}}
	}

	if swap == IgnoreSwap {
		settings = settings[:1]
	}

	for _, s := range settings {
		err := write(dir, s.file, s.value)
		if errors.Is(err, syscall.EBUSY) {
			// Version 1 has refused a limit below the current usage.
			return nil
		}

		if err != nil {
			return fmt.Errorf("limit the memory of a cgroup: %w", err)
		}
	}

	return nil
}

// OpenSocketMemory returns a function that reads how many bytes of socket buffers count against
// the memory limit of a cgroup. In version 1, none do. The function also works after chroot.
func OpenSocketMemory(root, group string) (read func() int64) {
	file, err := os.Open(filepath.Join(root, group, "memory.stat"))
	if err != nil {
		return func() int64 { return 0 }
	}

	return func() (size int64) {
		var stat [1024]byte // the field is one of the first
		n, _ := file.ReadAt(stat[:], 0)
		_, rest, _ := strings.Cut(string(stat[:n]), "\nsock ")
		_, _ = fmt.Sscan(rest, &size)

		return size
	}
}

// FindDirs returns the directories that a cgroup has, in all hierarchies.
func FindDirs(root, group string) []string {
	hierarchies := []string{root}
	if !IsUnified(root) {
		hierarchies, _ = filepath.Glob(filepath.Join(root, "*")) // the pattern is valid
	}

	var dirs []string
	for _, hierarchy := range hierarchies {
		if dir := filepath.Join(hierarchy, group); exists(dir) {
			dirs = append(dirs, dir)
		}
	}

	return dirs
}

// HasChildren reports whether a cgroup has others below it, in any hierarchy.
func HasChildren(root, group string) bool {
	return slices.ContainsFunc(FindDirs(root, group), func(dir string) bool {
		entries, _ := os.ReadDir(dir)
		return slices.ContainsFunc(entries, fs.DirEntry.IsDir)
	})
}

// RemoveIfEmpty removes a cgroup from each hierarchy in which it has no processes and no children.
func RemoveIfEmpty(root, group string) {
	for _, dir := range FindDirs(root, group) {
		_ = syscall.Rmdir(dir)
	}
}

// Remove removes a cgroup with its children from all hierarchies, and returns how many directories that were.
// It fails for those that have processes, and continues with the others.
func Remove(root, group string) (removed int, err error) {
	for _, top := range FindDirs(root, group) {
		for _, dir := range slices.Backward(listTree(top)) {
			switch failure := syscall.Rmdir(dir); {
			case failure == nil:
				removed++
			case err == nil && !errors.Is(failure, fs.ErrNotExist):
				err = fmt.Errorf("remove cgroup %s: %w", dir, failure)
			}
		}
	}

	return removed, err
}

// ListProcesses returns the processes of a cgroup and its children.
func ListProcesses(root, group string) (pids []int) {
	for _, top := range FindDirs(root, group) {
		for _, dir := range listTree(top) {
			text, _ := os.ReadFile(filepath.Join(dir, "cgroup.procs")) // it may be gone by now

			for field := range strings.FieldsSeq(string(text)) {
				if pid, _ := strconv.Atoi(field); pid > 0 { // 0 is a process of another PID namespace
					pids = append(pids, pid)
				}
			}
		}
	}

	// With version 1, each hierarchy lists the same processes.
	slices.Sort(pids)

	return slices.Compact(pids)
}

// listTree returns a directory and those below it, parents first. It skips those that disappear meanwhile.
func listTree(top string) (dirs []string) {
	_ = filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			dirs = append(dirs, path)
		}

		return nil
	})

	return dirs
}
