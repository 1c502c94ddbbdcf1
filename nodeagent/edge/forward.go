//go:build linux

package edge

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

const cookiePrefix = "clusterd-sticky-"

// forward sends the request to a pod, and its response to the client.
//
// The route may change while the request waits. followRoute and send then choose another backend, which they store in
// s.sent.backend. b remains the first choice, whose slot the request holds until it ends.
func (p *Proxy) forward(w *response, req *request, m match) (delivery, *failure) {
	// A request to an external URL gets a header, by which it is refused if it loops back to this rule.
	if failed := m.rule.markOutbound(req.in.Header); failed != nil {
		return delivery{}, failed
	}

	b, stickyID := m.rule.selectBackend(req)
	s := sender{picker: p.newPicker(req.client), req: req, match: m, stickyID: stickyID, sent: delivery{backend: b}}

	// A client may disconnect right after a chunked upload. ctx then lasts closeGrace longer, so the pod gets the body.
	ctx, cancel := outlastUploader(req.in, p.closeGrace)
	defer cancel()

	req.route = m.route

	ctx, refusal := p.slots.acquire(ctx, req, b)
	if refusal != nil {
		return s.sent, refusal
	}

	defer p.slots.release(req)
	defer s.picker.endDemand() // stops counting the request for autoscaling, which send begins below

	// send enforces the access rules for all requests. This early check keeps a denied upload from taking a buffer.
	if req.body != nil && !s.picker.mayReach(b) {
		return s.sent, errAccessDenied
	}

	ctx, stopTimeout := withTimeout(ctx, m.rule.timeout)
	defer stopTimeout()

	// The edge changes the ETag of a response that it compresses. restoreTags changes such tags in the request back for
	// the pod. A client that sends one has a compressed copy.
	hasCompressedCopy := m.rule.restoreTags(req.in.Header)

	out := m.rule.buildRequest(req)
	if err := p.bufferBody(ctx, req, m, out); err != nil {
		return s.sent, classify(ctx, err, req.body, b)
	}

	// A login or an upload can take long enough for the rule to get another service.
	if hasWaited := req.buffer != nil || m.hasAuth(); hasWaited {
		if err := s.followRoute(); err != nil {
			return s.sent, classify(ctx, err, req.body, b)
		}
	}

	p.startMirrors(req, m.rule, out)

	defer s.retain(nil)

	resp, err := s.send(ctx, out, w)
	if err != nil {
		return s.sent, classify(ctx, err, req.body, s.sent.backend)
	}
	defer resp.Body.Close()

	req.isAnswered.Store(true)

	// If the size limit has cut the upload, the pod has answered a partial body, and that answer is discarded.
	if failed := req.settleBody(); failed != nil {
		return s.sent, failed
	}

	if isUpgraded(req, resp) {
		stopTimeout() // the timeout of the rule must not end a websocket
		s.retain(nil) // and a websocket has no end for which the stop of its pod could wait
	} else if resp.StatusCode < http.StatusOK || resp.StatusCode > 999 {
		// A 1xx here is a protocol switch that the client has not offered, and net/http panics at a status above 999.
		return s.sent, errPodFailed
	}

	w.isAppRestricted = !s.picker.admitsEveryVisitor(s.sent.pod.Address.Port())
	err = w.relay(resp, s.sent, hasCompressedCopy)
	s.recordEnd(ctx, resp, err)

	return s.sent, classify(ctx, err, req.body, s.sent.backend)
}

// withTimeout returns a context that ends with errTimeout, unless timeout is 0 or stop is
// called in time. The context remains usable after stop, until the request ends.
func withTimeout(ctx context.Context, timeout time.Duration) (_ context.Context, stop func() bool) {
	if timeout == 0 {
		return ctx, func() bool { return true }
	}

	ctx, cancel := context.WithCancelCause(ctx)

	return ctx, time.AfterFunc(timeout, func() { cancel(errTimeout) }).Stop
}

// selectBackend chooses the service, and returns the ID of the client's pod if a cookie names one.
func (r *rule) selectBackend(req *request) (_ *backend, stickyID string) {
	if r.cookie != "" {
		// The name of the cookie changes when the rule gets another service. So all sticky cookies are tried, beginning
		// with those that have the current name.
		for _, cookie := range slices.Concat(req.in.CookiesNamed(r.cookie), req.in.Cookies()) {
			for _, s := range r.services {
				b := req.table.backends[s.backend]
				if strings.HasPrefix(cookie.Name, cookiePrefix) && b.pods.Get(cookie.Value) != nil {
					return b, cookie.Value
				}
			}
		}
	}

	return req.table.backends[r.pickService()], ""
}

// setStickyCookie names the pod that answered, unless the client's cookie does already.
func (r *rule) setStickyCookie(w http.ResponseWriter, req *request, podID string) (isSet bool) {
	if cookie, err := req.in.Cookie(r.cookie); err == nil && cookie.Value == podID {
		return false
	}

	cookie := &http.Cookie{
		Name:     r.cookie,
		Value:    podID,
		Path:     "/",
		HttpOnly: true,
		Secure:   req.scheme == "https",
		SameSite: http.SameSiteLaxMode,
	}

	// Browsers send no Lax cookie when a page of another site fetches, and accept None only with Secure.
	if cookie.Secure && api.Deref(api.Deref(r.CORS).Credentials) {
		cookie.SameSite = http.SameSiteNoneMode
	}

	http.SetCookie(w, cookie)

	return true
}

// buildRequest returns the request for the pod, without its body. It has no trailers, because they
// would bypass the checks of headers.
func (r *rule) buildRequest(req *request) *http.Request {
	rewrite := api.Deref(r.Rewrite)
	r.replacePath(&req.url, rewrite.Path, rewrite.Prefix)

	out := &http.Request{
		Method: req.in.Method,
		URL:    &req.url,
		Host:   cmp.Or(rewrite.Host, r.outsideHost, req.in.Host),
		Header: req.in.Header,
	}

	// The rewrite to "/" strips the prefix, which the pod needs to build its own links.
	if rewrite.Prefix == "/" && r.prefix != "" {
		out.Header.Set("X-Forwarded-Prefix", r.prefix)
	}

	changeHeaders(out.Header, r.RequestHeaders)

	if req.isUpgrade {
		respellWebSocketHeaders(out.Header)
	}

	if out.Header["User-Agent"] == nil {
		out.Header["User-Agent"] = nil // without the key, net/http would add its own
	}

	return out
}

// isHTTP2 reports whether the pod gets the request with HTTP/2.
func (r *rule) isHTTP2(req *request) bool {
	switch {
	case req.isUpgrade: // the Upgrade header exists only in HTTP/1.1
		return false
	// These settings name no version of HTTP, so only gRPC, which requires it, gets HTTP/2.
	case r.Protocol == "", r.Protocol == api.ProtocolHTTPS, r.URL != "":
		return isGRPC(req.in)
	}

	return r.Protocol == api.ProtocolH2C
}

// classify returns the failure for an error of forwarding to b, or nil for none. body may be nil.
// A timeout, a broken upload and a client that leaves all break the connection to the pod, too. They are tested first,
// so that the pod is not blamed.
func classify(ctx context.Context, err error, body *requestBody, b *backend) *failure {
	if err == nil {
		return nil
	}

	for _, err := range []error{context.Cause(ctx), err} {
		if failed, ok := errors.AsType[*failure](err); ok {
			return failed
		}
	}

	switch {
	case body != nil && body.failure.Load() != nil:
		return body.failure.Load()
	case ctx.Err() != nil:
		return errClientClosed
	case !errors.Is(err, upstream.ErrConnect),
		b.outside == "" && errors.As(err, new(tls.RecordHeaderError)): // the pod has answered without TLS
		return errPodFailed.withCause(err)
	case b.tls.roots == noAuthorities: // the CAs to verify the target are missing, so no certificate passes
		return errTrustMissing.withCause(err)
	case isCertificateError(err):
		return errCertificateInvalid.withCause(err)
	case errors.As(err, new(*egress.RefusedError)):
		return errURLForbidden.withCause(err)
	case b.outside != "": // the target is a URL, not a service
		return errURLUnreachable.withCause(err)
	}

	return errPodUnreachable.withCause(err)
}
