// Package hosts decides which route may use a host.
//
// Invariants:
//   - No two routes have the same host, unless one only serves paths that are delegated to it.
//   - A route takes no requests from a route of another namespace, unless the platform team has
//     given the host to its namespace with a more specific entry in allow.hosts.
package hosts

import (
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Grants has allow.hosts by namespace.
type Grants map[string][]string

// ReadGrants returns the grants that decide whether a namespace may use some hosts, and any host that they match.
func ReadGrants(snap *state.Snapshot, namespace string, hosts ...string) (Grants, error) {
	overlapping, err := state.Search(snap, api.Namespaces, state.Overlapping(hosts...)...)
	if err != nil {
		return nil, err
	}

	return newGrants(snap.Get, namespace, overlapping)
}

// newGrants returns the grants of the namespace own, and of others. get returns an object by its store key.
func newGrants(get func(key string) *state.Object, own string, others []*api.Namespace) (Grants, error) {
	g := Grants{}
	for _, ns := range others {
		g[ns.Meta.Name] = api.Deref(ns.Effective.Allow).Hosts
	}

	// Without its entries, the default namespace would seem to have the right to all free hosts.
	for _, name := range []string{own, api.DefaultNamespace} {
		ns, err := state.View[*api.Namespace](get(state.Namespaces.Key("", name)))
		if err != nil {
			return nil, err
		}

		g[name] = api.Deref(api.Deref(ns).Effective.Allow).Hosts
	}

	return g, nil
}

// Check returns an error if the routes of a namespace may not use a host, which may be a wildcard.
func (g Grants) Check(namespace, host string) error {
	// Without allow.hosts, the default namespace may use all hosts that no other namespace was granted.
	isImplicit := namespace == api.DefaultNamespace && len(g[namespace]) == 0
	own := rankMatch(g[namespace], host)
	if own == 0 && !isImplicit {
		if granted := g[namespace]; len(granted) > 0 {
			return fmt.Errorf("namespace %s may not use %s, only %s: add it to allow.hosts of the namespace",
				namespace, host, strings.Join(granted, ", "))
		}

		return fmt.Errorf("namespace %s may not use %s: set allow = { hosts = [%[2]q] } on the namespace",
			namespace, host)
	}

	// The most specific grant wins. Without a grant of its own, a wildcard must not cover that of another namespace.
	isCovered := func(pattern string) bool { return api.MatchesHost(host, pattern) }
	for _, patterns := range g {
		isMoreSpecific := rankMatch(patterns, host) > own
		coversGrant := isImplicit && slices.ContainsFunc(patterns, isCovered)

		if isMoreSpecific || coversGrant {
			return fmt.Errorf(
				"%s overlaps with allow.hosts of another namespace: "+
					"choose another host, or add it to allow.hosts of namespace %s",
				host, namespace,
			)
		}
	}

	return nil
}

// rankMatch returns the number of fixed labels in the most specific pattern that matches host, or 0.
func rankMatch(patterns []string, host string) (rank int) {
	for _, pattern := range patterns {
		if api.MatchesHost(pattern, host) {
			rank = max(rank, 1+strings.Count(strings.TrimPrefix(pattern, "*."), "."))
		}
	}

	return rank
}

// reservation is a host of a route in a namespace.
type reservation struct{ namespace, host string }

// hasConflict reports whether two routes cannot have these reservations together. A request goes to the more specific
// host, so a.example.com takes requests from *.example.com. Between namespaces that is a conflict, unless the namespace
// of the wildcard may not use the specific host anyway.
func (g Grants) hasConflict(a, b reservation) bool {
	losesTo := func(wide, narrow reservation) bool {
		return api.MatchesHost(wide.host, narrow.host) && g.Check(wide.namespace, narrow.host) == nil
	}

	if a.host == b.host {
		return true
	}

	if a.namespace == b.namespace {
		return false
	}

	return losesTo(a, b) || losesTo(b, a)
}
