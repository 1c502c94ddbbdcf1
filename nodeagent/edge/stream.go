//go:build linux

package edge

import (
	"errors"
	"io"
	"maps"
	"net/http"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/spool"
)

// minReadAhead is the size of responses that fit into the buffers of the kernel.
const minReadAhead = 64 << 10

// Inform passes on an informational response of the pod. The server sends 100 Continue itself.
func (x *exchange) Inform(status int, interim http.Header) {
	// In HTTP/1, the goroutine of an upload may be writing 100 Continue.
	isUploading := x.in.ProtoMajor == 1 && x.body != nil && !x.body.isComplete.Load()
	if status < http.StatusProcessing || !x.in.ProtoAtLeast(1, 1) || isUploading {
		return
	}

	removeHopHeaders(interim)
	changeHeaders(interim, x.rule.ResponseHeaders)

	if x.delegator != nil {
		removeHostHeaders(interim)
		changeHeaders(interim, x.delegator.rule.ResponseHeaders)
	}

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

// chunk has room for one read of a response.
type chunk [32 << 10]byte

var chunks = sync.Pool{New: func() any { return new(chunk) }}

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

	buf := chunks.Get().(*chunk)
	defer chunks.Put(buf)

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

// shouldReadAhead reports whether a slow client could occupy the pod, and a buffer can prevent that.
func (x *exchange) shouldReadAhead(resp *http.Response) bool {
	return minReadAhead < resp.ContentLength && resp.ContentLength <= maxBuffered && !x.rule.isUnbuffered()
}

// readAhead returns the body of a response. If the client has not taken it after a moment, the rest is
// buffered, so that the pod is free for other requests. Callers must call stop.
func (x *exchange) readAhead(resp *http.Response) (body io.Reader, stop func()) {
	buffer := x.proxy.bodies.NewBuffer(resp.Body, resp.ContentLength, x.selectOwner(responseShare))
	body, _ = buffer.Open() // nothing is consumed yet

	ctx := x.in.Context()
	timer := time.AfterFunc(x.proxy.readAheadDelay, func() {
		if err := buffer.Fill(ctx, maxBuffered); errors.Is(err, spool.ErrFull) {
			x.proxy.metrics.unbuffered.Inc()
		}
	})

	return body, func() {
		timer.Stop()
		buffer.Close()
	}
}
