package httpapi

import (
	"net/http"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

const (
	// MaxChunk is the maximum number of bytes that are written to a client at once.
	MaxChunk = 64 << 10
	// slotTimeout is how long a request keeps its slots of flow control while it reads its body, or encodes and sends a
	// list. A slow client would otherwise delay all others.
	slotTimeout = time.Second
	// pagerTimeout replaces limit.WriteTimeout for a response that a person may read in a pager.
	pagerTimeout = 15 * time.Minute
)

// BoundedWriter is the writer of every response. It bounds what a client costs that does not read: a write holds no
// slot of flow control, counts against the memory of its caller, and has a deadline for each chunk. A client with a
// slow connection still gets a large response.
type BoundedWriter struct {
	http.ResponseWriter
	request    *Request
	timeout    time.Duration
	keepsSlots bool // RespondLarge releases them
}

// NewBoundedWriter returns the writer for the response to r.
func NewBoundedWriter(w http.ResponseWriter, r *Request) *BoundedWriter {
	r.writer = &BoundedWriter{ResponseWriter: w, request: r, timeout: limit.WriteTimeout}
	return r.writer
}

// AllowPager gives the client of a stream, such as a log, minutes instead of seconds to read on.
func (r *Request) AllowPager() { r.writer.timeout = pagerTimeout }

// Unwrap is for http.ResponseController.
func (w *BoundedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *BoundedWriter) Write(b []byte) (written int, err error) {
	defer limit.Charge(w.request.Request, len(b))()

	for chunk := range slices.Chunk(b, MaxChunk) {
		stop := w.beginWrite()
		n, err := w.ResponseWriter.Write(chunk)

		stop()

		written += n
		if err != nil {
			return written, err
		}
	}

	return written, nil
}

// FlushError sends buffered data. It is for http.ResponseController.
func (w *BoundedWriter) FlushError() error {
	defer w.beginWrite()()

	return http.NewResponseController(w.ResponseWriter).Flush()
}

// beginWrite makes the current write fail after the timeout. It sets a deadline only then, because each change of a
// deadline wakes the goroutine of an HTTP/2 connection: that was a fifth of the cost of a watch.
func (w *BoundedWriter) beginWrite() (stop func()) {
	if !w.keepsSlots {
		w.request.ReleaseSlots()
	}

	expired := make(chan struct{})
	timer := time.AfterFunc(w.timeout, func() {
		defer close(expired)

		_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Now()) // not all support deadlines
	})

	return func() {
		if !timer.Stop() {
			<-expired // a response must not be used after its handler has returned
		}
	}
}
