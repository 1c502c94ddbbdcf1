//go:build linux

package oomscore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"syscall"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/stats"
)

// Update sets the oom_score_adj of a running container from what it uses now. pid is its first process, pod the UID of
// its pod, and total the memory limit of all pods in bytes, or 0. A container that has ended is not an error.
//
// The kernel compares processes, not containers. Without this, many small workers that together are far above
// their reservation would outlive a neighbour with one process within its own.
func Update(pod string, pid int, m Memory, total int64) error {
	// This is a shortcut: the score of a container that cannot exceed its reservation stays at the constant protected.
	// It may not have that score yet: it starts without a reservation while its pod borrows that of the pod which it
	// replaces. If the score cannot be read, update handles the cause.
	if score, _ := readScore(pid); score == protected && !m.CanExceedReservation() {
		return nil
	}

	err := update(pod, pid, m, total)
	if hasEnded(err) {
		return nil
	}

	return err
}

func update(pod string, pid int, m Memory, total int64) error {
	group, err := stats.OfProcess(pid)
	if err != nil {
		return err
	}

	// The process may have ended, and its ID belong to a daemon now. The names of systemd have _ in place of -.
	if !strings.Contains(strings.ReplaceAll(group.Path("memory"), "_", "-"), pod) {
		return nil
	}

	used, err := group.ReadUnreclaimable()
	if err != nil {
		return err
	}

	// While its replacement runs on this node, a container must not be killed for a release that may not work.
	if m.IsReplaced {
		m.Reserved = max(m.Reserved, used)
	}

	// The kernel sees only the memory of each process. Others is what the container uses beside its largest one, and
	// raises the score by that much. A container within its reservation needs no such penalty.
	if used > m.Reserved {
		m.Others = max(0, used-findLargestRSS(group.ListPIDs()))
	}

	score := Compute(m, total)

	previous, err := readScore(pid)
	if err != nil || previous == score {
		return err
	}

	for _, process := range group.ListPIDs() {
		if err := replaceScore(int(process), previous, score); err != nil && !hasEnded(err) {
			return err
		}
	}

	return nil
}

// findLargestRSS returns the most resident memory of any of the processes, in bytes.
func findLargestRSS(pids []uint32) (largest int64) {
	for _, pid := range pids {
		var size, resident int64 // in pages; 0 if the process has ended

		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
		_, _ = fmt.Sscan(string(text), &size, &resident)

		largest = max(largest, resident*int64(os.Getpagesize()))
	}

	return largest
}

// replaceScore sets the score of a process. previous is the score of its container so far. A process that has the
// highest score (the constant unreserved) although its container does not is meant to be killed first, and keeps it.
func replaceScore(pid, previous, score int) error {
	if current, err := readScore(pid); err != nil || (current == unreserved && previous != unreserved) {
		return err
	}

	return os.WriteFile(scoreFile(pid), []byte(strconv.Itoa(score)), 0)
}

func readScore(pid int) (int, error) {
	text, err := os.ReadFile(scoreFile(pid))
	if err != nil {
		return 0, err
	}

	return strconv.Atoi(strings.TrimSpace(string(text)))
}

func scoreFile(pid int) string { return fmt.Sprintf("/proc/%d/oom_score_adj", pid) }

// hasEnded reports whether an error is about a process or a cgroup that no longer exists.
func hasEnded(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) || errors.Is(err, syscall.ENODEV)
}
