package nodeapi

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/diagnostics"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile/logstream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
)

// Each start of a container is a run with its own log file. An attempt is the number of a run, from 0. query.Tail is
// the number of existing lines to send: 0 means all, and -1 none.

// serveDaemonLog streams the log of the supervisor, the agent, containerd and the edge.
func (h *handler) serveDaemonLog(w http.ResponseWriter, r *http.Request) error {
	return diagnostics.ServeLog(w, r, h.DaemonLog)
}

// serveLogs streams the log of a container as text. With follow, it continues with the
// next runs of the container until the pod has ended. With since, until or grep, it begins
// with the earlier runs that the node has kept.
func (h *handler) serveLogs(w http.ResponseWriter, r *http.Request) error {
	options, err := logstream.ParseOptions(r.URL.Query())
	if err != nil {
		return err
	}

	previous, err := parseFlag(r.URL.Query(), "previous")
	if err != nil {
		return err
	}

	uid := r.PathValue("uid")
	container := containerOf(r)

	if h.Logs == "" {
		return api.Errorf(api.NotFound, "node %s does not keep logs", h.Node)
	}

	if api.CheckName(container) != nil || !isFileName(uid) {
		return h.noContainer(uid, container) // both become part of a path
	}

	view, exists, _ := h.Pods.View(uid)
	_, named := view.Containers[container]
	dir := h.logDir(r.URL.Query(), uid)
	attempts := listAttempts(dir, container)

	switch {
	case exists && !named:
		return h.noContainer(uid, container)
	case len(attempts) == 0 && !exists:
		// Only the lack of both is an error: logs outlast their pod, and a pod without logs can be followed.
		return h.noLog(uid, container)
	case previous && len(attempts) < 2:
		return api.Errorf(api.NotFound, "container %s has no previous run: omit previous", container)
	}

	out := logstream.NewWriter(w, options.Timestamps)
	query := options.Query

	var attempt int // 0 if the container has no log yet
	switch {
	case previous:
		attempt = attempts[len(attempts)-2]
		query.Follow = false
	case len(attempts) > 0:
		attempt = attempts[len(attempts)-1]
	}

	isSearch := !query.Since.IsZero() || !query.Until.IsZero() || query.IsSelected != nil
	if isSearch && !previous {
		var paths []string
		for _, n := range attempts {
			paths = append(paths, pod.LogPath(dir, container, n))
		}

		copyEarlierRuns(r.Context(), out, paths, query)
	}

	for {
		waitForNext := func(ctx context.Context) bool { return h.waitForNextRun(ctx, uid, container, attempt) }

		if hasNext := copyRun(r.Context(), out, pod.LogPath(dir, container, attempt), query, waitForNext); !hasNext {
			return nil
		}

		attempt++
		query.Tail = 0 // the following logs are sent in full
	}
}

// copyEarlierRuns sends the logs at paths, oldest first, except the last one, which the caller sends. query.Tail counts
// the lines of all logs together, including the last one.
func copyEarlierRuns(ctx context.Context, out *logstream.Writer, paths []string, query logfile.Query) {
	if query.Tail < 0 || len(paths) < 2 {
		return
	}

	query.Follow = false
	first := 0

	// Go back from the newest log to the one in which the tail begins. Each log on the way is sent in full, so its
	// lines are subtracted. What remains of query.Tail is the number of lines to send from paths[first].
	if query.Tail > 0 {
		for first = len(paths) - 1; first > 0; first-- {
			lines := 0
			for _, err := range logfile.ReadLines(ctx, paths[first], query) {
				if err == nil {
					lines++
				}
			}

			if lines >= query.Tail {
				break
			}

			query.Tail -= lines
		}
	}

	for _, path := range paths[first : len(paths)-1] {
		// The next restart may remove this log. If the client is gone, the next copy fails, too.
		_ = out.Copy(ctx, path, query)
		query.Tail = 0 // the following logs are sent in full
	}
}

// serveLogTail responds with the last lines of a pod's container, as in the cause of a failure. With
// error=true, it responds only with a recent error.
func (h *handler) serveLogTail(w http.ResponseWriter, r *http.Request) error {
	uid := r.PathValue("uid")
	if r.URL.Query().Get("error") == "true" {
		return writeJSON(w, api.LogTail{Error: h.Pods.ReadLoggedError(uid)})
	}

	container := cmp.Or(r.URL.Query().Get("container"), api.MainContainer)

	lines, ok := h.Pods.ReadLogTail(uid, container)
	if !ok {
		return h.noLog(uid, container)
	}

	return writeJSON(w, api.LogTail{Log: lines})
}

// copyRun sends the log of one run. With query.Follow, it continues until waitForNext returns, and
// reports whether another run follows.
func copyRun(
	ctx context.Context,
	out *logstream.Writer,
	path string,
	query logfile.Query,
	waitForNext func(context.Context) bool,
) (hasNext bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// With Follow, Copy waits for more lines until query.Done is closed.
	runEnded := make(chan struct{})
	query.Done = runEnded

	var hasNextStarted bool
	go func() {
		defer close(runEnded)

		hasNextStarted = waitForNext(ctx)
	}()

	err := out.Copy(ctx, path, query) // the response has started, so an error can only end the stream

	keepsFollowing := err == nil && query.Follow && ctx.Err() == nil
	if !keepsFollowing {
		cancel() // ends waitForNext
	}

	<-runEnded

	return keepsFollowing && hasNextStarted
}

// waitForNextRun returns true once the run after attempt has started. It returns false if
// the pod or ctx has ended before.
func (h *handler) waitForNextRun(ctx context.Context, uid, container string, attempt int) bool {
	for {
		v, ok, changed := h.Pods.View(uid)
		run := v.Containers[container]
		switch {
		case run.Attempt > attempt && run.Running:
			return true
		case !ok || v.Phase.HasEnded() || run.Completed:
			return false
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// logDir returns the directory with the logs of a pod, which may have left the node. It may be missing or "".
func (h *handler) logDir(q url.Values, uid string) string {
	if view, ok, _ := h.Pods.View(uid); ok {
		return pod.LogDir(h.Logs, view.Ref, uid)
	}

	if dir, isNamed := h.nameLogDir(q, uid); isNamed { // which spares a search among all directories
		return dir
	}

	return pod.FindLogDir(h.Logs, uid)
}

// listAttempts returns the runs of a container whose logs are in the directory of its pod, oldest first.
func listAttempts(dir, container string) []int {
	if dir == "" {
		return nil
	}

	entries, err := os.ReadDir(filepath.Join(dir, container))
	if err != nil {
		return nil
	}

	var out []int
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".log"); ok {
			if n, err := strconv.Atoi(name); err == nil {
				out = append(out, n)
			}
		}
	}

	slices.Sort(out)

	return out
}
