// Package oldlogs removes the logs of pods that have left a node. They stay as long as they fit, so that users can find
// out what has happened.
package oldlogs

import (
	"cmp"
	"context"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
)

const (
	// MaxDiskShare is the share of the disk that these logs may use.
	MaxDiskShare  = 0.05
	cleanInterval = 10 * time.Minute

	// minFileCost is the least size that a file counts as. ext4 has one inode for this many bytes of a disk, so tiny
	// logs would otherwise use up the inodes.
	minFileCost = 16 << 10
	// maxOldPods keeps the directory small enough to list, also on a huge disk.
	maxOldPods = 100_000
	// recentLogs is the age up to which workloads share the space for logs fairly. Older logs are removed first.
	recentLogs = 7 * 24 * time.Hour
)

// Cleaner removes old logs while it runs.
type Cleaner struct {
	Dir  string // has a directory for each pod
	Pods func() map[string]pod.View
	// AccessLog is the file of the edge's access log, or "".
	AccessLog string
	// Disk returns the usage of the disk of Dir in bytes. Nil: its size is unknown.
	Disk func() (used, size int64, err error)
	Log  hclog.Logger
}

// Run removes logs of pods that have left the node, until ctx ends.
func (c Cleaner) Run(ctx context.Context) {
	ticker := time.NewTicker(cleanInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			c.clean(time.Now())
		}
	}
}

// podLogDir is the directory with the logs of a pod that has left the node.
type podLogDir struct {
	path   string
	size   int64
	usedAt time.Time // of the last write
	rank   int64     // logs with the highest one are removed first
}

// clean removes the logs above MaxDiskShare: first those that are not recent, then the oldest ones of the
// workloads that have most. By age alone, one cron job would push out the logs of all apps.
func (c Cleaner) clean(now time.Time) {
	// If the size of the disk is unknown, only maxOldPods limits the logs.
	limit := int64(math.MaxInt64)
	if c.Disk != nil {
		if _, size, err := c.Disk(); err == nil {
			limit = int64(MaxDiskShare * float64(size))
		}
	}

	dirs := c.listOldLogs()
	slices.SortFunc(dirs, func(x, y podLogDir) int {
		return cmp.Or(y.usedAt.Compare(x.usedAt), cmp.Compare(x.path, y.path))
	})

	// The rank of a recent log is its size plus that of all newer logs of its workload.
	byWorkload := map[[3]string]int64{}

	for i, d := range dirs {
		dirs[i].rank = math.MaxInt64

		if now.Sub(d.usedAt) < recentLogs {
			owner, _ := pod.ReadLogOwner(d.path) // logs without one count as one workload
			workload := [3]string{owner.Namespace, owner.App, owner.Job}
			byWorkload[workload] += d.size
			dirs[i].rank = byWorkload[workload]
		}
	}

	slices.SortStableFunc(dirs, func(x, y podLogDir) int { return cmp.Compare(x.rank, y.rank) })

	total := int64(0)
	for i, d := range dirs {
		total += d.size
		if total <= limit && i < maxOldPods {
			continue
		}

		if err := os.RemoveAll(d.path); err != nil {
			c.Log.Warn("old logs not removed", "path", d.path, "error", err)
		}
	}
}

func (c Cleaner) listOldLogs() (out []podLogDir) {
	entries, _ := os.ReadDir(c.Dir) // a node without logs has no directory
	inUse := map[string]bool{}

	// The access log has a directory like that of a pod, and would count as the log of one that has left.
	if c.AccessLog != "" {
		inUse[filepath.Dir(filepath.Dir(c.AccessLog))] = true
	}

	for uid, view := range c.Pods() {
		inUse[pod.LogDir(c.Dir, view.Ref, uid)] = true
	}

	for _, e := range entries {
		if path := filepath.Join(c.Dir, e.Name()); e.IsDir() && !inUse[path] {
			out = append(out, measureLogDir(path))
		}
	}

	return out
}

// measureLogDir returns the size and the last write of a directory. Files may be removed meanwhile.
func measureLogDir(path string) podLogDir {
	dir := podLogDir{path: path}

	_ = filepath.WalkDir(path, func(_ string, file fs.DirEntry, err error) error {
		if err != nil {
			return nil
		}

		info, err := file.Info()
		if err != nil {
			return nil
		}

		dir.size += max(info.Size(), minFileCost)
		if !file.IsDir() && info.ModTime().After(dir.usedAt) {
			dir.usedAt = info.ModTime()
		}

		return nil
	})

	return dir
}
