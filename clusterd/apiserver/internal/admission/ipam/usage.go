package ipam

import (
	"errors"
	"net/netip"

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
	networks, networksErr := state.ViewStaged(t, api.Networks)
	for _, n := range networks {
		u.network = n.Effective
		addExternal(api.NetworkRef, api.Deref(n.Effective.Edge).ExternalSpec)
	}

	services, servicesErr := state.ViewStaged(t, api.Services)
	for _, s := range services {
		addExternal(s.Ref(), s.Effective.ExternalSpec)
	}

	servers, serversErr := state.ViewStaged(t, api.Servers)
	for _, s := range servers {
		u.addMachine(s.Ref(), s.Spec.Address, s.Spec.Gossip, s.Spec.Peer)
	}

	nodes, nodesErr := state.ViewStaged(t, api.Nodes)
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
			a = withPort.Addr()
			u.ports[int(withPort.Port())] = machine
		}

		if a.IsValid() {
			u.machines[a], u.addresses[a] = machine, machine.String()
		}
	}
}
