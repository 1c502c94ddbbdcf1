//go:build linux

package edge

import (
	"net/http"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// delegation has the namespace of a route with hosts, and that of a route which serves some of their paths.
type delegation struct{ from, to string }

// selectHosts returns the index in which requests find a route. That of a delegated route is only used by rules
// with delegate, so the route gets nothing when they are gone.
func (t *routeTable) selectHosts(r *route) hostIndex {
	key := delegation{from: r.source.Effective.DelegatedBy, to: r.namespace}
	if key.from == "" {
		return t.hosts
	}

	if t.delegated[key] == nil {
		t.delegated[key] = hostIndex{}
	}

	return t.delegated[key]
}

// delegate returns the route of the other namespace for a request that the rule has admitted. If it fails or
// responds, it returns m.
func delegate(w *response, req *request, m match) (match, *failure) {
	next := req.table.delegated[delegation{from: m.route.namespace, to: m.rule.Delegate}].find(req.host)

	switch {
	case next == nil || m.delegator != nil:
		// A request is delegated only once, so that two namespaces cannot pass it back and forth forever.
		return m, errNoDelegate
	case strings.HasPrefix(req.url.Path, challengePath):
		return m, errNoRule // whoever answers these gets a certificate for the whole host
	}

	// The route with the host decides about TLS, but the other one may insist.
	canRedirect := req.scheme == "http" && m.route.source.Effective.HTTP != api.HTTPOnly
	if canRedirect && next.source.Spec.HTTP == api.HTTPRedirect {
		w.redirectToHTTPS()
		return m, nil
	}

	changeHeaders(req.in.Header, m.rule.RequestHeaders)

	return match{route: next, delegator: new(m)}, nil
}

// removeHostHeaders removes the headers of a response that browsers apply to all paths of its host.
func removeHostHeaders(header http.Header) {
	for _, name := range []string{"Service-Worker-Allowed", "Strict-Transport-Security", "Clear-Site-Data", "Alt-Svc"} {
		delete(header, name)
	}
}
