//go:build linux

package userns

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// Size is the number of user IDs, and of group IDs, of a namespace. They start at 0.
const Size = 1 << 20

// Range is the IDs of the machine that one namespace uses. Its value is the first one, which is root in there.
type Range uint32

// Ranges begin above those that useradd and LXD put into /etc/subuid. They end below the IDs that systemd reserves
// at 2^31. Before Linux 6.4, ping_group_range accepts no higher ones either.
const (
	firstRange Range = 1 << 30
	numRanges        = 1023
)

// SharedRange is for all pods with a file system that stores the IDs of the machine. It is never allocated, and can
// never change, because the files have it.
const SharedRange = firstRange - Size

// Allocator is a directory with a symbolic link for each allocated range, to the directory of its holder.
// An allocation ends when that directory is removed, so a crash cannot leak one.
type Allocator string

// MachineAllocator has the allocations of all nodes of the machine.
const MachineAllocator Allocator = "/run/clusterd/users"

// Allocate returns a range for the existing directory holder. No other holder gets it while the directory exists.
func (a Allocator) Allocate(holder string) (Range, error) {
	// The parent is created separately, so that it does not get the private mode of the allocator's directory.
	if err := os.MkdirAll(filepath.Dir(string(a)), 0o755); err != nil {
		return 0, err
	}

	if err := os.MkdirAll(string(a), 0o700); err != nil {
		return 0, err
	}

	unlock, err := a.lock()
	if err != nil {
		return 0, err
	}
	defer unlock()

	// The search starts at a place that depends on the holder, so that it is short, and ranges are seldom reused.
	start := crc32.ChecksumIEEE([]byte(holder)) % numRanges

	for i := range uint32(numRanges) {
		ids := firstRange + Range((start+i)%numRanges*Size)
		link := filepath.Join(string(a), strconv.Itoa(int(ids)))

		if target, _ := os.Readlink(link); target == holder {
			return ids, nil
		}

		if removeIfEnded(link) {
			return ids, os.Symlink(holder, link)
		}
	}

	return 0, fmt.Errorf("all %d ranges of user IDs of the machine are in use", numRanges)
}

// Clean removes the allocations that have ended, and the directory if no others remain. It ignores errors, because
// Allocate reuses the ended allocations that stay behind.
func (a Allocator) Clean() {
	unlock, err := a.lock()
	if err != nil {
		return // the directory does not exist
	}
	defer unlock()

	entries, _ := os.ReadDir(string(a))
	for _, entry := range entries {
		removeIfEnded(filepath.Join(string(a), entry.Name()))
	}

	_ = os.Remove(string(a))
}

// removeIfEnded removes an allocation whose holder is gone, and reports whether its range is free.
func removeIfEnded(link string) bool {
	if _, err := os.Stat(link); !errors.Is(err, fs.ErrNotExist) {
		return false
	}

	err := os.Remove(link)

	return err == nil || errors.Is(err, fs.ErrNotExist)
}

func (a Allocator) lock() (unlock func(), err error) {
	dir, err := os.Open(string(a))
	if err != nil {
		return nil, err
	}

	if err := unix.Flock(int(dir.Fd()), unix.LOCK_EX); err != nil {
		dir.Close()
		return nil, fmt.Errorf("lock %s: %w", a, err)
	}

	return func() { dir.Close() }, nil
}
