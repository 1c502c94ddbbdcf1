package agent

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/logfile"
)

// logQuery has the parameters of a request for logs.
type logQuery struct {
	container                    string
	follow, previous, timestamps bool
	tail                         int // number of lines; -1: all
	since                        time.Time
}

func parseLogQuery(r *http.Request) (q logQuery, err error) {
	q = logQuery{container: containerOf(r), tail: -1}
	v := r.URL.Query()
	for name, flag := range map[string]*bool{
		"follow":     &q.follow,
		"previous":   &q.previous,
		"timestamps": &q.timestamps,
	} {
		if *flag, err = parseFlag(v, name); err != nil {
			return q, err
		}
	}

	if s := v.Get("tail"); s != "" {
		if q.tail, err = strconv.Atoi(s); err != nil || q.tail < 0 {
			return q, badQuery("tail", s, "a number of lines, such as 100")
		}
	}

	if s := v.Get("since"); s != "" {
		if d, err := time.ParseDuration(s); err == nil {
			q.since = time.Now().Add(-d)
		} else if q.since, err = time.Parse(time.RFC3339, s); err != nil {
			return q, badQuery("since", s, "a duration such as 5m, or a time such as 2026-01-02T15:04:05Z")
		}
	}

	return q, nil
}

// serveLogs streams the log of a container as text. With follow, it continues with the
// next runs of the container until the pod has ended.
func (a *Agent) serveLogs(w http.ResponseWriter, r *http.Request) error {
	q, err := parseLogQuery(r)
	if err != nil {
		return err
	}

	uid := r.PathValue("uid")

	if a.cfg.Logs == "" {
		return api.Errorf(api.NotFound, "node %s does not keep logs", a.cfg.Name)
	}

	if api.CheckName(q.container) != nil || !isFileName(uid) {
		return a.noContainer(uid, q.container) // both become part of a path
	}

	view, exists, _ := a.pods.View(uid)
	_, named := view.Containers[q.container]
	dir := a.logDir(uid)
	attempts := listAttempts(dir, q.container)

	switch {
	case exists && !named:
		return a.noContainer(uid, q.container)
	case len(attempts) == 0 && !exists:
		return a.noLog(uid, q.container)
	case q.previous && len(attempts) < 2:
		return api.Errorf(api.NotFound, "container %s has no previous run: omit previous", q.container)
	}

	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(http.StatusOK)
	out := &lineWriter{w: w, flush: http.NewResponseController(w), stamps: q.timestamps}

	attempt := 0
	if len(attempts) > 0 {
		attempt = attempts[len(attempts)-1]
	}

	if q.previous {
		attempt = attempts[len(attempts)-2]
		q.follow = false
	}

	query := logfile.Query{Tail: max(q.tail, 0), Since: q.since, Follow: q.follow}
	if q.tail == 0 {
		query.Tail = -1
	}

	for {
		waitForNext := func(ctx context.Context) bool { return a.waitForNextRun(ctx, uid, q.container, attempt) }

		hasNext := out.copyRun(r.Context(), pod.LogPath(dir, q.container, attempt), query, waitForNext)
		if !hasNext {
			return nil
		}

		attempt++
		query.Tail = 0
	}
}

// copyRun sends the log of one run. With query.Follow, it continues until waitForNext returns, and
// reports whether another run follows.
func (l *lineWriter) copyRun(
	ctx context.Context, path string, query logfile.Query, waitForNext func(context.Context) bool,
) (hasNext bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	ended := make(chan struct{})
	query.Done = ended

	var hasStarted bool
	go func() {
		defer close(ended)

		hasStarted = waitForNext(ctx)
	}()

	err := l.copy(ctx, path, query)
	if err != nil || !query.Follow || ctx.Err() != nil {
		cancel()
		<-ended

		return false // the response has started, so an error can only end the stream
	}

	<-ended

	return hasStarted
}

// waitForNextRun returns true once the run after attempt has started. It returns false if
// the pod or ctx has ended before.
func (a *Agent) waitForNextRun(ctx context.Context, uid, container string, attempt int) bool {
	for {
		v, ok, changed := a.pods.View(uid)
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

// logDir returns the directory with the logs of a pod, which may have left the node. It returns "" if there is none.
func (a *Agent) logDir(uid string) string {
	if view, ok, _ := a.pods.View(uid); ok {
		return pod.LogDir(a.cfg.Logs, view.Ref, uid)
	}

	return pod.FindLogDir(a.cfg.Logs, uid)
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

// lineWriter sends log lines to the client.
type lineWriter struct {
	w      http.ResponseWriter
	flush  *http.ResponseController
	stamps bool
	inLine bool // the last line was sent in part

	isSelected func(logfile.Line) bool // nil: all lines
}

// copy sends the lines of a log. It flushes only when no more lines are there: with a flush for each line, a client
// falls behind a busy program, and misses the files that rotation deletes meanwhile.
func (l *lineWriter) copy(ctx context.Context, path string, q logfile.Query) error {
	flush := func() { _ = l.flush.Flush() }
	flush() // the client sees immediately that it is connected
	defer flush()

	q.OnWait = flush
	for line, err := range logfile.Read(ctx, path, q) {
		if err != nil {
			return err
		}

		if l.isSelected != nil {
			if !l.isSelected(line) {
				continue
			}

			line.Partial = false // its other parts are not selected
		}

		text := line.Text
		if !line.Partial {
			text += "\n"
		}

		if l.stamps && !l.inLine {
			text = line.At.Format(time.RFC3339Nano) + " " + text
		}

		l.inLine = line.Partial
		if _, err := fmt.Fprint(l.w, text); err != nil {
			return err
		}
	}

	return nil
}
