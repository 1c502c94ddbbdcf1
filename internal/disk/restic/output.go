package restic

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	maxLineBytes = 64 << 10
	// keptMessages is how many of restic's last messages an error quotes.
	keptMessages = 3
	// maxRetryGap is longer than restic waits between two tries of one request.
	maxRetryGap = 3 * time.Minute
	// maxRetriedRequests limits the requests whose retries are timed.
	maxRetriedRequests = 1000
)

// retryPattern matches the message of a retry. Its groups are the request and the cause.
var retryPattern = regexp.MustCompile(`^(\w+\(.*?\)) returned error, retrying after \S+: (.*)`)

// stackFramePattern matches the lines of a Go stack trace, which restic appends to some errors: a function such as
// errgroup.(*Group).Go.func1, or a place such as runtime/asm_amd64.s:1594.
var stackFramePattern = regexp.MustCompile(`^([a-z][\w./-]*\.[\w.()*\[\]]+|\S+\.(go|s):\d+( \+0x\w+)?)$`)

// messages reads restic's standard error. It stops restic when retrying is futile: restic itself tries for
// 15 minutes, even with wrong credentials.
type messages struct {
	repository *Repository
	stop       func(cause error)
	// isRefusal, if set, asks the store about the first retry of an unknown cause.
	isRefusal func(message string) bool

	last     []string
	cause    error  // the last one that a message named
	strayKey string // ID of a key that has not opened the config
	retries  map[string]retry
}

// retry holds the first and the latest failure of a request.
type retry struct{ first, latest time.Time }

// add records a line, and judges it if it is a retry.
func (m *messages) add(line []byte) {
	if request, text := m.record(line); request != "" {
		m.addRetry(request, text, time.Now())
	}
}

// record keeps the message of a line for the error. It returns the message, and for a retry also its request.
func (m *messages) record(line []byte) (request, text string) {
	// What follows is a guess of restic, and the repository's location.
	text, _, _ = strings.Cut(decodeMessage(line), "Is there a repository at")
	text = strings.TrimPrefix(removeStackFrames(text), "Fatal: ")

	if text == "" || text == m.repository.Location {
		return "", ""
	}

	if match := retryPattern.FindStringSubmatch(text); match != nil {
		request, text = match[1], match[2]
	}

	if match := strayKeyPattern.FindStringSubmatch(text); match != nil {
		m.strayKey = match[1]
	}

	m.cause = cmp.Or(findCause(text), m.cause)

	if clean := m.repository.sanitize(text); !slices.Contains(m.last, clean) {
		m.last = append(m.last[max(0, len(m.last)-keptMessages+1):], clean)
	}

	return request, text
}

// removeStackFrames returns the other lines of a message, as one. With --json, a message may have several.
func removeStackFrames(message string) string {
	var kept []string

	for line := range strings.Lines(message) {
		if line = strings.TrimSpace(line); line != "" && !stackFramePattern.MatchString(line) {
			kept = append(kept, line)
		}
	}

	return strings.Join(kept, " ")
}

func (m *messages) addRetry(request, text string, now time.Time) {
	if m.retries == nil || len(m.retries) > maxRetriedRequests {
		m.retries = map[string]retry{}
	}

	failures := m.retries[request]
	if now.Sub(failures.latest) > maxRetryGap { // its first failure, or a new request with the same name
		failures.first = now
	}

	failures.latest = now
	m.retries[request] = failures

	cause := findCause(text)
	text = m.repository.sanitize(text)

	if ask := m.isRefusal; cause == nil && ask != nil {
		m.isRefusal = nil

		if ask(text) {
			cause = ErrDenied
		}
	}

	cause = cmp.Or(cause, ErrUnreachable)
	isPermanent := slices.Contains([]error{ErrNoRepository, ErrDenied, ErrNoSpace}, cause)

	if isPermanent || now.Sub(failures.first) >= cmp.Or(m.repository.Patience, defaultPatience) {
		m.stop(fmt.Errorf("%w: %s", cause, text))
	} else if m.repository.OnRetry != nil {
		m.repository.OnRetry(text)
	}
}

func (m *messages) String() string { return strings.Join(m.last, "; ") }

// decodeMessage returns the text of a line, which with --json may be an object.
func decodeMessage(line []byte) string {
	var object struct {
		Message string `json:"message"`
		Item    string `json:"item"`
		Error   struct {
			Message string `json:"message"`
		} `json:"error"`
	}

	if json.Unmarshal(line, &object) != nil {
		return string(line)
	}

	return cmp.Or(object.Message, object.Error.Message, object.Item)
}

// report reads the output of backup and restore with --json.
type report struct {
	onProgress func(Progress) // may be nil
	onChange   func()         // resets the timeout that stops a restic without progress

	progress Progress
	files    int64
	summary  Summary
}

func (r *report) add(line []byte) {
	var object struct {
		Type          string `json:"message_type"`
		TotalBytes    int64  `json:"total_bytes"`
		BytesDone     int64  `json:"bytes_done"`
		BytesRestored int64  `json:"bytes_restored"`
		FilesDone     int64  `json:"files_done"`
		SnapshotID    string `json:"snapshot_id"`
		DataAdded     int64  `json:"data_added"`
		DataBlobs     int    `json:"data_blobs"`
	}

	// restic 0.14 may clear the terminal's line first.
	start := bytes.IndexByte(line, '{')
	if start < 0 || json.Unmarshal(line[start:], &object) != nil {
		return
	}

	switch object.Type {
	case "status":
		// A backup reports only bytes_done, and a restore only bytes_restored.
		progress := Progress{DoneBytes: object.BytesDone + object.BytesRestored, TotalBytes: object.TotalBytes}
		if progress != r.progress || object.FilesDone != r.files {
			r.onChange()
		}

		r.progress = progress
		r.files = object.FilesDone

		if r.onProgress != nil {
			r.onProgress(progress)
		}
	case "summary":
		r.summary = Summary{
			ID:         Snapshot{ID: object.SnapshotID}.ShortID(),
			AddedBytes: object.DataAdded,
			AddedBlobs: object.DataBlobs,
		}
	}
}

// lineWriter calls onLine with the beginning of each line that is written to it.
type lineWriter struct {
	onLine func([]byte)
	line   []byte
}

func (w *lineWriter) Write(data []byte) (int, error) {
	for part := range bytes.Lines(data) {
		w.line = append(w.line, part[:min(len(part), maxLineBytes-len(w.line))]...)

		if part[len(part)-1] == '\n' {
			w.flush()
		}
	}

	return len(data), nil
}

func (w *lineWriter) flush() {
	w.onLine(bytes.TrimSpace(w.line))
	w.line = w.line[:0]
}

// limitedBuffer keeps the first bytes that are written to it.
type limitedBuffer struct {
	limit int
	data  []byte
	isCut bool
}

func (b *limitedBuffer) Write(data []byte) (int, error) {
	room := b.limit - len(b.data)
	b.data = append(b.data, data[:min(len(data), room)]...)
	b.isCut = b.isCut || len(data) > room

	return len(data), nil
}
