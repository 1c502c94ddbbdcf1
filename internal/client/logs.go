package client

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// LogLine is a line of a container's log.
type LogLine struct {
	At    time.Time // zero if the line has no time
	Stamp string    // the time as text
	Text  string    // without the newline
}

// ReadLog calls visit with each line of a pod's log, until the log ends or visit returns an error. The
// query has the parameters of the API. If the connection breaks, the error is api.Unready; connected
// reports whether the server had answered. To resume, ask for the lines since the last one.
func (c *Client) ReadLog(
	ctx context.Context, namespace, pod string, query url.Values, visit func(LogLine) error,
) (connected bool, err error) {
	return c.readLog(ctx, api.Pods.Info(), namespace, pod, query, visit)
}

// ReadAccessLog is ReadLog for the access log of a route. The query must name a node.
func (c *Client) ReadAccessLog(
	ctx context.Context, namespace, route string, query url.Values, visit func(LogLine) error,
) (connected bool, err error) {
	return c.readLog(ctx, api.Routes.Info(), namespace, route, query, visit)
}

// ReadDaemonLog is ReadLog for the log of a node or a server.
func (c *Client) ReadDaemonLog(
	ctx context.Context, kind api.Info, name string, query url.Values, visit func(LogLine) error,
) (connected bool, err error) {
	return c.readLog(ctx, kind, "", name, query, visit)
}

func (c *Client) readLog(
	ctx context.Context,
	kind api.Info,
	namespace, name string,
	query url.Values,
	visit func(LogLine) error,
) (connected bool, err error) {
	query.Set("timestamps", "true")

	resp, err := c.Do(ctx, Request{Method: http.MethodGet, Path: Path(kind, namespace, name) + "/logs", Query: query})
	if err != nil {
		return false, err
	}
	defer resp.Body.Close()

	r := bufio.NewReaderSize(resp.Body, 64<<10)
	for {
		text, err := r.ReadString('\n')
		isCut := err != nil && !errors.Is(err, io.EOF) // the caller reads the whole line when it resumes
		if text != "" && !isCut {
			if err := visit(parseLogLine(strings.TrimSuffix(text, "\n"))); err != nil {
				return true, err
			}
		}

		switch {
		case errors.Is(err, io.EOF):
			return true, nil
		case err != nil:
			return true, api.Errorf(api.Unready, "log of %s %s: connection lost: %s",
				strings.ToLower(kind.Name), name, err)
		}
	}
}

func parseLogLine(text string) LogLine {
	if stamp, rest, ok := strings.Cut(text, " "); ok {
		if at, err := time.Parse(time.RFC3339Nano, stamp); err == nil {
			return LogLine{At: at, Stamp: stamp, Text: rest}
		}
	}

	return LogLine{Text: text}
}

// ResumeLog changes the query so that the next ReadLog continues after the line of that time.
func ResumeLog(query url.Values, last time.Time) {
	query.Set("since", last.Add(1).Format(time.RFC3339Nano))
	query.Del("tail")
}

// HasLog reports whether a container of the pod has started.
func HasLog(p *api.Pod) bool {
	switch p.Status.Phase {
	case api.PhaseRunning, api.PhaseStopping, api.PhaseSucceeded, api.PhaseFailed:
		return true
	case api.PhaseLost: // its node may be back
		return !p.Status.StartedAt.IsZero()
	}

	// In any other phase, a container that has been restarted has left the log of its earlier run.
	return p.Status.Restarts() > 0
}
