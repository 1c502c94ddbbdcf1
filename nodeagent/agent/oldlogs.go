package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"io/fs"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile/logstream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
)

// The logs of pods that have left the node stay as long as they fit, to find out what has happened.

const (
	// maxOldLogs is the share of the disk that these logs may use.
	maxOldLogs         = 0.05
	maxListedLogs      = 5000 // in a response: about 2 MB
	logCleanupInterval = 10 * time.Minute

	// minFileCost is the least size that a file counts as. ext4 has one inode for this many bytes of a disk, so tiny
	// logs would otherwise use up the inodes.
	minFileCost = 16 << 10
	// maxOldPods keeps the directory small enough to list, also on a huge disk.
	maxOldPods = 100_000
	// recentLogs is the age up to which workloads share the space for logs fairly. Older logs are removed first.
	recentLogs = 7 * 24 * time.Hour
)

// serveLogList lists the newest pods of a namespace whose logs are on the node. Other parameters
// select pods by a field, or by the time in which they existed.
func (a *Agent) serveLogList(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()

	options, err := logstream.ParseOptions(q)
	if err != nil {
		return err
	}

	matches := func(field, value string) bool { return !q.Has(field) || q.Get(field) == value }
	isSelected := func(l api.PodLog) bool {
		isOfWorkload := l.Namespace == q.Get("namespace") && matches("app", l.App) && matches("job", l.Job)
		isTooOld := !l.EndedAt.IsZero() && l.EndedAt.Add(time.Second).Before(options.Since) // the time is rounded
		isTooNew := !options.Until.IsZero() && l.CreatedAt.After(options.Until)

		return isOfWorkload && !isTooOld && !isTooNew && matches("pod", l.Pod) && matches("uid", l.UID)
	}

	out := api.PodLogs{Items: []api.PodLog{}}
	entries, _ := os.ReadDir(a.cfg.Logs) // a node without logs has no directory
	prefix := q.Get("namespace") + "_" + q.Get("pod")

	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), prefix) { // the request for one log must not read thousands of files
			continue
		}

		dir := filepath.Join(a.cfg.Logs, e.Name())

		owner, err := pod.ReadLogOwner(dir)
		if err != nil || !isSelected(owner) {
			continue
		}

		// Logs are read by the name of their directory, so one that was copied or renamed is not listed.
		if dir == pod.LogDir(a.cfg.Logs, api.Pods.Ref(owner.Namespace, owner.Pod), owner.UID) {
			out.Items = append(out.Items, owner)
		}
	}

	slices.SortFunc(out.Items, func(x, y api.PodLog) int { return y.CreatedAt.Compare(x.CreatedAt) })

	if len(out.Items) > maxListedLogs {
		out.NextUntil = out.Items[maxListedLogs].CreatedAt
		out.Items = out.Items[:maxListedLogs]
	}

	w.Header().Set("Content-Type", "application/json")

	return json.NewEncoder(w).Encode(out)
}

// noLog returns the error for a container of a pod that has left the node.
func (a *Agent) noLog(uid, container string) error {
	if pod.FindLogDir(a.cfg.Logs, uid) != "" {
		return a.noContainer(uid, container)
	}

	const format = "node %s has no log of the pod: the logs of ended pods may use only %d%% of its disk"

	return api.Errorf(api.NotFound, format, a.cfg.Name, int(maxOldLogs*100))
}

// removeOldLogs removes logs of pods that have left the node, until ctx ends.
func (a *Agent) removeOldLogs(ctx context.Context) {
	ticker := time.NewTicker(logCleanupInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			a.cleanLogs(time.Now())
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

// cleanLogs removes the logs above maxOldLogs: first those that are not recent, then the oldest ones of the
// workloads that have most. By age alone, one cron job would push out the logs of all apps.
func (a *Agent) cleanLogs(now time.Time) {
	// ImageDisk measures the disk of the data directory. If its size is unknown, only maxOldPods limits the logs.
	limit := int64(math.MaxInt64)
	if a.cfg.ImageDisk != nil {
		if _, size, err := a.cfg.ImageDisk(); err == nil {
			limit = int64(maxOldLogs * float64(size))
		}
	}

	dirs := a.listOldLogs()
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
			a.log.Warn("old logs not removed", "path", d.path, "error", err)
		}
	}
}

func (a *Agent) listOldLogs() (out []podLogDir) {
	entries, _ := os.ReadDir(a.cfg.Logs) // a node without logs has no directory
	inUse := map[string]bool{}

	// The access log has a directory like that of a pod, and would count as the log of one that has left.
	if a.cfg.Edge != nil {
		inUse[filepath.Dir(filepath.Dir(a.cfg.Edge.AccessLogPath()))] = true
	}

	for uid, view := range a.pods.Views() {
		inUse[pod.LogDir(a.cfg.Logs, view.Ref, uid)] = true
	}

	for _, e := range entries {
		if path := filepath.Join(a.cfg.Logs, e.Name()); e.IsDir() && !inUse[path] {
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
