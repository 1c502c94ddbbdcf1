package httpapi

import (
	"net/http"
	"slices"
	"time"
)

const (
	// WriteTimeout is how long a client may take to read one chunk of a response.
	WriteTimeout = 30 * time.Second
	// MaxChunk is the maximum number of bytes that are written to a client at once.
	MaxChunk = 64 << 10
	// SlotTimeout is how long a list keeps its flow control slots while it is sent. A client
	// that reads slowly would otherwise delay all others.
	SlotTimeout = time.Second
)

// BoundedWriter writes a response in chunks, with a deadline for each. A client with a slow
// connection still gets a large response, and a client that reads nothing is disconnected.
type BoundedWriter struct {
	to         http.ResponseWriter
	controller *http.ResponseController
}

// NewBoundedWriter returns a BoundedWriter for w.
func NewBoundedWriter(w http.ResponseWriter) *BoundedWriter {
	return &BoundedWriter{to: w, controller: http.NewResponseController(w)}
}

func (w *BoundedWriter) Write(b []byte) (written int, err error) {
	defer w.clearDeadline()

	for chunk := range slices.Chunk(b, MaxChunk) {
		w.setDeadline()

		n, err := w.to.Write(chunk)
		written += n
		if err != nil {
			return written, err
		}
	}

	return written, nil
}

// Flush sends buffered data.
func (w *BoundedWriter) Flush() error {
	defer w.clearDeadline()

	w.setDeadline()

	return w.controller.Flush()
}

func (w *BoundedWriter) setDeadline() {
	_ = w.controller.SetWriteDeadline(time.Now().Add(WriteTimeout)) // not all writers support deadlines
}

// clearDeadline must follow the last chunk, because the connection may then be idle, or serve
// other requests.
func (w *BoundedWriter) clearDeadline() { _ = w.controller.SetWriteDeadline(time.Time{}) }
