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

// indexIdentityHeaders sets identity and hasIdentity of the table, and identity and apps of its routes.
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
func (t *table) removeIdentityHeaders(r *route, header http.Header) {
	// The condition is only a shortcut for edges that know no identity header.
	if len(r.identity) > 0 || len(t.identity) > 0 {
		removeHeadersFunc(header, func(name string) bool { return t.isIdentityHeader(r, name) })
	}
}

// isIdentityHeader reports whether the pods of a route trust a header to say who has logged in. name is a result of
// foldHeaderName.
func (t *table) isIdentityHeader(r *route, name string) bool {
	apps := t.identity[objectName{r.namespace, name}]

	// The name "" stands for every service whose app is unknown, so it must not connect unrelated routes.
	isTrusting := func(app string) bool { return app != "" && apps[app] }

	return r.identity[name] || (apps != nil && slices.ContainsFunc(r.apps, isTrusting))
}
