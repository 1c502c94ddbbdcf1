package access

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Access groups tell nodes the rules of a workload, and its members (decision 54). Like endpoint slices, a workload has
// several if it is large. A member is the address of a pod, or the UID of a restricted pod that has none yet. A
// restricted pod is one with rules: its node starts it only after a group lists it.

// observed is the state of one workload or namespace.
type observed struct {
	of       api.Ref
	access   *api.Access // nil if it has no rules
	bound    *api.Access // the most that its namespace lets rules permit; may be nil
	pods     []*api.Pod
	groups   []*api.AccessGroup
	isActive bool // the cluster has a rule
}

// plan has the changes to the groups of one workload or namespace. The group with the rules comes first.
type plan struct {
	put, remove []*api.AccessGroup
}

// String returns the plan like a Terraform plan, for the debug log.
func (p plan) String() string {
	var b strings.Builder
	for _, g := range p.put {
		fmt.Fprintf(&b, "~ %s: %d addresses, %d starting\n", g.Meta.Name, len(g.Spec.Addresses), len(g.Spec.Starting))
	}

	for _, g := range p.remove {
		fmt.Fprintf(&b, "- %s\n", g.Meta.Name)
	}

	return b.String()
}

// writes returns the writes of the plan.
func (p plan) writes() (writes []batch.Write) {
	for _, g := range p.put {
		writes = append(writes, batch.Put(api.AccessGroups, g))
	}

	for _, g := range p.remove {
		writes = append(writes, batch.Delete(batch.RefOf(api.AccessGroups, g), g.Meta.UID))
	}

	return writes
}

// startsPods reports whether the plan lets nodes start restricted pods.
func (p plan) startsPods() bool {
	return slices.ContainsFunc(p.put, func(g *api.AccessGroup) bool { return len(g.Spec.Starting) > 0 })
}

// groupName returns the name of the nth group, such as web-app0.
func groupName(of api.Ref, n int) string {
	return api.Label(of.Name, fmt.Sprintf("-%s%d", strings.ToLower(of.Kind), n))
}

// computePlan returns the groups that must change. A pod stays in its group, so that the
// change of one pod writes one group.
func computePlan(o observed) (p plan) {
	addresses, starting := listMembers(o)

	existing := map[string]*api.AccessGroup{}
	isListed := map[string]bool{}
	for _, g := range o.groups {
		existing[g.Meta.Name] = g
		for _, member := range slices.Concat(g.Spec.Addresses, g.Spec.Starting) {
			isListed[member] = true
		}
	}

	// Group 0 has the rules, so it is planned even without members. Each turn takes members out of the two sets.
	for n := 0; n == 0 || len(addresses)+len(starting) > 0; n++ {
		g := &api.AccessGroup{Meta: api.Meta{Namespace: namespaceOf(o.of), Name: groupName(o.of, n)}}
		old := api.Deref(existing[g.Meta.Name]).Spec

		// takeMembers leaves a listed member to the group that lists it. If that group's name is not from groupName,
		// the loop never reaches it and would not end. So past the last possible group, all members count as unlisted.
		if n > api.MaxReplicas/api.MaxEndpoints && old.Of != o.of {
			clear(isListed)
		}

		g.Spec = api.AccessGroupSpec{
			Of:        o.of,
			Addresses: takeMembers(addresses, old.Addresses, isListed),
			Starting:  takeMembers(starting, old.Starting, isListed),
		}
		if n == 0 && o.access != nil {
			g.Spec.Access = o.access
			g.Spec.Bound = o.bound
		}

		// An empty group stays in existing, and is removed below.
		if g.Spec.Access == nil && len(g.Spec.Addresses)+len(g.Spec.Starting) == 0 {
			continue
		}

		delete(existing, g.Meta.Name)

		if !reflect.DeepEqual(old, g.Spec) {
			p.put = append(p.put, g)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(existing)) {
		p.remove = append(p.remove, existing[name])
	}

	return p
}

// listMembers returns the addresses and the UIDs that the groups must have.
func listMembers(o observed) (addresses, starting map[string]bool) {
	addresses = map[string]bool{}
	starting = map[string]bool{}
	for _, pod := range o.pods {
		switch {
		case pod.Status.Phase.HasEnded() || api.Deref(pod.Spec.HostNetwork):
			// The address does not identify the pod: another pod may have it by now, or it is that of the node.
		case pod.Status.IP == "" && pod.Spec.Restricted:
			starting[pod.Meta.UID] = true
		case pod.Status.IP != "" && (o.isActive || o.access != nil):
			// Rules of others may name any workload. isActive is still false while this plan publishes the first rule.
			addresses[pod.Status.IP] = true
		}
	}

	return addresses, starting
}

// takeMembers removes the members of one group from wanted, and returns them: those that it
// had, and as many as fit of those that no group has.
func takeMembers(wanted map[string]bool, had []string, isListed map[string]bool) (members []string) {
	for _, member := range had {
		if wanted[member] {
			members = append(members, member)
			delete(wanted, member)
		}
	}

	// A full group takes no more members, so the remaining ones need not be sorted.
	if len(members) >= api.MaxEndpoints {
		return members
	}

	unlisted := slices.DeleteFunc(slices.Collect(maps.Keys(wanted)), func(member string) bool {
		return isListed[member]
	})
	slices.Sort(unlisted)

	for _, member := range unlisted[:min(len(unlisted), api.MaxEndpoints-len(members))] {
		members = append(members, member)
		delete(wanted, member)
	}

	return members
}
