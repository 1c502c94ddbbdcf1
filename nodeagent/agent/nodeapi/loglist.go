package nodeapi

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile/logstream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent/oldlogs"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
)

// maxListedLogs limits a response to about 2 MB.
const maxListedLogs = 5000

// serveLogList lists the newest pods of a namespace whose logs are on the node. Other parameters
// select pods by a field, or by the time in which they existed.
func (h *handler) serveLogList(w http.ResponseWriter, r *http.Request) error {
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
	entries, _ := os.ReadDir(h.Logs) // a node without logs has no directory
	prefix := q.Get("namespace") + "_" + q.Get("pod")

	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), prefix) { // the request for one log must not read thousands of files
			continue
		}

		dir := filepath.Join(h.Logs, e.Name())

		owner, err := pod.ReadLogOwner(dir)
		if err != nil || !isSelected(owner) {
			continue
		}

		// Logs are read by the name of their directory, so one that was copied or renamed is not listed.
		if dir == pod.LogDir(h.Logs, api.Pods.Ref(owner.Namespace, owner.Pod), owner.UID) {
			out.Items = append(out.Items, owner)
		}
	}

	slices.SortFunc(out.Items, func(x, y api.PodLog) int { return y.CreatedAt.Compare(x.CreatedAt) })

	if len(out.Items) > maxListedLogs {
		out.NextUntil = out.Items[maxListedLogs].CreatedAt
		out.Items = out.Items[:maxListedLogs]
	}

	return writeJSON(w, out)
}

// noLog returns the error for a container of a pod that has left the node.
func (h *handler) noLog(uid, container string) error {
	if pod.FindLogDir(h.Logs, uid) != "" {
		return h.noContainer(uid, container)
	}

	const format = "node %s has no log of the pod: the logs of ended pods may use only %d%% of its disk"

	return api.Errorf(api.NotFound, format, h.Node, int(oldlogs.MaxDiskShare*100))
}
