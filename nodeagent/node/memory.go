//go:build linux

package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// mountMemory mounts a file system in memory at dir, for secrets and volatile checkpoints. They are
// never written to a disk, and end with a reboot. A restarted agent uses the existing mount.
//
// It is a separate file system even if dir is in memory already, as /run usually is. A pod with a host mount of /run
// sees the plain files in the agent's run directory, but not the mounts there (see mounts.Isolate). Without a mount at
// dir, it would see the secrets of all pods.
func mountMemory(dir string, options ...string) error {
	if err := os.MkdirAll(dir, 0o711); err != nil {
		return err
	}

	if mounts.IsPoint(dir) {
		return nil
	}

	// MS_NOEXEC is left out, because a secret can be a script that a container runs.
	const flags = unix.MS_NOSUID | unix.MS_NODEV

	data := strings.Join(append(options, "mode=0711"), ",")

	err := unix.Mount(filepath.Base(dir), dir, "tmpfs", flags, data+",noswap")
	if errors.Is(err, unix.EINVAL) { // a kernel before 6.4
		err = unix.Mount(filepath.Base(dir), dir, "tmpfs", flags, data)
	}

	if err != nil {
		return fmt.Errorf("mount tmpfs at %s: %w", dir, err)
	}

	return nil
}

// podTmpfs is pod.Tmpfs.
type podTmpfs struct{}

// Mount also limits the inodes, because extended attributes count towards those, and not towards the size.
func (podTmpfs) Mount(dir string, bytes int64) error {
	return mountMemory(dir, fmt.Sprintf("size=%d", bytes), "nr_inodes=256")
}

func (podTmpfs) Unmount(dir string) error {
	if !mounts.IsPoint(dir) {
		return nil
	}

	if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
		return fmt.Errorf("unmount %s: %w", dir, err)
	}

	return nil
}
