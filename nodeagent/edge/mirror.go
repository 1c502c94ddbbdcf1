//go:build linux

package edge

import (
	"context"
	"io"
	"math/rand/v2"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

const (
	// maxMirrorBody keeps slow mirrors from holding the buffers that requests need.
	maxMirrorBody = 1 << 20
	// maxMirrorResponse is how much of a response is read, so that its connection can be reused.
	maxMirrorResponse = 1 << 20
)

// startMirrors sends copies of the request in the background. It skips streams, large bodies
// and busy mirrors, so that a mirror never delays the request.
func (x *exchange) startMirrors(out *http.Request) {
	if len(x.rule.mirrors) == 0 || x.isUpgrade {
		return
	}

	if x.buffer != nil {
		if size, isComplete := x.buffer.Size(); !isComplete || size > maxMirrorBody {
			return
		}
	}

	for _, mirror := range x.rule.mirrors {
		if b := x.proxy.findBackend(mirror.backend); b != nil && rand.N(100) < mirror.weight {
			x.startMirror(b, out)
		}
	}
}

func (x *exchange) startMirror(b *backend, out *http.Request) {
	hasSlot := x.proxy.requests.tryAcquire(b, mirrorShare)
	if !hasSlot {
		return
	}

	pod, err := x.pickPod(b, "", nil)
	if err != nil {
		x.proxy.requests.release(b)
		return
	}

	req := out.Clone(context.Background())
	_ = openBody(req) // the buffer is complete
	isHTTP2 := x.isHTTP2()

	if x.buffer != nil {
		x.buffer.Hold()
	}

	go func() {
		defer x.proxy.requests.release(b)

		if x.buffer != nil {
			defer x.buffer.Close()
		}

		x.proxy.sendMirror(pod, req, isHTTP2)
	}()
}

func (p *Proxy) sendMirror(pod *upstream.Pod, req *http.Request, isHTTP2 bool) {
	ctx, cancel := context.WithTimeout(req.Context(), p.mirrorTimeout)
	defer cancel()

	if resp, err := pod.RoundTrip(ctx, req, isHTTP2, nil); err == nil {
		_, _ = io.CopyN(io.Discard, resp.Body, maxMirrorResponse)
		resp.Body.Close()
	}
}
