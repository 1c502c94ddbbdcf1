//go:build linux

package dev

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// killTimeout is how long processes may take to end after SIGKILL.
const killTimeout = 10 * time.Second

// killAll kills all processes of the scope, including those that are forked in the
// meantime, and returns their number after the last has ended.
func (t processScope) killAll() (killed int, err error) {
	seen := map[int]bool{}
	none := 0 // lists without a process
	for deadline := time.Now().Add(killTimeout); ; time.Sleep(10 * time.Millisecond) {
		pids, err := t.listProcesses()
		if err != nil {
			return len(seen), err
		}

		if len(pids) > 0 {
			none = 0
		} else if none++; none == 3 {
			// One list is not enough: it misses a process that was forked while it was made,
			// if the parent has ended since.
			return len(seen), nil
		}

		for _, pid := range pids {
			seen[pid] = true
			if err := unix.Kill(pid, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
				return len(seen), fmt.Errorf("kill %d: %w", pid, err)
			}
		}

		if time.Now().After(deadline) {
			return len(seen), fmt.Errorf("processes %v are still running %s after SIGKILL", pids, killTimeout)
		}
	}
}

const cgroupRoot = "/sys/fs/cgroup"

// findCgroupDirs returns the directories of a cgroup in all hierarchies.
func findCgroupDirs(group string) (dirs []string) {
	candidates, _ := filepath.Glob(filepath.Join(cgroupRoot, "*", group))
	for _, d := range append(candidates, filepath.Join(cgroupRoot, group)) {
		if fi, err := os.Lstat(d); err == nil && fi.IsDir() {
			dirs = append(dirs, d)
		}
	}

	return dirs
}

// removeCgroups removes a cgroup with its children. It retries, because the kernel needs
// some time after the end of the last process.
func removeCgroups(group string) (n int, err error) {
	for deadline := time.Now().Add(killTimeout); ; time.Sleep(20 * time.Millisecond) {
		var last error
		for _, top := range findCgroupDirs(group) {
			var all []string
			filepath.WalkDir(top, func(path string, d fs.DirEntry, err error) error {
				if err == nil && d.IsDir() {
					all = append(all, path)
				}

				return nil
			})
			slices.Reverse(all) // children before parents

			for _, d := range all {
				if err := unix.Rmdir(d); err == nil {
					n++
				} else if !errors.Is(err, unix.ENOENT) {
					last = fmt.Errorf("remove cgroup %s: %w", d, err)
				}
			}
		}

		if last == nil || time.Now().After(deadline) {
			return n, last
		}
	}
}

// removeEmptyCgroup removes a cgroup if it has no children.
func removeEmptyCgroup(group string) {
	for _, d := range findCgroupDirs(group) {
		_ = unix.Rmdir(d) // fails while another cluster uses it
	}
}
