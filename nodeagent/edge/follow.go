//go:build linux

package edge

import (
	"reflect"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// followRoute chooses another service if the rule has left the chosen one while the request waited, for its
// login, its body or a sleeping app. That service may be gone, and the edge no longer follows its pods.
//
// Only the previous route has admitted the request. So it is refused if the new service may have other protections.
func (x *exchange) followRoute() error {
	current := x.proxy.table.Load()
	if current == x.table || current.backends[x.backend.backendKey] == x.backend {
		return nil
	}

	next := current.routes[x.route.objectName]
	if next == nil || !x.route.hasSameProtections(next) || x.hasNewIdentityHeader(current, next) {
		return errRouteChanged
	}

	i := slices.IndexFunc(next.rules, func(r *rule) bool { return r.key == x.rule.key && len(r.services) > 0 })
	if i < 0 {
		return errRouteChanged
	}

	x.endDemand()
	x.backend = current.backends[next.rules[i].pickService()]

	return nil
}

// hasSameProtections reports whether a route differs from r only in its services and their ports. Any other
// setting counts as a protection, so that a new one cannot be forgotten.
func (r *route) hasSameProtections(next *route) bool {
	return reflect.DeepEqual(omitServices(r.source.Effective), omitServices(next.source.Effective))
}

// hasNewIdentityHeader reports whether next would remove a header that the route of the request has let pass.
func (x *exchange) hasNewIdentityHeader(current *table, next *route) bool {
	for header := range current.identity {
		if current.isIdentityHeader(next, header.name) && !x.table.isIdentityHeader(x.route, header.name) {
			return true
		}
	}

	return false
}

// omitServices returns a spec whose rules have neither services nor ports.
func omitServices(spec api.RouteSpec) api.RouteSpec {
	rules := map[string]api.RoutePath{}

	for key, rule := range spec.Rules() {
		rule.Service = ""
		rule.Services = nil
		rule.Port = ""
		rules[key] = rule
	}

	spec.Service = ""
	spec.Defaults = nil // the rules have them
	spec.Paths = rules

	return spec
}
