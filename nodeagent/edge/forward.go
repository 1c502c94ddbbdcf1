//go:build linux

package edge

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/egress"
	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

const cookiePrefix = "clusterd-sticky-"

// forward sends the request to a pod, and its response to the client.
func (x *exchange) forward() *failure {
	if failed := x.markOutbound(); failed != nil {
		return failed
	}

	slots := x.selectBudget()

	hasSlot := slots.tryAcquireClient(x)
	if !hasSlot {
		return errTooManyOpen
	}

	defer slots.releaseClient(x)

	stickyID := x.selectBackend()

	hasSlot = slots.tryAcquire(x.backend, slots.backendShare)
	if !hasSlot {
		return errOverloaded
	}

	defer slots.release(x.backend)
	defer x.endDemand()

	if x.body != nil && !x.mayReach(x.backend) {
		return errAccessDenied // before its body takes a buffer
	}

	ctx, cancel := x.outlastUploader()
	defer cancel()

	ctx, stopTimeout := withTimeout(ctx, x.rule.timeout)
	defer stopTimeout()

	hasCompressedCopy := x.restoreTags()

	out := x.buildRequest()
	if err := x.bufferBody(ctx, out); err != nil {
		return x.classify(ctx, err)
	}

	if hasWaited := x.buffer != nil || x.login.isChecked; hasWaited {
		if err := x.followRoute(); err != nil {
			return x.classify(ctx, err)
		}
	}

	x.startMirrors(out)

	resp, err := x.sendWhenAwake(ctx, out, stickyID)
	if err != nil {
		return x.classify(ctx, err)
	}
	defer resp.Body.Close()

	if failed := x.settleBody(); failed != nil {
		return failed
	}

	isUpgraded := x.isUpgraded(resp)
	isFinal := http.StatusOK <= resp.StatusCode && resp.StatusCode <= 999

	if !isUpgraded && !isFinal {
		return errPodFailed
	}

	hasPage := x.tryErrorPage(resp.StatusCode, resp.Header)
	if hasPage {
		return nil
	}

	x.copyHeaders(resp)

	switch {
	case isUpgraded:
		stopTimeout()
		err = x.tunnel(resp.Body.(io.ReadWriteCloser))
	case hasCompressedCopy && resp.StatusCode == http.StatusNotModified:
		// Caches update their copy with these headers.
		weakenTag(x.w.Header())
		varyByEncoding(x.w.Header())
		err = x.copyResponse(resp)
	case x.shouldCompress(resp):
		err = x.compressResponse(resp)
	default:
		err = x.copyResponse(resp)
	}

	return x.classify(ctx, err)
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

// selectBackend chooses the service, and returns the ID of the client's pod if it has one.
func (x *exchange) selectBackend() (stickyID string) {
	if x.rule.cookie != "" {
		x.backend, stickyID = x.findStickyBackend()
	}

	if x.backend == nil {
		x.backend = x.table.backends[x.rule.pickService()]
	}

	return stickyID
}

// findStickyBackend returns the backend with the pod that a cookie names, or nil.
func (x *exchange) findStickyBackend() (_ *backend, stickyID string) {
	// The name of the cookie changes when the rule gets another service, so all count.
	for _, cookie := range slices.Concat(x.in.CookiesNamed(x.rule.cookie), x.in.Cookies()) {
		for _, s := range x.rule.services {
			b := x.table.backends[s.backend]
			if strings.HasPrefix(cookie.Name, cookiePrefix) && b.pods.Has(cookie.Value) {
				return b, cookie.Value
			}
		}
	}

	return nil, ""
}

// setStickyCookie names the pod that answered, unless the client's cookie does already.
func (x *exchange) setStickyCookie() {
	if cookie, err := x.in.Cookie(x.rule.cookie); err == nil && cookie.Value == x.pod.ID {
		return
	}

	cookie := &http.Cookie{
		Name:     x.rule.cookie,
		Value:    x.pod.ID,
		Path:     "/",
		HttpOnly: true,
		Secure:   x.scheme == "https",
		SameSite: http.SameSiteLaxMode,
	}
	if cookie.Secure && api.Deref(api.Deref(x.rule.CORS).Credentials) {
		cookie.SameSite = http.SameSiteNoneMode
	}

	http.SetCookie(x.w, cookie)
}

// mayReach applies the access rules before a pod is picked. It is false if they refuse the client on the ports of
// all pods.
func (x *exchange) mayReach(b *backend) bool {
	app := b.app.Load()
	ports := api.Deref(b.ports.Load())

	return app == nil || len(ports) == 0 || slices.ContainsFunc(ports, func(port uint16) bool {
		return x.hasAccess(b, *app, port)
	})
}

// hasAccess applies the current access rules. Those of x.table may not know the app of a request that has waited.
func (x *exchange) hasAccess(b *backend, app string, port uint16) bool {
	return x.proxy.table.Load().access.Allows(x.client, b.service.namespace, app, port)
}

// pickPod returns a pod whose access rules allow the client.
func (x *exchange) pickPod(b *backend, stickyID string, failed []*upstream.Pod) (*upstream.Pod, error) {
	if b.outside != "" {
		return b.pods.Pick("", nil), nil
	}

	app := b.app.Load()
	if app == nil {
		return nil, errServiceMissing
	}

	pod := b.pods.Pick(stickyID, failed)
	if pod == nil {
		return nil, errNoReadyPods
	}

	if !x.hasAccess(b, *app, pod.Address.Port()) {
		pod.Skip()
		return nil, errAccessDenied
	}

	return pod, nil
}

// buildRequest returns the request for the pod, without its body. It has no trailers, because they
// would bypass the checks of headers.
func (x *exchange) buildRequest() *http.Request {
	rewrite := api.Deref(x.rule.Rewrite)
	x.rule.replacePath(&x.url, rewrite.Path, rewrite.Prefix)

	out := &http.Request{
		Method: x.in.Method,
		URL:    &x.url,
		Host:   cmp.Or(rewrite.Host, x.rule.outsideHost, x.in.Host),
		Header: x.in.Header,
	}
	if rewrite.Prefix == "/" && x.rule.prefix != "" {
		out.Header.Set("X-Forwarded-Prefix", x.rule.prefix)
	}

	changeHeaders(out.Header, x.rule.RequestHeaders)

	if x.isUpgrade {
		respellWebSocketHeaders(out.Header)
	}

	if out.Header["User-Agent"] == nil {
		out.Header["User-Agent"] = nil // or net/http would add its own
	}

	return out
}

// hasBody reports whether the request has a body. In HTTP/3, only a read shows that a GET has none.
func (x *exchange) hasBody() bool {
	if x.body == nil {
		return false
	}

	return x.in.ProtoMajor < 3 || !isSafeMethod(x.in.Method) || x.body.peek()
}

// isHTTP2 reports whether the pod gets the request with HTTP/2.
func (x *exchange) isHTTP2() bool {
	switch {
	case x.isUpgrade:
		return false
	case x.rule.Protocol == "", x.rule.Protocol == api.ProtocolHTTPS, x.rule.URL != "":
		return isGRPC(x.in)
	}

	return x.rule.Protocol == api.ProtocolH2C
}

// sendWithRetries returns the first response that the rule accepts, or the last result.
func (x *exchange) sendWithRetries(ctx context.Context, out *http.Request, stickyID string) (*http.Response, error) {
	var failed []*upstream.Pod
	for {
		err := openBody(out)
		if err != nil {
			return nil, err
		}

		if x.pod, err = x.pickPod(x.backend, stickyID, failed); err != nil {
			return nil, err
		}

		x.beginDemand(x.backend)

		resp, err := x.send(ctx, out)
		if shouldPickAgain(ctx, err) {
			continue
		}

		if !x.shouldRetry(out, resp, err) || ctx.Err() != nil {
			return resp, err
		}

		if err == nil {
			resp.Body.Close()
		}

		failed = append(failed, x.pod)

		if err := wait.Sleep(ctx, x.rule.backoff); err != nil {
			return nil, err
		}

		x.retries++
	}
}

// shouldPickAgain reports whether a request has only waited for a busy pod while another one is free. That is
// no retry.
func shouldPickAgain(ctx context.Context, err error) bool {
	return errors.Is(err, upstream.ErrBusy) && !errors.Is(err, errTimeout) && ctx.Err() == nil
}

// send makes one try.
func (x *exchange) send(ctx context.Context, out *http.Request) (*http.Response, error) {
	ctx, stopTimeout := withTimeout(ctx, x.rule.tryTimeout)
	resp, err := x.pod.RoundTrip(ctx, out, x.isHTTP2(), x)

	isInTime := stopTimeout()
	if isInTime {
		return resp, err
	}

	if err == nil {
		resp.Body.Close()
	}

	return nil, errors.Join(errTimeout, err)
}

func (x *exchange) shouldRetry(out *http.Request, resp *http.Response, err error) bool {
	hasRetryStatus := err == nil && x.rule.Retry != nil && slices.Contains(x.rule.Retry.Statuses, resp.StatusCode)
	hasFailed := err != nil || hasRetryStatus

	isRepeatable := out.Body == nil && isSafeMethod(out.Method)
	isSafe := isRepeatable || errors.Is(err, upstream.ErrConnect)

	return hasFailed && isSafe && x.retries < x.rule.retries
}

// classify returns the failure for an error of forwarding, or nil for none.
func (x *exchange) classify(ctx context.Context, err error) *failure {
	if err == nil {
		return nil
	}

	if failed, ok := errors.AsType[*failure](errors.Join(context.Cause(ctx), err)); ok {
		return failed
	}

	if x.body != nil && x.body.failure.Load() != nil {
		return x.body.failure.Load()
	}

	if ctx.Err() != nil {
		return errClientClosed
	}

	x.cause = err
	if errors.Is(err, upstream.ErrConnect) {
		return x.classifyConnect(err)
	}

	return errPodFailed
}

// classifyConnect returns the failure for an error that came before the request was sent.
func (x *exchange) classifyConnect(err error) *failure {
	switch {
	case x.backend.tls.roots == noAuthorities:
		return errTrustMissing
	case isCertificateError(err):
		return errCertificateInvalid
	case errors.As(err, new(*egress.RefusedError)):
		return errURLForbidden
	case x.backend.outside != "":
		return errURLUnreachable
	}

	return errPodUnreachable
}
