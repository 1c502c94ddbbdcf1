package api

import "slices"

// Nodes ignore the attributes that their version does not know. For a protection that would be an open door, so
// the effective spec names its protections, and an edge refuses the requests of a route with an unknown one.

// protections says which routes use each protection. A new attribute that refuses clients needs an entry.
var protections = map[string]func(RouteSpec) bool{
	"auth": func(s RouteSpec) bool {
		for _, settings := range s.listSettings() {
			if settings.Auth.IsRequired() {
				return true
			}
		}

		return false
	},
	"tls.clients": func(s RouteSpec) bool { return Deref(s.TLS).Clients != nil },
	"defaults":    func(s RouteSpec) bool { return s.Defaults != nil },
}

// listProtections returns the value of Requires.
func (s RouteSpec) listProtections() (names []string) {
	for _, name := range sortedKeys(protections) {
		if protections[name](s) {
			names = append(names, name)
		}
	}

	return names
}

// FindUnknownProtection returns a protection of an effective spec that this version does not know, or "".
func (s RouteSpec) FindUnknownProtection() string {
	if i := slices.IndexFunc(s.Requires, func(name string) bool { return protections[name] == nil }); i >= 0 {
		return s.Requires[i]
	}

	return ""
}
