// Package cgroup reads the resource usage and limits of containers from their cgroups,
// version 2 or 1.
package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// Root is where the cgroups of a machine are mounted.
const Root = "/sys/fs/cgroup"

// Check returns an error if the cgroups at root lack a controller. Without it the node would
// be ready but could not start any pod.
func Check(root string) error {
	b, err := os.ReadFile(filepath.Join(root, "cgroup.controllers"))
	unified := strings.Fields(string(b))
	var missing []string
	for _, c := range []string{"cpu", "memory", "pids"} {
		exists := slices.Contains(unified, c)
		if err != nil { // version 1 has a hierarchy for each controller
			_, statErr := os.Stat(filepath.Join(root, c, "cgroup.procs"))
			exists = statErr == nil
		}

		if !exists {
			missing = append(missing, c)
		}
	}

	if missing != nil {
		return fmt.Errorf(
			"cgroup controllers are missing at %s: %s; mount them, or enable them in the kernel's command line",
			root, strings.Join(missing, ", "),
		)
	}

	return nil
}

// Enter creates a cgroup with a memory controller, and moves this process into it. The process leaves
// its systemd unit.
func Enter(root, group string) error {
	hierarchies := []string{root}
	_, err := os.Stat(filepath.Join(root, "cgroup.controllers"))
	isUnified := err == nil
	if !isUnified {
		hierarchies = []string{filepath.Join(root, "memory"), filepath.Join(root, "systemd")}
	}

	for _, dir := range hierarchies {
		if _, err := os.Stat(dir); err != nil {
			continue // the machine has no systemd
		}

		if err := os.MkdirAll(filepath.Join(dir, group), 0o755); err != nil {
			return err
		}

		for name := range strings.SplitSeq(strings.Trim(group, "/"), "/") {
			if isUnified { // each parent must pass the controller on
				err := os.WriteFile(filepath.Join(dir, "cgroup.subtree_control"), []byte("+memory"), 0o644)
				if err != nil {
					return err
				}
			}

			dir = filepath.Join(dir, name)
		}

		err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte(strconv.Itoa(os.Getpid())), 0o644)
		if err != nil {
			return err
		}
	}

	return nil
}

// LimitMemory sets the memory limit of a cgroup, in bytes, and lets it use no swap. With version 1, the
// kernel refuses a limit that is below the current usage: the cgroup then keeps its previous limit.
func LimitMemory(root, group, limit string, hasSwap bool) error {
	dir := filepath.Join(root, "memory", group)

	file := "memory.limit_in_bytes"
	swapFile := "memory.memsw.limit_in_bytes"
	swap := limit
	if _, err := os.Stat(dir); err != nil { // version 2
		dir = filepath.Join(root, group)
		file = "memory.max"
		swapFile = "memory.swap.max"
		swap = "0"
	}

	err := os.WriteFile(filepath.Join(dir, file), []byte(limit), 0)
	if err == nil && hasSwap {
		err = os.WriteFile(filepath.Join(dir, swapFile), []byte(swap), 0)
	}

	if errors.Is(err, syscall.EBUSY) {
		return nil
	}

	return err
}

// OpenSocketMemory returns a function that reads how many bytes of socket buffers count against
// the memory limit of a cgroup. In version 1, none do. The function also works after chroot.
func OpenSocketMemory(root, group string) (read func() int64) {
	f, err := os.Open(filepath.Join(root, group, "memory.stat"))
	if err != nil {
		return func() int64 { return 0 }
	}

	return func() (size int64) {
		var stat [1024]byte // the field is one of the first
		n, _ := f.ReadAt(stat[:], 0)
		_, rest, _ := strings.Cut(string(stat[:n]), "\nsock ")
		_, _ = fmt.Sscan(rest, &size)

		return size
	}
}

// HasOOMKill reports whether the kernel has killed a process of a cgroup because memory ran out.
func HasOOMKill(root, group string) bool {
	events, err := readFields(filepath.Join(root, "memory", group, "memory.oom_control"))
	if err != nil {
		events, _ = readFields(filepath.Join(root, group, "memory.events"))
	}

	return events["oom_kill"] > 0
}

// ReadPIDs returns the number of processes and threads in a process's cgroup, and its limit.
// The limit is 0 if there is none.
func ReadPIDs(pid int) (used, limit int64, err error) {
	groups, err := readGroups(pid)
	if err != nil {
		return 0, 0, err
	}

	dir := filepath.Join(Root, groups[""])
	if v1, ok := groups["pids"]; ok {
		dir = filepath.Join(Root, "pids", v1)
	}

	if used, err = readNumber(filepath.Join(dir, "pids.current")); err != nil {
		return 0, 0, err
	}

	limit, err = readLimit(filepath.Join(dir, "pids.max"))

	return used, limit, err
}

// readGroups returns the cgroups of a process by controller. The key of version 2 is "".
func readGroups(pid int) (map[string]string, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if err != nil {
		return nil, err
	}

	groups := map[string]string{}
	for line := range strings.Lines(string(b)) {
		parts := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(parts) != 3 {
			continue
		}

		for controller := range strings.SplitSeq(parts[1], ",") {
			groups[controller] = parts[2]
		}
	}

	return groups, nil
}

func readNumber(path string) (int64, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}

	return strconv.ParseInt(strings.TrimSpace(string(b)), 10, 64)
}

// readLimit returns the number in a file, or 0 if it has "max".
func readLimit(path string) (int64, error) {
	n, err := readNumber(path)
	if errors.Is(err, strconv.ErrSyntax) {
		return 0, nil
	}

	return n, err
}

// readFields returns the values of the lines "name value" in a file.
func readFields(path string) (map[string]int64, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	fields := map[string]int64{}
	for line := range strings.Lines(string(b)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		if n, err := strconv.ParseInt(value, 10, 64); err == nil {
			fields[name] = n
		}
	}

	return fields, nil
}
