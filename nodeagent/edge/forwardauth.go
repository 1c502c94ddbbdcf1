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
func indexSharedAuth(services []*api.Service) map[objectName]*api.Service {
	shared := map[objectName]*api.Service{}
	for _, s := range services {
		if len(s.Effective.AuthFor) > 0 {
			shared[objectName{s.Meta.Namespace, s.Meta.Name}] = s
		}
	}

	return shared
}

// canAsk reports whether routes of a namespace may use a service for forward auth. The edge decides that, and not
// admission, so that taking back a permission has an effect.
func (t *table) canAsk(namespace string, service objectName) bool {
	shared := t.sharedAuth[service]
	return service.namespace == namespace || (shared != nil && api.IsAuthFor(shared, namespace))
}

// askAuthService is forward auth. Only a status from 200 to 299 lets the request pass.
func (x *exchange) askAuthService(ctx context.Context) *failure {
	resp, body, err := x.fetchVerdict(ctx)
	if errors.Is(err, errAccessDenied) {
		return errAccessDenied
	}

	if err != nil {
		return x.failAuth(fmt.Errorf("ask the auth service %s: %w", x.rule.Auth.Service, err))
	}

	x.login.cookies = append(x.login.cookies, resp.Header["Set-Cookie"]...)

	switch status := resp.StatusCode; {
	case status/100 == 2:
		x.copyIdentity(resp.Header)
	case status == http.StatusUnauthorized && x.rule.Auth.SignIn != "" && x.canSignIn():
		x.w.Header().Set("Cache-Control", "no-store")
		x.redirect(http.StatusFound, x.buildSignInURL())
	case isRefusal(status):
		x.passRefusal(resp, body)
	default:
		return x.failAuth(fmt.Errorf("the auth service %s answered with the status %d", x.rule.Auth.Service, status))
	}

	return nil
}

// canSignIn reports whether a request can lead its user through a login. Others would lose their body, or are made
// by a page for its images and scripts. Each of those would begin a login, and replace the CSRF cookie of the one
// that the user sees.
func (x *exchange) canSignIn() bool {
	isRead := x.in.Method == http.MethodGet || x.in.Method == http.MethodHead
	mode := x.in.Header.Get("Sec-Fetch-Mode")
	accept := x.in.Header.Get("Accept")

	// A service worker may fetch a page with another mode.
	isPage := mode == "navigate" || strings.Contains(accept, "text/html")
	isBackground := mode != "" || strings.Contains(accept, "application/json")

	return isRead && !x.isUpgrade && (isPage || !isBackground)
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
func (x *exchange) fetchVerdict(ctx context.Context) (resp *http.Response, body []byte, err error) {
	b := x.proxy.findBackend(x.rule.authService)
	if b == nil || !x.table.canAsk(x.route.namespace, b.service) {
		return nil, nil, fmt.Errorf("it does not exist, or does not have %s in auth_for", x.route.namespace)
	}

	hasSlot := x.proxy.requests.tryAcquire(b, backendShare)
	if !hasSlot {
		return nil, nil, errOverloaded
	}

	defer x.proxy.requests.release(b)

	req, err := x.buildAuthRequest(ctx)
	if err != nil {
		return nil, nil, err
	}

	defer x.endDemand()

	err = x.tryWhenAwake(ctx, b, func() (err error) {
		resp, body, err = x.askPods(b, req)
		return err
	})

	return resp, body, err
}

// askPods returns the first response of a pod, and its body.
func (x *exchange) askPods(b *backend, req *http.Request) (resp *http.Response, body []byte, _ error) {
	var failed []*upstream.Pod
	for {
		pod, err := x.pickPod(b, "", failed)
		if err != nil {
			return nil, nil, err
		}

		x.beginDemand(b)

		if resp, err = pod.RoundTrip(req.Context(), req, false, nil); err == nil {
			body, err = io.ReadAll(io.LimitReader(resp.Body, maxAuthBody+1))
			resp.Body.Close()
		}

		failed = append(failed, pod)
		if err == nil || len(failed) == authTries || req.Context().Err() != nil {
			return resp, body, err
		}
	}
}

// buildAuthRequest returns a GET with the headers of the request. It describes the request in the headers that
// Traefik and ingress-nginx send.
func (x *exchange) buildAuthRequest(ctx context.Context) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, cmp.Or(x.rule.Auth.Path, "/"), nil)
	if err != nil {
		return nil, err
	}

	req.Host = x.formatHost()
	req.Header = x.in.Header.Clone()

	removeHeadersFunc(req.Header, func(name string) bool {
		switch name {
		case "Connection", "Upgrade", "Te", "Range", "Accept-Encoding", "X-Original-Method", "X-Original-Uri":
			return true
		}

		return strings.HasPrefix(name, "If-") || strings.HasPrefix(name, "Content-")
	})

	req.Header["Authorization"] = x.login.credentials
	req.Header["User-Agent"] = x.in.Header["User-Agent"] // or net/http would add its own
	req.Header.Set("X-Forwarded-Host", req.Host)         // many load balancers pass on that of the client
	req.Header.Set("X-Forwarded-Method", x.in.Method)
	req.Header.Set("X-Forwarded-Uri", x.url.RequestURI())
	req.Header.Set("X-Original-Method", x.in.Method)
	req.Header.Set("X-Original-Uri", x.url.RequestURI())
	req.Header.Set("X-Original-Url", x.formatURL())

	return req, nil
}

// formatHost returns the host that has selected the route, with its port. An auth service may have no rule for
// another spelling, such as SHOP.example.com.
func (x *exchange) formatHost() string { return strings.TrimSuffix(x.host+":"+x.port, ":") }

// formatURL returns the URL that the client has requested.
func (x *exchange) formatURL() string { return x.scheme + "://" + x.formatHost() + x.url.RequestURI() }

// copyIdentity gives the pod the headers of the auth service that the rule lists.
func (x *exchange) copyIdentity(from http.Header) {
	for _, name := range x.rule.Auth.Headers {
		if values := from.Values(name); len(values) > 0 {
			x.in.Header[http.CanonicalHeaderKey(name)] = values
		}
	}
}

// addLoginCookies passes on the cookies of auth services, with which they renew sessions.
func (x *exchange) addLoginCookies(header http.Header) {
	for _, cookie := range x.login.cookies {
		header.Add("Set-Cookie", cookie)
	}
}

// buildSignInURL returns sign_in with the parameter rd, which leads back. For a path it is a path, too, which login
// pages accept without a list of domains.
func (x *exchange) buildSignInURL() string {
	signIn, err := url.Parse(x.rule.Auth.SignIn)
	if err != nil || signIn.Query().Has("rd") {
		return x.rule.Auth.SignIn
	}

	back := x.url.RequestURI()
	if signIn.IsAbs() || strings.HasPrefix(back, "//") {
		back = x.formatURL()
	}

	signIn.RawQuery = strings.TrimPrefix(signIn.RawQuery+"&rd="+url.QueryEscape(back), "&")

	return signIn.String()
}

// passRefusal sends the response of the auth service to the client, or the rule's error page for its status.
func (x *exchange) passRefusal(resp *http.Response, body []byte) {
	header := x.w.Header()
	for _, name := range []string{"Location", "Www-Authenticate", "Retry-After"} {
		header[name] = resp.Header[name]
	}

	hasPage := x.tryErrorPage(resp.StatusCode, nil)
	if hasPage {
		return
	}

	if len(body) > maxAuthBody {
		body = nil
	}

	header.Set("Cache-Control", "no-store")
	x.respondWith(resp.StatusCode, resp.Header.Get("Content-Type"), string(body))
}
