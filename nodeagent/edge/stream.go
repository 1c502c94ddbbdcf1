//go:build linux

package edge

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// discardTimeout is how long the server reads the rest of an upload that is no longer needed.
const discardTimeout = time.Second

// requestBody is the body of a client's request. Another goroutine sends it to the pod, and
// must not touch the client's connection after the handler has returned.
type requestBody struct {
	reader  io.Reader
	control *http.ResponseController
	timeout time.Duration // of each read, or 0

	isComplete atomic.Bool
	failure    atomic.Pointer[failure] // why a read has failed

	mu        sync.Mutex
	isClosed  bool
	reads     sync.WaitGroup
	closeOnce sync.Once
}

func newRequestBody(x *exchange) *requestBody {
	b := &requestBody{reader: x.in.Body, control: x.control, timeout: x.proxy.stallTimeout}
	if x.in.ProtoMajor > 1 && isGRPC(x.in) {
		b.timeout = 0 // a stream may be silent for hours
	}

	return b
}

func (b *requestBody) Read(p []byte) (int, error) {
	if b.isComplete.Load() {
		return 0, io.EOF
	}

	isOpen := b.beginRead()
	if !isOpen {
		return 0, http.ErrBodyReadAfterClose
	}

	n, err := b.reader.Read(p)
	b.endRead(err)

	return n, err
}

func (b *requestBody) beginRead() bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.isClosed {
		return false
	}

	b.reads.Add(1)

	if b.timeout > 0 {
		_ = b.control.SetReadDeadline(time.Now().Add(b.timeout))
	}

	return true
}

func (b *requestBody) endRead(err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer b.reads.Done()

	switch _, isTooLarge := errors.AsType[*http.MaxBytesError](err); {
	case errors.Is(err, io.EOF):
		b.isComplete.Store(true)
	case isTooLarge:
		b.failure.Store(errBodyTooLarge)
	case err != nil && !b.isClosed:
		b.failure.Store(errBadBody)
	}

	if b.timeout > 0 {
		_ = b.control.SetReadDeadline(time.Time{}) // the time that the pod takes does not count
	}
}

// peek reports whether the body has any data, and consumes none.
func (b *requestBody) peek() bool {
	first, err := io.ReadAll(io.LimitReader(b, 1))
	b.reader = io.MultiReader(bytes.NewReader(first), b.reader)
	b.isComplete.Store(false)

	return len(first) > 0 || err != nil
}

// Close interrupts the current read, waits for it, and makes further reads fail.
func (b *requestBody) Close() error {
	b.closeOnce.Do(func() {
		b.mu.Lock()
		b.isClosed = true
		isComplete := b.isComplete.Load()
		b.mu.Unlock()

		if isComplete {
			return
		}

		_ = b.control.SetReadDeadline(time.Unix(1, 0))
		b.reads.Wait()

		// The server discards some of the rest, so that no TCP reset destroys the response.
		_ = b.control.SetReadDeadline(time.Now().Add(discardTimeout))
	})

	return nil
}

// hasDoubtfulFraming reports whether a proxy in front could see the end of an HTTP/1 request elsewhere, so that
// its connection must be closed (RFC 9112, 6.1). net/http hides the evidence: a Content-Length beside chunks,
// and a Transfer-Encoding in HTTP/1.0.
func hasDoubtfulFraming(r *http.Request) bool {
	return r.ProtoMajor == 1 && (r.ProtoMinor == 0 || r.ContentLength < 0)
}

// Inform passes on an informational response of the pod. The server sends 100 Continue itself.
func (x *exchange) Inform(status int, interim http.Header) {
	// In HTTP/1, the goroutine of an upload may be writing 100 Continue.
	isUploading := x.in.ProtoMajor == 1 && x.body != nil && !x.body.isComplete.Load()
	if status < http.StatusProcessing || !x.in.ProtoAtLeast(1, 1) || isUploading {
		return
	}

	removeHopHeaders(interim)
	changeHeaders(interim, x.rule.ResponseHeaders)

	// With this key, the HTTP/2 server copies the headers. It may still read them after the client's reset.
	interim["Content-Length"] = nil

	header := x.w.Header()
	final := maps.Clone(header)
	clear(header)
	maps.Copy(header, interim)

	_ = x.write(nil)
	x.w.WriteHeader(status)
	_ = x.control.SetWriteDeadline(time.Time{})

	clear(header)
	maps.Copy(header, final)
}

func (x *exchange) copyHeaders(resp *http.Response) {
	upgrade := resp.Header["Upgrade"]
	removeHopHeaders(resp.Header)

	if resp.StatusCode == http.StatusSwitchingProtocols {
		setUpgradeHeaders(resp.Header, upgrade)
	}

	h := x.w.Header()
	h["Content-Type"] = nil // or net/http would guess one
	maps.Copy(h, resp.Header)

	if x.rule.cookie != "" {
		x.setStickyCookie()
	}
}

type buffer [32 << 10]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// copyResponse passes on each part of the response as soon as it arrives.
func (x *exchange) copyResponse(resp *http.Response) error {
	x.writeHeader(resp.StatusCode)

	if x.mayWaitForBody(resp) {
		if err := x.writeAndFlush(nil); err != nil {
			return errClientClosed
		}
	}

	var body io.Reader = resp.Body
	if x.shouldReadAhead(resp) {
		buffered, stop := x.readAhead(resp)
		defer stop()

		body = buffered
	}

	buf := buffers.Get().(*buffer)
	defer buffers.Put(buf)

	for {
		n, readErr := body.Read(buf[:])
		if errors.Is(readErr, io.EOF) {
			// The server flushes the last part with the trailers.
			if err := x.write(buf[:n]); err != nil {
				return errClientClosed
			}

			break
		}

		if err := x.writeAndFlush(buf[:n]); err != nil {
			return errClientClosed
		}

		if readErr != nil {
			return readErr
		}
	}

	for name, values := range resp.Trailer {
		x.w.Header()[http.TrailerPrefix+name] = values
	}

	return nil
}

// mayWaitForBody reports whether the first read of a response can block. The client must not wait
// for the headers meanwhile.
func (x *exchange) mayWaitForBody(resp *http.Response) bool {
	if resp.ContentLength < 0 {
		return true
	}

	if resp.ContentLength == 0 || x.in.Method == http.MethodHead {
		return false
	}

	body, ok := resp.Body.(interface{ Buffered() int })

	return !ok || body.Buffered() == 0
}

// write adds a part to the response. The client has stallTimeout to take it.
func (x *exchange) write(part []byte) error {
	_ = x.control.SetWriteDeadline(time.Now().Add(x.proxy.stallTimeout))

	if len(part) == 0 {
		return nil
	}

	n, err := x.w.Write(part)
	x.bytes += int64(n)

	return err
}

// writeAndFlush sends a part of the response now. The time until the next one is not limited.
func (x *exchange) writeAndFlush(part []byte) error {
	if err := x.write(part); err != nil {
		return err
	}

	if err := x.control.Flush(); err != nil {
		return err
	}

	return x.control.SetWriteDeadline(time.Time{})
}
