//go:build linux || darwin

package diskspace

import (
	"fmt"
	"syscall"
)

// Read returns the state of the file system of a path.
func Read(path string) (Usage, error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(path, &st); err != nil {
		return Usage{}, fmt.Errorf("read the file system of %s: %w", path, err)
	}

	return Usage{
		Size:      int64(st.Blocks * uint64(st.Bsize)),
		Free:      int64(st.Bavail * uint64(st.Bsize)),
		RootOnly:  int64((st.Bfree - st.Bavail) * uint64(st.Bsize)),
		Files:     int64(st.Files),
		FreeFiles: int64(st.Ffree),
	}, nil
}
