//go:build linux

package process

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
)

func (c Config) rootDir() string { return filepath.Join(c.DataDir, "root") }

// prepareRoot lets the edge create files in its root directory, and returns how many bytes they may
// take: a tenth of the disk. An open directory outside of the root would be a way out of it.
func (s Settings) prepareRoot() (bufferDisk int64, _ error) {
	if err := os.MkdirAll(s.Root, 0o700); err != nil {
		return 0, err
	}

	if err := os.Chown(s.Root, 0, edgeUID); err != nil {
		return 0, err
	}

	// The edge may create files, but neither list the directory nor change its mode.
	if err := os.Chmod(s.Root, 0o730); err != nil {
		return 0, err
	}

	usage, err := diskspace.Read(s.Root)
	if err != nil {
		return 0, err
	}

	// Files in memory count towards the limit of the cgroup.
	var fs unix.Statfs_t
	if unix.Statfs(s.Root, &fs) == nil && fs.Type == unix.TMPFS_MAGIC {
		return min(usage.Size/10, s.Memory/8), nil
	}

	return usage.Size / 10, nil
}
