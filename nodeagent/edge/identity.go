//go:build linux

package edge

import (
	"cmp"
	"net/http"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Identity headers are those in auth.headers of a rule: they tell the pod who has logged in. A pod cannot see which
// rule has admitted a request, so they are removed in all rules of the route, and in all other routes to its apps.

// identityIndex has the set of apps that trust each identity header. The key is their namespace, and the header as
// foldHeaderName returns it. All routes share one index, because a set of headers for each route would grow with the
// square of a team's rules, and delay the updates of all routes.
type identityIndex map[objectName]map[string]bool

// indexIdentityHeaders sets the fields of the table and of its routes that concern identity headers.
func (t *routeTable) indexIdentityHeaders(services serviceIndex) {
	t.identity = identityIndex{}
	t.hasIdentity = map[string]bool{}

	for _, r := range t.routes {
		r.identity = nil
		r.apps = nil

		for _, rule := range r.rules {
			var apps []string
			for _, s := range slices.Concat(rule.services, rule.mirrors) {
				// A backend that is a URL has no app, so its host:port stands for one.
				app := services.find(s.backend.service).findSettings().Target.App
				apps = append(apps, cmp.Or(app, s.backend.outside))
			}

			r.apps = append(r.apps, apps...)

			for _, name := range api.Deref(rule.Auth).Headers {
				name = foldHeaderName(name)
				r.identity = addToSet(r.identity, name)

				if name != "Authorization" { // pods verify it, and clients of other routes need it
					key := objectName{r.namespace, name}
					t.identity[key] = addToSet(t.identity[key], apps...)
					t.hasIdentity[r.namespace] = true
				}
			}
		}

		slices.Sort(r.apps)
		r.apps = slices.Compact(r.apps)
	}

	t.indexDelegatedIdentity()
}

// indexDelegatedIdentity sets delegatedIdentity of the table, and delegators of its routes. The apps of a delegated
// route also trust the identity headers of the rules that delegate to it.
func (t *routeTable) indexDelegatedIdentity() {
	t.delegatedIdentity = map[delegation]map[string]bool{}
	delegatorsOf := map[objectName]map[string]bool{} // by app

	for _, r := range t.routes {
		for _, rule := range r.rules {
			for _, name := range api.Deref(rule.Auth).Headers {
				if name = foldHeaderName(name); rule.Delegate != "" && name != "Authorization" {
					key := delegation{from: r.namespace, to: rule.Delegate}
					t.delegatedIdentity[key] = addToSet(t.delegatedIdentity[key], name)
					t.hasIdentity[rule.Delegate] = true
				}
			}
		}

		for _, app := range r.apps {
			if from := r.source.Effective.DelegatedBy; from != "" && app != "" {
				key := objectName{r.namespace, app}
				delegatorsOf[key] = addToSet(delegatorsOf[key], from)
			}
		}
	}

	for _, r := range t.routes {
		r.delegators = nil

		for _, app := range r.apps {
			for from := range delegatorsOf[objectName{r.namespace, app}] {
				r.delegators = addToSet(r.delegators, from)
			}
		}
	}
}

// addToSet adds names to a set, which may be nil, and returns the set.
func addToSet(set map[string]bool, names ...string) map[string]bool {
	if set == nil {
		set = map[string]bool{}
	}

	for _, name := range names {
		set[name] = true
	}

	return set
}

// removeIdentityHeaders removes the headers with which a client could pose as a user, in all their spellings.
func (t *table) removeIdentityHeaders(m match, header http.Header) {
	// The condition is only a shortcut for edges that know no identity header.
	if len(m.route.identity) > 0 || len(t.hasIdentity) > 0 {
		removeHeadersFunc(header, func(name string) bool {
			return t.isIdentityHeader(m.route, name) || t.isForgedDelegatedIdentity(m, name)
		})
	}
}

// isForgedDelegatedIdentity reports whether the pods of a route trust a header from a delegating rule, and this request
// has not got it there. name is a result of foldHeaderName.
func (t *table) isForgedDelegatedIdentity(m match, name string) bool {
	// That route has removed the client's header, so this one is from its auth service.
	if m.delegator != nil && m.delegator.route.identity[name] {
		return false
	}

	for from := range m.route.delegators {
		if t.delegatedIdentity[delegation{from: from, to: m.route.namespace}][name] {
			return true
		}
	}

	return false
}

// isIdentityHeader reports whether the pods of a route trust a header to say who has logged in. name is a result of
// foldHeaderName.
func (t *table) isIdentityHeader(r *route, name string) bool {
	apps := t.identity[objectName{r.namespace, name}]

	// The name "" stands for every service whose app is unknown, so it must not connect unrelated routes.
	isTrusting := func(app string) bool { return app != "" && apps[app] }

	return r.identity[name] || (apps != nil && slices.ContainsFunc(r.apps, isTrusting))
}
