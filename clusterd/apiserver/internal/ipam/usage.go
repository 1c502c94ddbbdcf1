package ipam

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// usage has the addresses and ports that are in use outside the ranges of pods and services.
type usage struct {
	network   api.NetworkSpec        // effective settings before the write
	addresses map[netip.Addr]string  // all that are not free, with a description of their user
	machines  map[netip.Addr]api.Ref // addresses of nodes and servers
	ports     map[int]api.Ref        // on which nodes and servers listen
}

// readUsage returns what is in use by others than self.
func readUsage(t *state.Txn, self api.Ref) (usage, error) {
	u := usage{addresses: map[netip.Addr]string{}, machines: map[netip.Addr]api.Ref{}, ports: map[int]api.Ref{}}
	addExternal := func(owner api.Ref, spec api.ExternalSpec) {
		for _, a := range spec.ExternalAddresses() {
			if owner != self {
				u.addresses[a] = owner.String()
			}
		}
	}
	networks, networksErr := list(t, api.Networks, "")
	for _, n := range networks {
		u.network = n.Effective
		addExternal(networkRef, api.Deref(n.Effective.Edge).ExternalSpec)
	}
	services, servicesErr := list(t, api.Services, "external")
	for _, s := range services {
		addExternal(s.Ref(), s.Effective.ExternalSpec)
	}
	servers, serversErr := list(t, api.Servers, "")
	for _, s := range servers {
		u.addMachine(s.Ref(), s.Spec.Address, s.Spec.Gossip, s.Spec.Peer)
	}
	nodes, nodesErr := list(t, api.Nodes, "")
	for _, n := range nodes {
		u.addNode(n)
	}
	return u, errors.Join(networksErr, servicesErr, serversErr, nodesErr)
}

func (u usage) addNode(n *api.Node) {
	ref := api.Nodes.Ref("", n.Meta.Name)
	u.addMachine(ref, n.Status.Address, n.Status.PublicAddress, n.Status.Gossip)
	for _, p := range api.ParseNetworks(n.Status.Networks) {
		u.addMachine(ref, p.Addr().String())
		if r, err := api.ParseAddressRange(p.Masked().String()); err == nil {
			u.addresses[r.First] = "its network, as the network address"
			u.addresses[r.Last] = "its network, as the broadcast address"
		}
	}
}

// addMachine adds addresses with or without a port. It ignores host names.
func (u usage) addMachine(machine api.Ref, addresses ...string) {
	for _, text := range addresses {
		a, _ := netip.ParseAddr(text)
		if withPort, err := netip.ParseAddrPort(text); err == nil {
			a, u.ports[int(withPort.Port())] = withPort.Addr(), machine
		}
		if a.IsValid() {
			u.machines[a], u.addresses[a] = machine, machine.String()
		}
	}
}

// list returns the objects of a kind with the changes that t has staged, sorted. If index is not
// empty, it may leave out objects for which the index is not true.
func list[O api.Any](t *state.Txn, kind *api.Kind[O], index string) (all []O, err error) {
	k, keys := state.Kinds[kind.Plural], map[string]bool{}
	add := func(o *state.Object) bool { keys[o.Key] = true; return true }
	if index == "" {
		t.Snapshot().Each(k.Prefix(""), "", add)
	} else {
		t.Snapshot().EachWhere(k, index, "true", add)
	}
	for _, o := range t.Staged {
		if o != nil && o.Kind == k {
			add(o)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if o := t.Peek(key); o != nil {
			typed, err := o.Shared()
			if err != nil {
				return nil, err
			}
			all = append(all, typed.(O))
		}
	}
	return all, nil
}
