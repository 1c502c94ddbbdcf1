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
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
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

// limitBody refuses a body that is announced as too large, and makes others fail when they reach the limit. A maxBytes
// of 0 means no limit.
func (req *request) limitBody(maxBytes int64) *failure {
	if maxBytes == 0 || req.body == nil {
		return nil
	}

	if req.in.ContentLength > maxBytes {
		return errBodyTooLarge
	}

	req.body.reader = http.MaxBytesReader(nil, io.NopCloser(req.body.reader), maxBytes)

	return nil
}

// outlastUploader returns the context for forwarding a request. For a chunked HTTP/1 upload, it ends closeGrace after
// the client disconnects. ffmpeg disconnects right after its last chunk, which would otherwise cancel the request
// before the pod has received the buffered body.
func outlastUploader(in *http.Request, closeGrace time.Duration) (context.Context, context.CancelFunc) {
	if in.ProtoMajor > 1 || in.ContentLength >= 0 {
		return in.Context(), func() {}
	}

	ctx, cancel := context.WithCancel(context.WithoutCancel(in.Context()))
	context.AfterFunc(in.Context(), func() {
		defer cancel()

		select {
		case <-ctx.Done():
		case <-time.After(closeGrace):
		// An aborted connection gets no grace, because its request would keep memory that other clients need.
		case <-ctx.Value(clientConnKey{}).(*clientConn).aborted:
		}
	})

	return ctx, cancel
}

// bufferBody reads as much of the body as the rule wants before a pod is picked, and gives it to out. A
// complete body gets a length, without which WSGI programs read nothing.
func (p *Proxy) bufferBody(ctx context.Context, req *request, m match, out *http.Request) error {
	if req.body == nil {
		return nil
	}

	// In HTTP/3, only a read shows that a GET has no body.
	if req.in.ProtoMajor >= 3 && isSafeMethod(req.in.Method) && !req.body.peek() {
		return nil
	}

	req.buffer = p.bodies.NewBuffer(req.body, req.in.ContentLength, selectOwner(req, m.route, namespaceShare))

	if m.rule.timeout > 0 {
		// A context does not interrupt a read, so a stalled upload would outlast the timeout.
		stop := context.AfterFunc(ctx, func() { req.body.Close() })
		defer stop()
	}

	if err := p.fillBuffer(ctx, req, m.rule); err != nil {
		return err
	}

	out.ContentLength = req.in.ContentLength
	if size, isComplete := req.buffer.Size(); isComplete {
		out.ContentLength = size
	}

	if out.ContentLength != 0 {
		out.GetBody = req.buffer.Open
	}

	// An HTTP/2 pod that renews its connection refuses the requests that are on their way (RFC 9113, 8.7). Keep what
	// was sent, so that it can be sent again.
	if m.rule.isHTTP2(req) {
		req.buffer.Record(maxRecorded)
	}

	return nil
}

// selectOwner returns who is charged for a buffer, with the given percentage for the namespace.
func selectOwner(req *request, r *route, percent int) spool.Owner {
	return spool.Owner{
		Namespace:      r.namespace,
		NamespaceShare: percent,
		Client:         limit.ClientKey(req.client),
		ClientShare:    req.table.selectClientShare(req.client),
	}
}

// fillBuffer applies body.buffer of the rule. Unless that is true, a body for which there is no room is streamed.
func (p *Proxy) fillBuffer(ctx context.Context, req *request, r *rule) (err error) {
	isRequired := api.Deref(api.Deref(r.Body).Buffer)
	hasLength := req.in.ContentLength >= 0
	// Any client can send the content type of gRPC. That must not bypass the buffer of a rule that declares HTTP/1.
	isGRPCCall := isGRPC(req.in) && r.Protocol != api.ProtocolHTTP1

	switch {
	case r.isUnbuffered(), isGRPCCall:
	case isRequired:
		err = req.buffer.Fill(ctx, math.MaxInt64)
	case req.in.ContentLength > maxBuffered:
		err = req.buffer.Fill(ctx, maxBufferedStart)
	case hasLength, isDocument(req.in):
		err = req.buffer.Fill(ctx, maxBuffered)
	// The body may be a stream, and an HTTP/2 pod needs neither a length nor protection from slow uploads.
	case r.isHTTP2(req):
	default:
		err = fillUntilPause(ctx, req.buffer, p.streamPause)
	}

	if !errors.Is(err, spool.ErrFull) {
		return err
	}

	p.metrics.unbuffered.Inc()
	req.bufferErr = err

	if isRequired {
		return errBufferFull
	}

	return nil
}

func (r *rule) isUnbuffered() bool { return r.Body != nil && r.Body.Buffer != nil && !*r.Body.Buffer }

// isDocument reports whether the type of a body shows that it is no stream.
func isDocument(r *http.Request) bool {
	mediaType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))

	return mediaType == "multipart/form-data" || mediaType == "application/x-www-form-urlencoded" ||
		mediaType == "application/json"
}

// fillUntilPause buffers a body of unknown length until it ends, or its client pauses. Nothing else
// shows that the client of a duplex stream waits for the response.
// After a pause, Fill is still blocked in a read. It adds that read's data to the buffer and stops, so nothing is lost.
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

// settleBody is called when a pod has answered, after which the body is not sent again. If the size limit has cut the
// body, the pod saw only a part of it, and the returned failure replaces its answer.
func (req *request) settleBody() *failure {
	if req.buffer == nil {
		return nil
	}

	req.buffer.Record(0) // stop keeping data for a retry

	if req.body.failure.Load() == errBodyTooLarge {
		return errBodyTooLarge
	}

	return nil
}

// isUploadingHTTP1 reports whether an HTTP/1 request has a body that is not yet read to its end.
func (req *request) isUploadingHTTP1() bool {
	return req.in.ProtoMajor == 1 && req.body != nil && !req.body.isComplete.Load()
}

// closeBody ends the upload, and frees its buffer.
func (req *request) closeBody() {
	req.body.Close()

	if req.buffer != nil {
		req.buffer.Close()
	}
}

// requestBody is the body of a client's request. Another goroutine sends it to the pod, and
// must not touch the client's connection after the handler has returned.
type requestBody struct {
	reader  io.Reader
	control http.ResponseController
	timeout time.Duration // of each read, or 0

	isComplete atomic.Bool
	failure    atomic.Pointer[failure] // why a read has failed

	mu        sync.Mutex
	isClosed  bool
	reads     sync.WaitGroup
	closeOnce sync.Once
}

func newRequestBody(w http.ResponseWriter, in *http.Request, stallTimeout time.Duration) *requestBody {
	b := &requestBody{reader: in.Body, control: *http.NewResponseController(w), timeout: stallTimeout}
	if in.ProtoMajor > 1 && isGRPC(in) {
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
	// Close interrupts a read on purpose, so an error after it is not the client's fault.
	case err != nil && !b.isClosed:
		b.failure.Store(errBadBody)
	}

	if b.timeout > 0 {
		_ = b.control.SetReadDeadline(time.Time{}) // the time that the pod takes does not count
	}
}

// peek reports whether the body has any data, and consumes none. A failed read counts as data, so that a broken body is
// not passed on as an empty one.
func (b *requestBody) peek() bool {
	first, err := io.ReadAll(io.LimitReader(b, 1))
	b.reader = io.MultiReader(bytes.NewReader(first), b.reader)
	b.isComplete.Store(false) // if the read above reached EOF, Read would otherwise skip the byte that was put back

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

		// A deadline in the past ends a blocked read.
		_ = b.control.SetReadDeadline(time.Unix(1, 0))
		b.reads.Wait()

		// The server discards some of the rest, so that no TCP reset destroys the response.
		_ = b.control.SetReadDeadline(time.Now().Add(discardTimeout))
	})

	return nil
}
