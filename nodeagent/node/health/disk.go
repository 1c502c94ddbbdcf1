//go:build linux

package health

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// probeFile is the name of the file with which a node tests a disk.
const probeFile = ".disk-probe"

// diskWriteInterval is how often a probe writes. Each write also commits the journal, which costs about 20 KiB, and
// would wear out the SD card of an idle node. The probes between only notice a disk that hangs as a whole.
const diskWriteInterval = 4 * time.Minute

// newDiskCheck returns a check that uses each file system of some directories. Only the first one has to exist. The
// check blocks while a disk hangs, whatever its context.
func newDiskCheck(dirs []string) func(context.Context) error {
	writtenAt := map[uint64]time.Time{} // by device

	return func(context.Context) error {
		isProbed := map[uint64]bool{}

		for i, dir := range dirs {
			var st unix.Stat_t

			err := unix.Stat(dir, &st)
			if (i > 0 && errors.Is(err, unix.ENOENT)) || (err == nil && isProbed[st.Dev]) {
				continue
			}

			writes := time.Since(writtenAt[st.Dev]) > diskWriteInterval
			if err == nil {
				err = probeDisk(filepath.Join(dir, probeFile), writes)
			}

			switch {
			case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT): // a full disk has its own check
			case err != nil:
				delete(writtenAt, st.Dev) // only a write shows that it works again
				return fmt.Errorf("the disk of %s takes no writes (%w): see dmesg on the node", dir, err)
			case writes:
				writtenAt[st.Dev] = time.Now()
			}

			isProbed[st.Dev] = true
		}

		return nil
	}
}

// probeDisk writes to a file, syncs it, and reads it from the device. Unless writes is true, the write is empty: that
// changes nothing, but still blocks on a frozen file system.
func probeDisk(path string, writes bool) error {
	fd, err := unix.Open(path, unix.O_CREAT|unix.O_RDWR|unix.O_NOATIME|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	// ext4 could keep a shorter file in its inode, and would then read nothing from the device.
	block := make([]byte, 4096)

	content := block
	if !writes {
		content = nil
	}

	if _, err := unix.Pwrite(fd, content, 0); err != nil {
		return err
	}

	if err := unix.Fdatasync(fd); err != nil {
		return err
	}

	_ = unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED) // otherwise the read comes from memory, and proves less
	_, err = unix.Pread(fd, block, 0)

	return err
}
