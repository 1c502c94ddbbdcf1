package api

import (
	"reflect"
	"slices"
)

// AddsProtection reports whether a route may refuse a client that it served with the previous spec, by a login, an
// address list or client certificates. Both specs are as declared. Where it cannot decide, it returns true.
func (s RouteSpec) AddsProtection(previous RouteSpec) bool {
	clients := Deref(s.TLS).Clients
	if clients != nil && !reflect.DeepEqual(clients, Deref(previous.TLS).Clients) {
		return true
	}

	before, after := previous.listSettingsByMatch(), s.listSettingsByMatch()

	for match, next := range after {
		_, existed := before[match]

		for oldMatch, old := range before {
			// A new rule can take requests from any other one, and those of a removed rule can go to any other one.
			_, remains := after[oldMatch]
			mayShareRequests := match == oldMatch || !existed || !remains

			if mayShareRequests && next.isStricter(old) {
				return true
			}
		}
	}

	return false
}

// listSettingsByMatch returns the effective settings of all rules, by the requests that they match.
func (s RouteSpec) listSettingsByMatch() map[string]RouteSettings {
	settings := map[string]RouteSettings{}
	for _, rule := range Clone(s).WithDefaults().Rules() {
		settings[rule.matchKey()] = rule.RouteSettings
	}

	return settings
}

// isStricter reports whether s may refuse a client that other serves.
func (s RouteSettings) isStricter(other RouteSettings) bool {
	hasAll := func(list, entries []string) bool {
		return !slices.ContainsFunc(entries, func(entry string) bool { return !slices.Contains(list, entry) })
	}

	changesLogin := s.Auth.IsRequired() && !reflect.DeepEqual(s.Auth, other.Auth)
	allowsFewer := s.hasAllowlist() && (!other.hasAllowlist() || !hasAll(s.Allow, other.Allow))
	deniesMore := !hasAll(other.Deny, s.Deny)

	return changesLogin || allowsFewer || deniesMore
}

// IsRestricted reports whether a rule serves only some clients, by a login or by allow. deny does not count: it keeps a
// few clients out, and hides nothing.
func (s RouteSettings) IsRestricted() bool { return s.Auth.IsRequired() || s.hasAllowlist() }

// hasAllowlist reports whether allow leaves out any client.
func (s RouteSettings) hasAllowlist() bool {
	isOpen := slices.Contains(s.Allow, "0.0.0.0/0") && slices.Contains(s.Allow, "::/0")
	return len(s.Allow) > 0 && !isOpen
}
