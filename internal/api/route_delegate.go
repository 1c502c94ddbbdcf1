package api

import "slices"

// Reasons of delegation.
const (
	ReasonNotDelegated    Reason = "not_delegated"    // no route delegates a host or path to this one
	ReasonDelegateMissing Reason = "delegate_missing" // the namespace in delegate has no route for a host
)

// ListDelegatedPaths returns the sorted prefixes of a host that the route delegates to a namespace.
func (s RouteSpec) ListDelegatedPaths(namespace, host string) (paths []string) {
	if !slices.ContainsFunc(s.Hosts, func(pattern string) bool { return MatchesHost(pattern, host) }) {
		return nil
	}

	for key, p := range s.Paths {
		if p.Delegate == namespace {
			paths = append(paths, p.withPath(key).Path)
		}
	}

	slices.Sort(paths)

	return paths
}

// ValidateDelegated returns the violations of a route that serves paths of another one.
func (s RouteSpec) ValidateDelegated() error {
	if s.DelegatedBy == "" {
		return nil
	}

	var errs Errors
	errs.Add("delegated_by", CheckName(s.DelegatedBy))

	if s.TLS != nil {
		errs.Addf("tls", "is decided by the route in namespace %s that delegates the paths: remove it", s.DelegatedBy)
	}

	for _, key := range sortedKeys(s.Paths) {
		if s.Paths[key].Delegate != "" {
			errs.Addf(FieldPath("paths", key)+".delegate",
				"only the route in namespace %s that has the hosts can delegate: move the rule there", s.DelegatedBy)
		}
	}

	return errs.Err()
}

// HasDelegation reports whether the route delegates paths, or serves those of another one.
func (s RouteSpec) HasDelegation() bool {
	for _, p := range s.Paths {
		if p.Delegate != "" {
			return true
		}
	}

	return s.DelegatedBy != ""
}

// CanMatchBelow reports whether a rule of an effective spec can match a path with the prefix.
func (p RoutePath) CanMatchBelow(prefix string) bool {
	return newPathSet(p).overlaps(newPathSet(RoutePath{Path: prefix}))
}
