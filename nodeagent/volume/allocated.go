//go:build linux

package volume

import (
	"context"
	"os"
	"path/filepath"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
)

// CountAllocated returns the bytes of the node's disk that volumes and scratch space take, and those of their copies.
// isCopy has the UIDs of the volumes that are copies themselves.
func (s *Store) CountAllocated(ctx context.Context, isCopy map[string]bool) (volumes, copies int64) {
	count := func(path string) int64 { return diskspace.CountAllocated(ctx, s.cfg.DataDir, path) }

	entries, _ := os.ReadDir(s.volumes()) // without the directory there are none
	for _, entry := range entries {
		uid := entry.Name()

		var own int64
		if !isCopy[uid] {
			own = count(s.image(uid)) + count(s.labelFile(uid))
		}

		volumes += own

		// All else in the directory is a copy, such as that for a backup or a move.
		copies += max(0, count(filepath.Join(s.volumes(), uid))-own)
	}

	return volumes + count(s.scratch()), copies
}
