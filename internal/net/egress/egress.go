// Package egress sends the requests of servers and nodes to addresses that a team influences, such as
// its registry and the targets of that registry's redirects. It prevents server-side request forgery.
//
// Invariants:
//   - Only hosts that the operator has configured may be at a local address, a metadata service or an
//     address of the cluster. NewAdminTransport also allows the latter.
//   - The address is checked when the socket connects, so a name cannot change in between.
//   - A request without TLS needs AllowHTTP, and never follows a redirect from HTTPS.
package egress

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"strings"
	"syscall"
	"time"
)

const (
	// DialTimeout makes an unreachable host fail within seconds.
	DialTimeout = 5 * time.Second
	// lookupTimeout limits the lookup of a name that a proxy resolves again.
	lookupTimeout = time.Second
)

// RefusedError is the error for a request that was not sent.
type RefusedError struct{ Message string }

func (e *RefusedError) Error() string { return e.Message }

func refuse(format string, args ...any) error {
	return &RefusedError{Message: fmt.Sprintf(format, args...)}
}

// Policy decides where requests may go. Both functions are required.
type Policy struct {
	// Cluster returns the current addresses of the cluster.
	Cluster func() Cluster
	// IsConfigured reports whether the operator has configured a host, given as by HostPort.
	IsConfigured func(hostPort string) bool
}

// transport has separate connections for configured hosts, which other requests never reuse.
type transport struct {
	check        func(netip.Addr) error
	isConfigured func(hostPort string) bool
	unchecked    *http.Transport // for configured hosts and the proxy
	checked      *http.Transport
}

// NewDialer returns a dialer that passes each address to check, after the name has been resolved.
func NewDialer(check func(netip.Addr) error) *net.Dialer {
	return &net.Dialer{
		Timeout: DialTimeout,
		Control: func(_, address string, _ syscall.RawConn) error {
			resolved, err := netip.ParseAddrPort(address)
			if err != nil {
				return err
			}

			return check(resolved.Addr())
		},
	}
}

// NewTransport returns a transport with the settings of base that enforces the policy.
func NewTransport(base *http.Transport, policy Policy) http.RoundTripper {
	check := func(address netip.Addr) error { return policy.Cluster().Check(address) }
	return newTransport(base, check, policy.IsConfigured)
}

// NewAdminTransport is NewTransport for the URLs of admins, which may lead into the cluster.
func NewAdminTransport(base *http.Transport) http.RoundTripper {
	return newTransport(base, checkAdminTarget, func(string) bool { return false })
}

func newTransport(base *http.Transport, check func(netip.Addr) error, isConfigured func(string) bool) *transport {
	// With a proxy, the dialer would check its address instead of the target's. See checkProxied.
	checked := base.Clone()
	checked.Proxy = nil
	checked.DialContext = NewDialer(check).DialContext

	return &transport{check: check, isConfigured: isConfigured, unchecked: base, checked: checked}
}

type allowHTTPKey struct{}

// AllowHTTP returns a context for requests that the operator has allowed without TLS.
func AllowHTTP(ctx context.Context) context.Context {
	return context.WithValue(ctx, allowHTTPKey{}, true)
}

// HostPort returns the host of a URL with its port, also if that is the default one.
func HostPort(u *url.URL) string {
	port := "443"
	if u.Scheme == "http" {
		port = "80"
	}

	return net.JoinHostPort(strings.ToLower(u.Hostname()), cmp.Or(u.Port(), port))
}

// RoundTrip sends a request, or returns an error that wraps a *RefusedError.
func (t *transport) RoundTrip(req *http.Request) (*http.Response, error) {
	next, err := t.choose(req)
	if err == nil {
		return next.RoundTrip(req)
	}

	// An http.RoundTripper must close the body, also after an error.
	if req.Body != nil {
		req.Body.Close()
	}

	return nil, err
}

// choose returns the transport for a request.
func (t *transport) choose(req *http.Request) (*http.Transport, error) {
	// A request has a Response only if it follows a redirect.
	isFromHTTPS := req.Response != nil && req.Response.Request.URL.Scheme == "https"
	isHTTPAllowed := req.Context().Value(allowHTTPKey{}) != nil && !isFromHTTPS

	if req.URL.Scheme != "https" && !isHTTPAllowed {
		return nil, refuse("%s://%s has no TLS", req.URL.Scheme, req.URL.Host)
	}

	if t.isConfigured(HostPort(req.URL)) {
		return t.unchecked, nil
	}

	if t.unchecked.Proxy == nil {
		return t.checked, nil
	}

	proxy, err := t.unchecked.Proxy(req)
	if err != nil || proxy == nil {
		return t.checked, err
	}

	return t.unchecked, t.checkProxied(req.Context(), req.URL.Hostname())
}

// localNameRE matches names that a proxy may take for an address or for itself, such as 0x7f.1.
var localNameRE = regexp.MustCompile(`(?i)(^|\.)(\d+|0x[0-9a-f]*|localhost)\.?$`)

// checkProxied checks a host to which the operator's proxy connects. A name that does not resolve here
// passes, because at many sites only the proxy can resolve public names.
func (t *transport) checkProxied(ctx context.Context, host string) error {
	if address, err := netip.ParseAddr(host); err == nil {
		return t.check(address)
	}

	if localNameRE.MatchString(host) {
		return refuse("%s may be a local address", host)
	}

	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	addresses, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for _, address := range addresses {
		if err := t.check(address); err != nil {
			return err
		}
	}

	return nil
}
