package logstream

import (
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
)

// flushCounter counts how often a response is flushed.
type flushCounter struct {
	*httptest.ResponseRecorder
	flushes int
}

func (c *flushCounter) Flush() { c.flushes++ }

// A follower gets the lines that are already there in large pieces. With a flush for each
// line it would be slower than a busy program.
func TestFollowFlushesOnlyBeforeWaiting(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")

	w, err := logfile.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()

	text := strings.Repeat("line\n", 10_000)
	if err := w.Copy(logfile.Stdout, strings.NewReader(text)); err != nil {
		t.Fatal(err)
	}

	ended := make(chan struct{})
	close(ended)
	c := &flushCounter{ResponseRecorder: httptest.NewRecorder()}

	if err := NewWriter(c, false).Copy(t.Context(), path, logfile.Query{Follow: true, Done: ended}); err != nil {
		t.Fatal(err)
	}

	if got := c.Body.String(); got != text || c.flushes > 3 {
		t.Errorf("sent %d bytes of %d, with %d flushes, want all with at most 3", len(got), len(text), c.flushes)
	}
}
