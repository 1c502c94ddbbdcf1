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
	for chunk := range slices.Chunk(b, MaxChunk) {
		stop := w.startTimeout()
		n, err := w.to.Write(chunk)

		stop()

		written += n
		if err != nil {
			return written, err
		}
	}

	return written, nil
}

// Flush sends buffered data.
func (w *BoundedWriter) Flush() error {
	defer w.startTimeout()()

	return w.controller.Flush()
}

// startTimeout makes the current write fail after WriteTimeout. It sets a deadline only then, because each change
// of a deadline wakes the goroutine of an HTTP/2 connection: that was a fifth of the cost of a watch.
func (w *BoundedWriter) startTimeout() (stop func()) {
	expired := make(chan struct{})
	timer := time.AfterFunc(WriteTimeout, func() {
		defer close(expired)

		_ = w.controller.SetWriteDeadline(time.Now()) // not all writers support deadlines
	})

	return func() {
		if !timer.Stop() {
			<-expired // a response must not be used after its handler has returned
		}
	}
}
