//go:build linux

package edge

import (
	"context"
	"errors"
	"io"
	"math"
	"mime"
	"net/http"
	"slices"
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
	// minReadAhead is the size of responses that fit into the buffers of the kernel.
	minReadAhead = 64 << 10
)

// newBodyStore returns the store for an edge that can open the given number of files. That number grows
// with the memory of the edge, of which the buffers take about a twelfth.
func newBodyStore(config Config, files int) *spool.Store {
	const memoryPerFile = 40 << 10

	return spool.NewStore(spool.Config{
		Memory: int64(files) * memoryPerFile,
		Disk:   config.BufferDisk,
		Files:  files,
		Dir:    config.BufferDir,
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

	return x.followRoute()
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

// followRoute chooses another service if the rule has left the chosen one during a long upload. That
// service may be gone, and the edge no longer follows its pods.
func (x *exchange) followRoute() error {
	current := x.proxy.table.Load()
	if current == x.table || current.backends[x.backend.backendKey] == x.backend {
		return nil
	}

	rules := api.Deref(current.routes[x.route.objectName]).rules

	i := slices.IndexFunc(rules, func(r *rule) bool { return r.key == x.rule.key && len(r.services) > 0 })
	if i < 0 {
		return errNoRule
	}

	x.backend = current.backends[rules[i].pickService()]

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
