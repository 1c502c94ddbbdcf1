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

	isComplete, hasFailed atomic.Bool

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

	if errors.Is(err, io.EOF) {
		b.isComplete.Store(true)
	} else if err != nil && !b.isClosed {
		b.hasFailed.Store(true)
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

func (x *exchange) copyHeaders(resp *http.Response) {
	removeHopHeaders(resp.Header)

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

	if resp.ContentLength < 0 { // a stream: the client must not wait for its headers
		if err := x.writeAndFlush(nil); err != nil {
			return errClientClosed
		}
	}

	buf := buffers.Get().(*buffer)
	defer buffers.Put(buf)

	for {
		n, readErr := resp.Body.Read(buf[:])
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

// tunnel connects a websocket with the pod until one side closes it.
func (x *exchange) tunnel(pod io.ReadWriteCloser) error {
	x.writeHeader(http.StatusSwitchingProtocols)

	client, buffered, err := x.control.Hijack()
	if err != nil {
		return err
	}

	var upload sync.WaitGroup
	upload.Go(func() {
		copyFrames(pod, buffered)
		pod.Close()
	})

	x.bytes = copyFrames(client, pod)
	client.Close()
	pod.Close()
	upload.Wait()

	return nil
}

// copyFrames copies with a small buffer, because most websockets are idle. It hides ReadFrom
// and WriteTo, which would allocate a larger one.
func copyFrames(to io.Writer, from io.Reader) int64 {
	n, _ := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, 8<<10))
	return n
}
