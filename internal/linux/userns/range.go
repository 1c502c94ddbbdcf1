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

// SharedRange is for all pods with a file system that stores the IDs of the machine. It is never claimed, and can
// never change, because the files have it.
const SharedRange = firstRange - Size

// Claims is a directory with a symbolic link for each claimed range, to the directory of its holder.
// A claim ends when that directory is removed, so a crash cannot leak one.
type Claims string

// MachineClaims has the claims of all nodes of the machine.
const MachineClaims Claims = "/run/clusterd/users"

// Claim returns a range for the existing directory holder. No other holder gets it while the directory exists.
func (c Claims) Claim(holder string) (Range, error) {
	if err := os.MkdirAll(filepath.Dir(string(c)), 0o755); err != nil {
		return 0, err
	}

	if err := os.MkdirAll(string(c), 0o700); err != nil {
		return 0, err
	}

	unlock, err := c.lock()
	if err != nil {
		return 0, err
	}
	defer unlock()

	// The search starts at a place that depends on the holder, so that it is short, and ranges are seldom reused.
	start := crc32.ChecksumIEEE([]byte(holder)) % numRanges

	for i := range uint32(numRanges) {
		ids := firstRange + Range((start+i)%numRanges*Size)
		link := filepath.Join(string(c), strconv.Itoa(int(ids)))

		if target, _ := os.Readlink(link); target == holder {
			return ids, nil
		}

		if removeIfEnded(link) {
			return ids, os.Symlink(holder, link)
		}
	}

	return 0, fmt.Errorf("all %d ranges of user IDs of the machine are in use", numRanges)
}

// Clean removes the claims that have ended, and the directory if no others remain.
func (c Claims) Clean() {
	unlock, err := c.lock()
	if err != nil {
		return // the directory does not exist
	}
	defer unlock()

	entries, _ := os.ReadDir(string(c))
	for _, entry := range entries {
		removeIfEnded(filepath.Join(string(c), entry.Name()))
	}

	_ = os.Remove(string(c))
}

// removeIfEnded removes a claim whose holder is gone, and reports whether its range is free.
func removeIfEnded(link string) bool {
	if _, err := os.Stat(link); !errors.Is(err, fs.ErrNotExist) {
		return false
	}

	err := os.Remove(link)

	return err == nil || errors.Is(err, fs.ErrNotExist)
}

func (c Claims) lock() (unlock func(), err error) {
	dir, err := os.Open(string(c))
	if err != nil {
		return nil, err
	}

	if err := unix.Flock(int(dir.Fd()), unix.LOCK_EX); err != nil {
		dir.Close()
		return nil, fmt.Errorf("lock %s: %w", c, err)
	}

	return func() { dir.Close() }, nil
}
