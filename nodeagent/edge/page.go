//go:build linux

package edge

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
)

// maxErrorPage is the size of the largest page. It is read completely, so that one that breaks off is not shown.
const maxErrorPage = 1 << 20

// Headers that a response with an error page has.
var (
	// keptHeaders are of the original response, and say what a client can do about its status.
	keptHeaders = []string{"Allow", "Retry-After", "Set-Cookie", "Www-Authenticate"}
	pageHeaders = []string{"Content-Encoding", "Content-Language", "Content-Security-Policy"}
)

// tryErrorPage answers with the rule's page for a status, and reports whether it did. original has the headers of the
// pod's response, if there is one. Without a page, the client must get the original error.
func (x *exchange) tryErrorPage(status int, original http.Header) bool {
	if x.rule == nil || !x.rule.Errors.Covers(status) || isGRPC(x.in) || x.in.Context().Err() != nil {
		return false
	}

	page, body, err := x.fetchErrorPage(status)
	if err != nil {
		x.cause = cmp.Or(x.cause, fmt.Errorf("fetch the error page: %w", err))
		return false
	}

	header := x.w.Header()
	addHeaders(header, original, keptHeaders)
	addHeaders(header, page, pageHeaders)
	header.Set("Cache-Control", "no-store")
	x.respondWith(status, cmp.Or(page.Get("Content-Type"), detectTextType(body)), body)

	return true
}

// fetchErrorPage makes one try, which does not wake a sleeping app.
func (x *exchange) fetchErrorPage(status int) (_ http.Header, body string, _ error) {
	b := x.proxy.findBackend(x.rule.errorPage)
	if b == nil {
		return nil, "", errServiceMissing
	}

	hasSlot := x.proxy.requests.tryAcquire(b, backendShare)
	if !hasSlot {
		return nil, "", errOverloaded
	}

	defer x.proxy.requests.release(b)

	pod, err := x.pickPod(b, "", nil)
	if err != nil {
		return nil, "", err
	}

	ctx, cancel := context.WithTimeout(x.in.Context(), x.proxy.pageTimeout)
	defer cancel()

	resp, err := pod.RoundTrip(ctx, x.buildPageRequest(status), false, nil)
	if err != nil {
		return nil, "", err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK && resp.StatusCode != status {
		return nil, "", fmt.Errorf("got the status %d, want 200 or %d", resp.StatusCode, status)
	}

	content, err := io.ReadAll(http.MaxBytesReader(nil, resp.Body, maxErrorPage))

	return resp.Header, string(content), err
}

// buildPageRequest returns a request with the headers that ingress-nginx sends to its default backend. It has
// no credentials of the client.
func (x *exchange) buildPageRequest(status int) *http.Request {
	header := http.Header{
		"X-Code":         {strconv.Itoa(status)},
		"X-Format":       x.in.Header["Accept"],
		"X-Original-Uri": {x.in.URL.RequestURI()},
		"User-Agent":     nil, // or net/http would add its own
	}
	addHeaders(header, x.in.Header, []string{"Accept", "Accept-Language", requestIDHeader})

	return &http.Request{
		Method: http.MethodGet,
		URL:    &url.URL{Path: cmp.Or(x.rule.Errors.Path, "/")},
		Host:   x.in.Host,
		Header: header,
	}
}
