//go:build linux

package edge

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// headerSet has names of headers as foldHeaderName returns them.
type headerSet map[string]bool

// assignIdentityHeaders tells each route which headers its pods take for the result of a login: those in
// auth.headers of any of its rules, and those of other routes to the same services. A pod cannot see which rule
// has admitted a request.
func (t *table) assignIdentityHeaders() {
	byService := map[objectName]headerSet{}
	for _, r := range t.routes {
		r.identity = nil

		for _, rule := range r.rules {
			for _, name := range api.Deref(rule.Auth).Headers {
				name = foldHeaderName(name)
				r.identity = r.identity.with(name)

				if name == "Authorization" {
					continue // pods verify it, and clients of other routes need it
				}

				for _, s := range slices.Concat(rule.services, rule.mirrors) {
					byService[s.backend.service] = byService[s.backend.service].with(name)
				}
			}
		}
	}

	if len(byService) == 0 {
		return
	}

	for _, r := range t.routes {
		for _, rule := range r.rules {
			for _, s := range slices.Concat(rule.services, rule.mirrors) {
				for name := range byService[s.backend.service] {
					r.identity = r.identity.with(name)
				}
			}
		}
	}
}

// with adds a name to the set, which may be nil, and returns the set.
func (s headerSet) with(name string) headerSet {
	if s == nil {
		s = headerSet{}
	}

	s[name] = true

	return s
}

// removeIdentityHeaders removes the headers with which a client could pose as a user, in all their spellings.
func (x *exchange) removeIdentityHeaders() {
	x.login.credentials = x.in.Header["Authorization"]

	if len(x.route.identity) > 0 {
		removeHeadersFunc(x.in.Header, func(name string) bool { return x.route.identity[name] })
	}
}
