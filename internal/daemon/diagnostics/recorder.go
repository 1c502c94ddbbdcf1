// Package diagnostics lets operators examine a server or a node without a login. It keeps a copy of the
// daemon's log, serves that log and profiles, and has the metrics of the daemon's disk and certificate.
//
// The journal exists only with systemd, and a buffer in memory would lose the lines before a crash.
//
// Invariants:
//   - A full or hanging disk neither blocks a daemon that logs, nor removes lines from its standard error.
//   - A standard error that blocks neither stalls the daemon, nor removes lines from the copy.
//   - Profiles have stacks and counts, but no contents of the memory.
package diagnostics

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
)

// closeTimeout is how long Close waits for the disk, and for standard error.
const closeTimeout = 2 * time.Second

// LogPath returns the file with the log of the daemon that has a data directory.
func LogPath(dataDir string) string { return filepath.Join(dataDir, "diagnostics", "daemon.log") }

// Recorder is the output of a daemon's log. It passes lines on, and keeps a copy in a log file.
type Recorder struct {
	path   string
	out    output
	wake   wait.Signal
	closed chan struct{} // closed by Close
	ended  chan struct{} // closed when the last line is stored

	mu      sync.Mutex
	backlog backlog // lines that are not stored yet
}

// NewRecorder returns a Recorder that writes to out and to the log file at path. Callers must close it.
func NewRecorder(path string, out io.Writer) *Recorder {
	r := &Recorder{
		path:   path,
		out:    output{out: out},
		wake:   wait.NewSignal(),
		closed: make(chan struct{}),
		ended:  make(chan struct{}),
	}

	go r.run()

	return r
}

// Write takes whole lines. It does not block, and never fails.
func (r *Recorder) Write(lines []byte) (int, error) {
	r.enqueue(lines)
	r.out.write(lines)

	return len(lines), nil
}

func (r *Recorder) enqueue(lines []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.wake.Notify() // even if the backlog is full, so that run tries again to open the file
	r.backlog.add(lines)
}

// takePending returns the lines that wait for the disk.
func (r *Recorder) takePending() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()

	return r.backlog.take("the disk")
}

// run stores lines until the recorder is closed.
func (r *Recorder) run() {
	defer close(r.ended)

	var file *logfile.Writer

	for isClosed := false; !isClosed; {
		select {
		case <-r.wake:
		case <-r.closed:
			isClosed = true
		}

		if file == nil {
			file = r.open()
		}

		if file != nil {
			_ = file.Copy(logfile.Stderr, bytes.NewReader(r.takePending())) // it fails only if the reader does
		}
	}

	if file != nil {
		_ = file.Close() // out has the lines, too
	}
}

// open returns the log file, or nil if it cannot be created now. Lines wait for the next attempt.
func (r *Recorder) open() *logfile.Writer {
	if err := r.createDir(); err != nil {
		return nil
	}

	file, err := logfile.Open(r.path)
	if err != nil {
		return nil
	}

	return file
}

// createDir creates the directory of the log, for its owner only. Others must be able to enter the data
// directory above it.
func (r *Recorder) createDir() error {
	dir := filepath.Dir(r.path)
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}

	return os.MkdirAll(dir, 0o700)
}

// RecordCrashes adds the report of the previous process to the log if that has crashed, and prepares the same
// for this process. The Go runtime writes such a report past all writers.
func (r *Recorder) RecordCrashes() error {
	if err := r.createDir(); err != nil {
		return err
	}

	file, err := os.OpenFile(filepath.Join(filepath.Dir(r.path), "crash.txt"), os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()

	// The backlog drops a write that would take it above maxPending bytes. Half of that leaves room for other lines.
	report, err := io.ReadAll(io.LimitReader(file, maxPending/2))
	if err != nil {
		return err
	}

	if len(report) > 0 {
		r.enqueue(fmt.Appendf(nil, "clusterd: the previous process crashed:\n%s\n", bytes.TrimSpace(report)))
	}

	return errors.Join(file.Truncate(0), debug.SetCrashOutput(file, debug.CrashOptions{}))
}

// Close stores the remaining lines, and the error with which the daemon ends. cause may be nil.
func (r *Recorder) Close(cause error) {
	if cause != nil {
		r.enqueue(fmt.Appendf(nil, "Error: %s\n", cause)) // not to out: the caller reports the error itself
	}

	close(r.closed)
	r.out.flush(closeTimeout)

	select {
	case <-r.ended:
	case <-time.After(closeTimeout):
	}
}
