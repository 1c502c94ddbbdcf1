//go:build linux

package process

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
)

// The edge has no files. It writes its access log to a named pipe, and the agent stores it like the
// log of a container.

// logPipeSize is how many bytes of the log wait in the pipe while the agent restarts.
const logPipeSize = 1 << 20

// AccessLogPath returns the file with the access log of all routes. Its path has the form of a
// container's log, so that log collectors find it. No namespace can have that name.
func (m *Manager) AccessLogPath() string {
	return filepath.Join(m.cfg.LogDir, "clusterd.node_edge_00000000-0000-0000-0000-000000000000", "access", "0.log")
}

func (c Config) logPipePath() string { return filepath.Join(c.RunDir, "access.pipe") }

// createLogPipe opens the pipe. It is open for writing, too, so that it does not end with an edge.
func (c Config) createLogPipe() (*os.File, error) {
	if err := unix.Mkfifo(c.logPipePath(), 0o600); err != nil && !errors.Is(err, unix.EEXIST) {
		return nil, fmt.Errorf("create %s: %w", c.logPipePath(), err)
	}

	return os.OpenFile(c.logPipePath(), os.O_RDWR, 0)
}

// copyAccessLog copies the pipe to the log until ctx ends, and closes it then.
func (m *Manager) copyAccessLog(ctx context.Context, pipe *os.File) {
	context.AfterFunc(ctx, func() { pipe.Close() })

	lines := bufio.NewReader(pipe)
	store := func(context.Context) error { return m.storeAccessLog(lines) }

	client.Retry(ctx, store, func(err error, isFirst bool) {
		if isFirst {
			m.cfg.Log.Warn("access log not written; retrying", "error", err)
		}
	})
}

// storeAccessLog appends lines to the log, until reading or writing fails.
func (m *Manager) storeAccessLog(lines *bufio.Reader) error {
	if _, err := lines.Peek(1); err != nil { // a node without requests has no log
		return err
	}

	log, err := logfile.Open(m.AccessLogPath())
	if err != nil {
		return err
	}
	defer log.Close()

	return log.Copy(logfile.Stdout, lines)
}
