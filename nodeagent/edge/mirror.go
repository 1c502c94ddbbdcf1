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
func (p *Proxy) startMirrors(req *request, r *rule, out *http.Request) {
	if len(r.mirrors) == 0 || req.isUpgrade {
		return
	}

	if req.buffer != nil {
		if size, isComplete := req.buffer.Size(); !isComplete || size > maxMirrorBody {
			return
		}
	}

	for _, mirror := range r.mirrors {
		if b := p.findBackend(mirror.backend); b != nil && rand.N(100) < mirror.weight {
			p.startMirror(req, b, out, r.isHTTP2(req))
		}
	}
}

func (p *Proxy) startMirror(req *request, b *backend, out *http.Request, isHTTP2 bool) {
	// mirrorShare is a small percentage of the free request slots, so a slow mirror cannot use up those of clients.
	hasSlot := p.slots.short.tryAcquire(b, mirrorShare)
	if !hasSlot {
		return
	}

	picker := p.newPicker(req.client)

	pod, err := picker.pickPod(
		b,
		upstream.Preference{},
		nil,
	) // a copy has no sticky session, and no failed pods to avoid
	if err != nil {
		p.slots.short.release(b)
		return
	}

	// The copy may outlive the client's request, so it has its own context and keeps the buffer open.
	clone := out.Clone(context.Background())
	_ = openBody(clone) // the buffer is complete

	if req.buffer != nil {
		req.buffer.Hold()
	}

	go func() {
		defer p.slots.short.release(b)

		if req.buffer != nil {
			defer req.buffer.Close()
		}

		ctx, cancel := context.WithTimeout(clone.Context(), p.mirrorTimeout)
		defer cancel()

		// The nil drops informational responses, such as 103. No client waits for the response or the error of a copy.
		if resp, err := pod.RoundTrip(ctx, clone, isHTTP2, nil); err == nil {
			_, _ = io.CopyN(io.Discard, resp.Body, maxMirrorResponse)
			resp.Body.Close()
		}
	}()
}
