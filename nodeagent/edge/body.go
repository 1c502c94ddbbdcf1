//go:build linux

package edge

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math"
	"mime"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/limit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/spool"
)

const (
	// maxBuffered is the largest body that is buffered by default.
	maxBuffered = 64 << 20
	// maxBufferedStart is how much is buffered of a request that announces a larger body. Announcing one
	// is thus not enough to occupy a pod.
	maxBufferedStart = 1 << 20
	// maxRecorded is how much of a stream is kept to send it again. It is the largest message of gRPC.
	maxRecorded = 4 << 20
	// discardTimeout is how long the server reads the rest of an upload that is no longer needed.
	discardTimeout = time.Second
)

// newBodyStore returns the store for an edge that can open the given number of files. That number grows
// with the memory of the edge, of which the buffers take about a twelfth.
func newBodyStore(config Config, files int) *spool.Store {
	const memoryPerFile = 40 << 10

	return spool.NewStore(spool.Config{
		Memory:   int64(files) * memoryPerFile,
		Disk:     config.BufferDisk,
		Files:    files,
		Dir:      config.BufferDir,
		ReadDisk: config.readDisk,
	})
}

// limitBody refuses a body that is announced as too large, and makes others fail when they reach the limit.
func (x *exchange) limitBody() *failure {
	if x.rule.maxBody == 0 || x.body == nil {
		return nil
	}

	if x.in.ContentLength > x.rule.maxBody {
		return errBodyTooLarge
	}

	x.body.reader = http.MaxBytesReader(nil, io.NopCloser(x.body.reader), x.rule.maxBody)

	return nil
}

// outlastUploader returns the context of the request. That of a chunked upload ends closeGrace later, because ffmpeg
// closes its connection after the last chunk, while the body is still in the buffer.
func (x *exchange) outlastUploader() (context.Context, context.CancelFunc) {
	if x.in.ProtoMajor > 1 || x.in.ContentLength >= 0 {
		return x.in.Context(), func() {}
	}

	ctx, cancel := context.WithCancel(context.WithoutCancel(x.in.Context()))
	context.AfterFunc(x.in.Context(), func() {
		defer cancel()

		select {
		case <-ctx.Done():
		case <-time.After(x.proxy.closeGrace):
		case <-ctx.Value(clientConnKey{}).(*clientConn).aborted: // or its memory would be taken from other clients
		}
	})

	return ctx, cancel
}

// bufferBody reads as much of the body as the rule wants before a pod is picked, and gives it to out. A
// complete body gets a length, without which WSGI programs read nothing.
func (x *exchange) bufferBody(ctx context.Context, out *http.Request) error {
	if !x.hasBody() {
		return nil
	}

	x.buffer = x.proxy.bodies.NewBuffer(x.body, x.in.ContentLength, x.selectOwner(namespaceShare))

	if x.rule.timeout > 0 {
		stop := context.AfterFunc(ctx, func() { x.body.Close() })
		defer stop()
	}

	if err := x.fillBuffer(ctx); err != nil {
		return err
	}

	out.ContentLength = x.in.ContentLength
	if size, isComplete := x.buffer.Size(); isComplete {
		out.ContentLength = size
	}

	if out.ContentLength != 0 {
		out.GetBody = x.buffer.Open
	}

	// An HTTP/2 pod that renews its connection refuses the requests that are on their way (RFC 9113, 8.7).
	if x.isHTTP2() {
		x.buffer.Record(maxRecorded)
	}

	return nil
}

// selectOwner returns who is charged for a buffer, with the given percentage for the namespace.
func (x *exchange) selectOwner(percent int) spool.Owner {
	return spool.Owner{
		Namespace:      x.route.namespace,
		NamespaceShare: percent,
		Client:         limit.ClientKey(x.client),
		ClientShare:    x.table.selectClientShare(x.client),
	}
}

// fillBuffer applies body.buffer of the rule. Unless that is true, a body for which there is no room is streamed.
func (x *exchange) fillBuffer(ctx context.Context) (err error) {
	isRequired := api.Deref(api.Deref(x.rule.Body).Buffer)
	hasLength := x.in.ContentLength >= 0

	switch {
	case x.rule.isUnbuffered(), x.isGRPCCall():
	case isRequired:
		err = x.buffer.Fill(ctx, math.MaxInt64)
	case x.in.ContentLength > maxBuffered:
		err = x.buffer.Fill(ctx, maxBufferedStart)
	case hasLength, isDocument(x.in):
		err = x.buffer.Fill(ctx, maxBuffered)
	case x.isHTTP2(): // it may be a stream, and HTTP/2 servers need neither a length nor protection
	default:
		err = fillUntilPause(ctx, x.buffer, x.proxy.streamPause)
	}

	if !errors.Is(err, spool.ErrFull) {
		return err
	}

	x.proxy.metrics.unbuffered.Inc()
	x.cause = err

	if isRequired {
		return errBufferFull
	}

	return nil
}

func (r *rule) isUnbuffered() bool { return r.Body != nil && r.Body.Buffer != nil && !*r.Body.Buffer }

// isGRPCCall reports whether a request is gRPC from end to end. Its content type alone must not let a
// client bypass the buffer.
func (x *exchange) isGRPCCall() bool {
	return isGRPC(x.in) && x.rule.Protocol != api.ProtocolHTTP1
}

// isDocument reports whether the type of a body shows that it is no stream.
func isDocument(r *http.Request) bool {
	mediaType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))

	return mediaType == "multipart/form-data" || mediaType == "application/x-www-form-urlencoded" ||
		mediaType == "application/json"
}

// fillUntilPause buffers a body of unknown length until it ends, or its client pauses. Nothing else
// shows that the client of a duplex stream waits for the response.
func fillUntilPause(ctx context.Context, buffer *spool.Buffer, pause time.Duration) error {
	const ticksPerPause = 20 // a stall of the edge itself counts as one tick

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	filled := make(chan error, 1)
	go func() { filled <- buffer.Fill(ctx, maxBuffered) }()

	ticker := time.NewTicker(pause / ticksPerPause)
	defer ticker.Stop()

	var lastSize int64
	for ticks := 0; ticks < ticksPerPause; ticks++ {
		select {
		case err := <-filled:
			return err
		case <-ticker.C:
		}

		if size, _ := buffer.Size(); size > lastSize {
			lastSize = size
			ticks = 0
		}
	}

	return nil
}

// openBody gives out its body from the first byte, for one try.
func openBody(out *http.Request) (err error) {
	if out.GetBody != nil {
		out.Body, err = out.GetBody()
	}

	return err
}

// settleBody is called when a pod has answered. The body is not sent again, and the answer to a
// body that the limit has cut does not count.
func (x *exchange) settleBody() *failure {
	if x.buffer == nil {
		return nil
	}

	x.buffer.Record(0)

	if x.body.failure.Load() == errBodyTooLarge {
		return errBodyTooLarge
	}

	return nil
}

// closeBody ends the upload, and frees its buffer.
func (x *exchange) closeBody() {
	x.body.Close()

	if x.buffer != nil {
		x.buffer.Close()
	}
}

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
