package volume

import (
	"encoding/json"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// Usage is how full a volume is.
type Usage struct {
	Namespace, Name       string
	Size, Used, Available int64 // bytes
	Files, UsedFiles      int64
}

// Usages returns the usage of the volumes that are mounted. Only then it is known.
func (s *Store) Usages() (all []Usage) {
	entries, _ := os.ReadDir(s.volumes()) // a node without volumes has no directory
	for _, e := range entries {
		var of label
		b, err := os.ReadFile(filepath.Join(s.volumes(), e.Name(), "volume.json"))
		if err != nil || json.Unmarshal(b, &of) != nil || !mounts.IsPoint(s.point(e.Name())) {
			continue
		}

		var st unix.Statfs_t
		if err := unix.Statfs(s.point(e.Name()), &st); err != nil {
			continue // it was unmounted meanwhile
		}

		all = append(all, Usage{
			Namespace: of.Namespace,
			Name:      of.Name,
			Size:      int64(st.Blocks) * st.Bsize,
			Used:      int64(st.Blocks-st.Bfree) * st.Bsize,
			Available: int64(st.Bavail) * st.Bsize,
			Files:     int64(st.Files),
			UsedFiles: int64(st.Files - st.Ffree),
		})
	}

	return all
}
