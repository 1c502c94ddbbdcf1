//go:build linux

package volume

import (
	"os"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// Usage is how full a volume is.
type Usage struct {
	Namespace string
	Name      string
	Size      int64 // bytes
	Used      int64 // bytes
	Available int64 // bytes
	Files     int64
	UsedFiles int64
}

// Usages returns the usage of the volumes that are mounted. The usage of others is unknown.
func (s *Store) Usages() (all []Usage) {
	entries, _ := os.ReadDir(s.volumes()) // a node without volumes has no directory
	for _, entry := range entries {
		uid := entry.Name()

		volume := s.readLabel(uid)
		if volume.Name == "" || !mounts.IsPoint(s.point(uid)) {
			continue
		}

		var st unix.Statfs_t
		if err := unix.Statfs(s.point(uid), &st); err != nil {
			continue // it was unmounted meanwhile
		}

		all = append(all, Usage{
			Namespace: volume.Namespace,
			Name:      volume.Name,
			Size:      int64(st.Blocks) * st.Bsize,
			Used:      int64(st.Blocks-st.Bfree) * st.Bsize,
			Available: int64(st.Bavail) * st.Bsize,
			Files:     int64(st.Files),
			UsedFiles: int64(st.Files - st.Ffree),
		})
	}

	return all
}

// MeasureUsed returns the used bytes of a file system, or 0.
func MeasureUsed(dir string) int64 {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return 0
	}

	return int64(st.Blocks-st.Bfree) * st.Bsize
}
