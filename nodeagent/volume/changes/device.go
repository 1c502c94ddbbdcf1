//go:build linux

package changes

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Device is the path of a loop device, such as /dev/loop3.
type Device string

// CountWritten returns the kernel's count of the sectors whose writes and discards have completed.
func (d Device) CountWritten() (uint64, error) {
	const written, discarded = 6, 13 // see block/stat.rst of the kernel

	counts, err := d.readNumbers("stat", discarded+1)
	if err != nil {
		return 0, err
	}

	return counts[written] + counts[discarded], nil
}

// drain tries to hold back new requests until those in flight have completed. The kernel does that before it changes
// the settings of a loop device, even to the same values.
// Errors are dropped, because the caller trusts only its own counts of writes to tell whether the device was idle.
func (d Device) drain() {
	loop, err := os.Open(string(d))
	if err != nil {
		return
	}
	defer loop.Close()

	settings, settingsErr := unix.IoctlLoopGetStatus64(int(loop.Fd()))
	discardLimit, limitErr := os.ReadFile(d.attribute(discardLimitAttribute))

	if settingsErr != nil || limitErr != nil {
		return
	}

	_ = unix.IoctlLoopSetStatus64(int(loop.Fd()), settings)
	_ = os.WriteFile(d.attribute(discardLimitAttribute), discardLimit, 0) // Linux 6.1 resets it in the ioctl
}

// discardLimitAttribute is 0 for a volume, whose discards would otherwise become holes in its file.
const discardLimitAttribute = "queue/discard_max_bytes"

// attribute returns the path of an attribute in sysfs.
func (d Device) attribute(name string) string {
	return filepath.Join("/sys/block", filepath.Base(string(d)), name)
}

// identity changes when a device gets another file or size.
type identity struct {
	DiskSeq uint64
	Sectors uint64
}

func (d Device) identify() (identity, error) {
	sequence, err := d.readNumbers("diskseq", 1)
	if err != nil {
		return identity{}, err
	}

	size, err := d.readNumbers("size", 1)
	if err != nil {
		return identity{}, err
	}

	return identity{DiskSeq: sequence[0], Sectors: size[0]}, nil
}

// readNumbers returns the first count numbers of an attribute in sysfs.
func (d Device) readNumbers(attribute string, count int) ([]uint64, error) {
	path := d.attribute(attribute)

	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	words := strings.Fields(string(text))
	if len(words) < count {
		return nil, fmt.Errorf("%s has %d numbers, want at least %d", path, len(words), count)
	}

	numbers := make([]uint64, count)
	for i := range numbers {
		if numbers[i], err = strconv.ParseUint(words[i], 10, 64); err != nil {
			return nil, fmt.Errorf("read %s: %w", path, err)
		}
	}

	return numbers, nil
}
