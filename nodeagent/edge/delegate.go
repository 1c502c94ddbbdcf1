//go:build linux

package edge

import (
	"net/http"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// delegation has the namespace of a route with hosts, and that of a route which serves some of their paths.
type delegation struct{ from, to string }

// delegator is the route that has the host of a request, with its rule that has delegated the request.
type delegator struct {
	route *route
	rule  *rule
}

// findHostRoute returns the route that has the host of the request, or nil. It decides about TLS.
func (x *exchange) findHostRoute() *route {
	if x.delegator != nil {
		return x.delegator.route
	}

	return x.route
}

// selectHosts returns the index in which requests find a route. That of a delegated route is only used by rules
// with delegate, so the route gets nothing when they are gone.
func (t *table) selectHosts(r *route) hostIndex {
	key := delegation{from: r.source.Effective.DelegatedBy, to: r.namespace}
	if key.from == "" {
		return t.hosts
	}

	if t.delegated[key] == nil {
		t.delegated[key] = hostIndex{}
	}

	return t.delegated[key]
}

// delegate serves a request that the rule has admitted with the rules of the other namespace.
func (x *exchange) delegate() *failure {
	next := x.table.delegated[delegation{from: x.route.namespace, to: x.rule.Delegate}].find(x.host)

	switch {
	case next == nil || x.delegator != nil:
		return errNoDelegate
	case strings.HasPrefix(x.url.Path, challengePath):
		return errNoRule // whoever answers these gets a certificate for the whole host
	}

	// The route with the host decides about TLS, but the other one may insist.
	canRedirect := x.scheme == "http" && x.route.source.Effective.HTTP != api.HTTPOnly
	if canRedirect && next.source.Spec.HTTP == api.HTTPRedirect {
		x.redirectToHTTPS()
		return nil
	}

	changeHeaders(x.in.Header, x.rule.RequestHeaders)

	x.delegator = &delegator{route: x.route, rule: x.rule}
	x.route = next
	x.rule = nil

	return x.applyRules()
}

// restrictDelegate removes the headers of a delegated response that would affect the whole host, and applies the
// rule that has delegated the request.
func (x *exchange) restrictDelegate(header http.Header) {
	removeHostHeaders(header)
	x.setHostHeaders(header)
	x.applyResponseSettings(x.delegator.rule)
}

// removeHostHeaders removes the headers of a response that browsers apply to all paths of its host.
func removeHostHeaders(header http.Header) {
	for _, name := range []string{"Service-Worker-Allowed", "Strict-Transport-Security", "Clear-Site-Data", "Alt-Svc"} {
		delete(header, name)
	}
}
