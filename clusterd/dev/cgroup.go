//go:build linux

package dev

import (
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
)

// killTimeout is how long processes may take to end after SIGKILL.
const killTimeout = 10 * time.Second

// killAll kills all processes of the scope, including those that are forked in the
// meantime, and returns their number after the last has ended.
func (s processScope) killAll() (killed int, err error) {
	// One empty list is not enough: it misses a process that was forked while it was made,
	// if the parent has ended since.
	const emptyListsNeeded = 3

	deadline := time.Now().Add(killTimeout)
	seen := map[int]bool{}
	emptyLists := 0

	for {
		pids, err := s.listProcesses()
		if err != nil {
			return len(seen), err
		}

		emptyLists++
		if len(pids) > 0 {
			emptyLists = 0
		}

		if emptyLists == emptyListsNeeded {
			return len(seen), waitForExits(seen, deadline)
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

		time.Sleep(10 * time.Millisecond)
	}
}

// waitForExits waits until all threads of killed processes have ended. A process leaves its network namespace,
// and with it the scope, before it has released its ports and files.
func waitForExits(pids map[int]bool, deadline time.Time) error {
	for pid := range pids {
		process, err := detached.Open(pid)
		if errors.Is(err, detached.ErrExited) {
			continue
		}

		if err != nil {
			return err
		}

		hasExited := process.WaitForExit(time.Until(deadline))
		process.Release()

		if !hasExited {
			return fmt.Errorf("process %d is still running %s after SIGKILL", pid, killTimeout)
		}
	}

	return nil
}

// removeCgroups removes a cgroup with its children. It retries, because the kernel needs
// some time after the end of the last process.
func removeCgroups(group string) (total int, err error) {
	deadline := time.Now().Add(killTimeout)

	for {
		removed, err := cgroup.Remove(cgroup.Root, group)
		total += removed

		if err == nil || time.Now().After(deadline) {
			return total, err
		}

		time.Sleep(20 * time.Millisecond)
	}
}
