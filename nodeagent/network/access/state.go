//go:build linux

package access

import (
	"cmp"
	"iter"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
)

// A list is access.from or access.to of its owner, a workload or a namespace. The servers send the lists and the
// addresses of pods in api.AccessGroup objects, here called groups (decision 54).
//
// The rules are enforced through elements of nftables sets. A source is a part of the state that needs such elements,
// such as a list, a pod's address or a resolved DNS name. The next plan computes only the elements of the sources in
// state.changed. The checkpoint is the saved state with which a restarted agent begins.

// state is what the node knows about rules and addresses. Addresses of pods are IPv4.
type state struct {
	pods, subnet netip.Prefix // the pod network of the cluster, and this node's part of it
	ipv6         netip.Prefix // see api.EmbedIPv4; invalid without IPv6

	groups      []*api.AccessGroup
	lists       map[listKey]*netpolicy.List
	listsNaming map[string]map[listKey]*netpolicy.List // lists by the namespaces in their entries
	published   map[netip.Addr][]api.Ref               // workloads whose groups have the address
	local       map[netip.Addr]Pod                     // pods that this node has started
	nodes       map[netip.Addr]bool                    // true for the addresses of this node

	resolved map[api.Ref]map[resolvedName]time.Time // expiry, by the owner of the list

	changed  map[source]bool // since the last plan
	restored []api.Ref       // owners of lists from the checkpoint, which the next groups replace
}

// listKey identifies a list.
type listKey struct {
	Owner     api.Ref
	Direction netpolicy.Direction
}

// setGroups replaces all groups, and reports whether a list has changed.
//
// It first collects the new rules of each affected owner, and then sets the lists. An empty spec removes the owner's
// lists. A changed group that has lists wins over such a removal, in whichever order the groups come.
func (s *state) setGroups(groups []*api.AccessGroup) (haveListsChanged bool) {
	rulesByOwner := map[api.Ref]api.AccessGroupSpec{}

	// A list from the checkpoint may have been removed while no agent ran, and no group would say so.
	for _, owner := range s.restored {
		rulesByOwner[owner] = api.AccessGroupSpec{}
	}

	// before is empty for a new group, and after for a deleted one. Spec.Of is the owner.
	for was, is := range mirror.Diff(s.groups, groups) {
		before := api.Deref(was).Spec
		after := api.Deref(is).Spec
		s.updateAddresses(before, after)

		if _, isSet := rulesByOwner[before.Of]; before.Access != nil && !isSet {
			rulesByOwner[before.Of] = api.AccessGroupSpec{}
		}

		if after.Access != nil {
			rulesByOwner[after.Of] = after
		}
	}

	s.groups = groups
	s.restored = nil
	for owner, spec := range rulesByOwner {
		for _, d := range netpolicy.Directions {
			// Bound is allow.access of the namespace. A connection must pass both it and the list.
			hasChanged := s.setList(listKey{owner, d}, d.ParseWithin(owner, spec.Access, spec.Bound))
			haveListsChanged = haveListsChanged || hasChanged
		}
	}

	return haveListsChanged
}

// updateAddresses replaces the published addresses of a group.
func (s *state) updateAddresses(before, after api.AccessGroupSpec) {
	for a := range subtractAddresses(before, after) {
		// The entry exists, because the loop below added it when the group got the address. Only one is removed:
		// another group of the workload may have the address, too.
		i := slices.Index(s.published[a], before.Of)

		s.published[a] = slices.Delete(s.published[a], i, i+1)
		if len(s.published[a]) == 0 {
			delete(s.published, a)
		}

		s.changed[podAddress(a)] = true
	}

	for a := range subtractAddresses(after, before) {
		s.published[a] = append(s.published[a], after.Of)
		s.changed[podAddress(a)] = true
	}
}

// subtractAddresses yields each address once that a has and b does not.
func subtractAddresses(a, b api.AccessGroupSpec) iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		for i, text := range a.Addresses {
			isInBoth := a.Of == b.Of && slices.Contains(b.Addresses, text)
			if isInBoth || slices.Contains(a.Addresses[:i], text) {
				continue
			}

			if address, _ := netip.ParseAddr(text); address.Is4() && !yield(address) {
				return
			}
		}
	}
}

// setList replaces or removes a list, and reports whether it has changed.
func (s *state) setList(key listKey, list *netpolicy.List) bool {
	old := s.lists[key]
	if reflect.DeepEqual(old, list) {
		return false
	}

	s.lists[key] = list
	if list == nil {
		delete(s.lists, key)
	}

	s.reindexList(key, old, list)
	s.markDependents(key, old, list)

	return true
}

// markDependents adds the sources to s.changed whose elements depend on a changed list. old or list may be nil.
func (s *state) markDependents(key listKey, old, list *netpolicy.List) {
	s.changed[key] = true
	for name := range s.resolved[key.Owner] {
		s.changed[name] = true
	}

	isSubject := func(workload api.Ref) bool {
		return key.Owner == workload || key.Owner == netpolicy.NamespaceOf(workload)
	}

	peers := slices.Concat(api.Deref(old).Peers, api.Deref(list).Peers)
	for a, workload := range s.localPods() {
		if isSubject(workload) || slices.ContainsFunc(peers, netpolicy.Endpoint{Workload: workload}.Matches) {
			s.changed[podAddress(a)] = true
		}
	}

	// The elements for pods of other nodes name only the owner of their list. So they change only when a list is added
	// or removed.
	if old != nil && list != nil {
		return
	}

	for _, g := range s.groups {
		if isSubject(g.Spec.Of) {
			// Subtracting an empty spec yields all addresses of the group.
			for a := range subtractAddresses(g.Spec, api.AccessGroupSpec{}) {
				s.changed[podAddress(a)] = true
			}
		}
	}
}

func (s *state) reindexList(key listKey, old, list *netpolicy.List) {
	for _, peer := range api.Deref(old).Peers {
		delete(s.listsNaming[peer.Namespace], key)

		if len(s.listsNaming[peer.Namespace]) == 0 {
			delete(s.listsNaming, peer.Namespace)
		}
	}

	for _, peer := range api.Deref(list).Peers {
		if s.listsNaming[peer.Namespace] == nil {
			s.listsNaming[peer.Namespace] = map[listKey]*netpolicy.List{}
		}

		s.listsNaming[peer.Namespace][key] = list
	}
}

// findWorkload returns the workload of the pod with an address. It is unknown while the group of
// the address's previous pod still has it, too.
func (s *state) findWorkload(a netip.Addr) (workload api.Ref, isKnown bool) {
	// The node knows its own pods before any group does.
	if p, ok := s.local[a]; ok {
		return p.Workload, true
	}

	published := s.published[a]
	if len(published) == 0 || slices.ContainsFunc(published, func(r api.Ref) bool { return r != published[0] }) {
		return api.Ref{}, false
	}

	return published[0], true
}

// findAddress returns the address of a pod that this node has started, or the zero address.
func (s *state) findAddress(uid string) netip.Addr {
	for a, p := range s.local {
		if p.UID == uid {
			return a
		}
	}

	return netip.Addr{}
}

// localPods yields the addresses and workloads of this node's pods.
func (s *state) localPods() iter.Seq2[netip.Addr, api.Ref] {
	return func(yield func(netip.Addr, api.Ref) bool) {
		for a := s.subnet.Masked().Addr(); s.subnet.Contains(a); a = a.Next() {
			if workload, ok := s.findWorkload(a); ok && !yield(a, workload) {
				return
			}
		}
	}
}

// findList returns the list that applies to a workload, or nil.
func (s *state) findList(workload api.Ref, d netpolicy.Direction) *netpolicy.List {
	return cmp.Or(s.lists[listKey{workload, d}], s.lists[listKey{netpolicy.NamespaceOf(workload), d}])
}

// isActive reports whether the cluster has a rule.
func (s *state) isActive() bool { return len(s.lists) > 0 }

// withIPv6 returns an address, followed by its IPv6 address if it is in the pod network and has one.
func (s *state) withIPv6(a netip.Addr) []netip.Addr {
	if s.ipv6.IsValid() && s.pods.Contains(a) {
		return []netip.Addr{a, api.EmbedIPv4(s.ipv6, a)}
	}

	return []netip.Addr{a}
}

// buildGate returns the addresses by which the edge identifies its clients.
func (s *state) buildGate() *netpolicy.Gate {
	gate := &netpolicy.Gate{
		Pods:        map[netip.Addr]api.Ref{},
		PodNetworks: []netip.Prefix{s.pods, api.EmbedIPv4Network(s.ipv6, s.pods)},
		Nodes:       s.nodes,
	}

	for ipv4, workload := range s.localPods() {
		for _, a := range s.withIPv6(ipv4) {
			gate.Pods[a] = workload
		}
	}

	return gate
}
