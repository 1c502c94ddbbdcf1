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

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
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
func (w *response) tryErrorPage(status int, original http.Header) bool {
	r := w.match.rule

	// A gRPC client cannot show a page, and a client that has gone needs none.
	if r == nil || !r.Errors.Covers(status) || isGRPC(w.req.in) || w.req.in.Context().Err() != nil {
		return false
	}

	page, body, err := w.proxy.fetchErrorPage(w.req, r, status)
	if err != nil {
		w.pageErr = cmp.Or(w.pageErr, fmt.Errorf("fetch the error page: %w", err))
		return false
	}

	header := w.out.Header()
	addHeaders(header, original, keptHeaders)
	addHeaders(header, page, pageHeaders)
	header.Set("Cache-Control", "no-store")
	w.respondWith(status, cmp.Or(page.Get("Content-Type"), detectTextType(body)), body)

	return true
}

// fetchErrorPage makes one try, which does not wake a sleeping app.
func (p *Proxy) fetchErrorPage(req *request, r *rule, status int) (_ http.Header, body string, _ error) {
	b := p.findBackend(r.errorPage)
	if b == nil {
		return nil, "", errServiceMissing
	}

	// The fetch counts against the backend's limit of concurrent requests.
	hasSlot := p.slots.short.tryAcquire(b, backendShare)
	if !hasSlot {
		return nil, "", errOverloaded
	}

	defer p.slots.short.release(b)

	picker := p.newPicker(req.client)

	// Any pod will do: there is no sticky session, and no failed pod to avoid.
	pod, err := picker.pickPod(b, upstream.Preference{}, nil)
	if err != nil {
		return nil, "", err
	}

	ctx, cancel := context.WithTimeout(req.in.Context(), p.pageTimeout)
	defer cancel()

	// The request uses HTTP/1.1 (false), and its informational (1xx) responses are not passed on (nil).
	resp, err := pod.RoundTrip(ctx, buildPageRequest(req.in, r.Errors.Path, status), false, nil)
	if err != nil {
		return nil, "", err
	}
	defer resp.Body.Close()

	// A plain web server sends the page with 200. A backend for ingress-nginx repeats the status from X-Code.
	if resp.StatusCode != http.StatusOK && resp.StatusCode != status {
		return nil, "", fmt.Errorf("got the status %d, want 200 or %d", resp.StatusCode, status)
	}

	content, err := io.ReadAll(http.MaxBytesReader(nil, resp.Body, maxErrorPage))

	return resp.Header, string(content), err
}

// buildPageRequest returns a request with the headers that ingress-nginx sends to its default backend. It has
// no credentials of the client.
func buildPageRequest(in *http.Request, path string, status int) *http.Request {
	header := http.Header{
		"X-Code":         {strconv.Itoa(status)},
		"X-Format":       in.Header["Accept"],
		"X-Original-Uri": {in.URL.RequestURI()},
		"User-Agent":     nil, // or net/http would add its own
	}
	addHeaders(header, in.Header, []string{"Accept", "Accept-Language", requestIDHeader})

	return &http.Request{
		Method: http.MethodGet,
		URL:    &url.URL{Path: cmp.Or(path, "/")},
		Host:   in.Host,
		Header: header,
	}
}
