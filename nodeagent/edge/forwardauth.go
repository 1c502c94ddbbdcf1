//go:build linux

package edge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

const (
	authTries = 3
	// maxAuthBody is how much of the auth service's response is read. A longer refusal is sent without its body.
	maxAuthBody = 64 << 10
)

// indexSharedAuth returns the services that permit other namespaces to use them for forward auth.
func indexSharedAuth(services map[objectName]*api.Service) map[objectName]*api.Service {
	shared := map[objectName]*api.Service{}
	for name, s := range services {
		if len(s.Effective.AuthFor) > 0 {
			shared[name] = s
		}
	}

	return shared
}

// canAsk reports whether routes of a namespace may use a service for forward auth. The edge decides that, and not
// admission, so that taking back a permission has an effect.
func (t *routeTable) canAsk(namespace string, service objectName) bool {
	shared := t.sharedAuth[service]
	return service.namespace == namespace || (shared != nil && api.IsAuthFor(shared, namespace))
}

// askAuthService implements forward auth: another service decides about each request, and only its status from 200 to
// 299 lets the request pass. credentials is the client's Authorization header. The result is also nil if the client has
// been sent a refusal or a redirect.
func (p *Proxy) askAuthService(ctx context.Context, w *response, req *request, m match, credentials []string) *failure {
	auth := m.rule.Auth

	// errAccessDenied means that the access rules of the auth service's app refuse the client. The client gets 403 for
	// that, because the service has not failed.
	resp, body, err := p.fetchVerdict(ctx, req, m, credentials)
	if errors.Is(err, errAccessDenied) {
		return errAccessDenied
	}

	// For the route of another namespace, a paused auth service is an outage.
	if errors.Is(err, errPaused) && m.rule.authService.service.namespace == m.route.namespace {
		return errPaused
	}

	if err != nil {
		return failAuth(req.in, fmt.Errorf("ask the auth service %s: %w", auth.Service, err))
	}

	// Auth services renew sessions with cookies, so the client gets them whatever the verdict is.
	w.loginCookies = append(w.loginCookies, resp.Header["Set-Cookie"]...)

	switch status := resp.StatusCode; {
	case status/100 == 2:
		for _, name := range auth.Headers {
			if values := resp.Header.Values(name); len(values) > 0 {
				req.in.Header[http.CanonicalHeaderKey(name)] = values
			}
		}
	case status == http.StatusUnauthorized && auth.SignIn != "" && canSignIn(req):
		w.out.Header().Set("Cache-Control", "no-store")
		w.redirect(http.StatusFound, buildSignInURL(req, auth.SignIn))
	case isRefusal(status):
		passRefusal(w, resp, body)
	default:
		return failAuth(req.in, fmt.Errorf("the auth service %s answered with the status %d", auth.Service, status))
	}

	return nil
}

// canSignIn reports whether a request can lead its user through a login. Others would lose their body, or are made
// by a page for its images and scripts. Each of those would begin a login, and replace the CSRF cookie of the one
// that the user sees.
func canSignIn(req *request) bool {
	isRead := req.in.Method == http.MethodGet || req.in.Method == http.MethodHead
	mode := req.in.Header.Get("Sec-Fetch-Mode")
	accept := req.in.Header.Get("Accept")

	// A service worker may fetch a page with another mode.
	isPage := mode == "navigate" || strings.Contains(accept, "text/html")
	isBackground := mode != "" || strings.Contains(accept, "application/json")

	return isRead && !req.isUpgrade && (isPage || !isBackground)
}

// isRefusal reports whether a status of an auth service is meant for the client.
func isRefusal(status int) bool {
	switch status {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusTooManyRequests:
		return true
	}

	return status/100 == 3 && status != http.StatusNotModified
}

// fetchVerdict returns the response of the auth service, and its body. It wakes a sleeping service.
func (p *Proxy) fetchVerdict(
	ctx context.Context, req *request, m match, credentials []string,
) (resp *http.Response, body []byte, err error) {
	b := p.findBackend(m.rule.authService)
	if b == nil || !req.table.canAsk(m.route.namespace, b.service) {
		return nil, nil, fmt.Errorf("it does not exist, or does not have %s in auth_for", m.route.namespace)
	}

	hasSlot := p.slots.short.tryAcquire(b, backendShare)
	if !hasSlot {
		return nil, nil, errOverloaded
	}

	defer p.slots.short.release(b)

	out, err := buildAuthRequest(ctx, req, m.rule.Auth.Path, credentials)
	if err != nil {
		return nil, nil, err
	}

	picker := p.newPicker(req.client)
	defer picker.endDemand() // askPods counts the request as demand, by which the auth service's app scales

	err = picker.tryWhenAwake(ctx, b, m.rule.timeout, func() (err error) {
		resp, body, err = askPods(&picker, b, out)
		return err
	})

	return resp, body, err
}

// askPods returns the first response of a pod, and its body.
func askPods(picker *podPicker, b *backend, req *http.Request) (resp *http.Response, body []byte, _ error) {
	var tried []*upstream.Pod
	for {
		// The empty sticky ID allows any pod.
		pod, err := picker.pickPod(b, upstream.Preference{}, tried)
		if err != nil {
			return nil, nil, err
		}

		picker.beginDemand(b)

		// The request uses HTTP/1.1 (false), and nobody receives its informational responses (nil).
		if resp, err = pod.RoundTrip(req.Context(), req, false, nil); err == nil {
			body, err = io.ReadAll(io.LimitReader(resp.Body, maxAuthBody+1))
			resp.Body.Close()
		}

		tried = append(tried, pod)
		if err == nil || len(tried) == authTries || req.Context().Err() != nil {
			return resp, body, err
		}
	}
}

// buildAuthRequest returns a GET with the headers of the request. It describes the request in the headers that
// Traefik and ingress-nginx send.
func buildAuthRequest(ctx context.Context, req *request, path string, credentials []string) (*http.Request, error) {
	out, err := http.NewRequestWithContext(ctx, http.MethodGet, cmp.Or(path, "/"), nil)
	if err != nil {
		return nil, err
	}

	out.Host = req.formatHost()
	out.Header = req.in.Header.Clone()

	// This request has no body, and its answer must be a plain verdict: no 304, range, upgrade or compressed page.
	// Both X-Original headers are set below. Removing them here also removes forged spellings such as X_Original_Uri,
	// which CGI and PHP treat as the same header.
	removeHeadersFunc(out.Header, func(name string) bool {
		switch name {
		case "Connection", "Upgrade", "Te", "Range", "Accept-Encoding", "X-Original-Method", "X-Original-Uri":
			return true
		}

		return strings.HasPrefix(name, "If-") || strings.HasPrefix(name, "Content-")
	})

	// The edge may have removed Authorization from req.in, as one of the headers that tell pods who the user is.
	out.Header["Authorization"] = credentials
	out.Header["User-Agent"] = req.in.Header["User-Agent"] // or net/http would add its own
	out.Header.Set("X-Forwarded-Host", out.Host)           // many load balancers pass on that of the client
	out.Header.Set("X-Forwarded-Method", req.in.Method)
	out.Header.Set("X-Forwarded-Uri", req.url.RequestURI())
	out.Header.Set("X-Original-Method", req.in.Method)
	out.Header.Set("X-Original-Uri", req.url.RequestURI())
	out.Header.Set("X-Original-Url", req.formatURL())

	return out, nil
}

// buildSignInURL returns the rule's sign_in URL with the parameter rd, which leads back to the requested page. If
// sign_in is only a path, so is rd: login pages accept that without a list of allowed domains.
func buildSignInURL(req *request, target string) string {
	// An rd in sign_in itself is the route's own choice of where a login ends, so it stays.
	signIn, err := url.Parse(target)
	if err != nil || signIn.Query().Has("rd") {
		return target
	}

	back := req.url.RequestURI()

	// Browsers read a path such as //evil.example as another host, which would be an open redirect.
	if signIn.IsAbs() || strings.HasPrefix(back, "//") {
		back = req.formatURL()
	}

	signIn.RawQuery = strings.TrimPrefix(signIn.RawQuery+"&rd="+url.QueryEscape(back), "&")

	return signIn.String()
}

// passRefusal sends the response of the auth service to the client, or the rule's error page for its status.
func passRefusal(w *response, resp *http.Response, body []byte) {
	header := w.out.Header()
	for _, name := range []string{"Location", "Www-Authenticate", "Retry-After"} {
		header[name] = resp.Header[name]
	}

	hasPage := w.tryErrorPage(resp.StatusCode, nil)
	if hasPage {
		return
	}

	if len(body) > maxAuthBody {
		body = nil
	}

	header.Set("Cache-Control", "no-store")
	w.respondWith(resp.StatusCode, resp.Header.Get("Content-Type"), string(body))
}
