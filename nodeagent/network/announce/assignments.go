//go:build linux

package announce

import (
	"context"
	"maps"
	"net/netip"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// The leader assigns external addresses to a node, their holder, which answers for them on the local network. The owner
// of an address is the object that it belongs to: a service or, for routes, the network. This file records the
// assignments of this node, and Run applies them. isLive tells those from a server apart from those from disk, which
// may be outdated: for the latter, Run gives up no address, and probes before it takes one.

// Reset replaces all services. revision is 0 if they were read from disk.
func (a *Announcer) Reset(services []*api.Service, _ []*api.Endpoints, revision int64) {
	a.changeAssignments(func() {
		a.isLive[api.Services.Name] = revision > 0
		maps.DeleteFunc(a.assigned, func(_ netip.Addr, owner api.Ref) bool { return owner != api.NetworkRef })

		for _, s := range services {
			a.assign(refOf(s), s.Effective.ExternalSpec, s.Status.External)
		}
	})
}

// Service takes in a change of a service.
func (a *Announcer) Service(event api.WatchEvent[*api.Service]) {
	if s := event.Object; s != nil {
		status := s.Status.External
		if event.Type == api.EventDelete {
			status.Node = ""
		}

		a.changeAssignments(func() { a.assign(refOf(s), s.Effective.ExternalSpec, status) })
	}
}

// Endpoints does nothing, because the leader considers the endpoints.
func (*Announcer) Endpoints(api.WatchEvent[*api.Endpoints]) {}

// SetNetwork takes in the network, which has the addresses of routes. revision is 0 if it was
// read from disk.
func (a *Announcer) SetNetwork(n *api.Network, revision int64) {
	a.changeAssignments(func() {
		a.isLive[api.Networks.Name] = revision > 0
		a.assign(api.NetworkRef, api.Deref(n.Effective.Edge).ExternalSpec, n.Status.External)
	})
}

func refOf(s *api.Service) api.Ref { return api.Services.Ref(s.Meta.Namespace, s.Meta.Name) }

// changeAssignments calls change with the lock held, and wakes Run if it had an effect.
func (a *Announcer) changeAssignments(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()

	assigned := maps.Clone(a.assigned)
	isLive := maps.Clone(a.isLive)
	change()

	if !maps.Equal(assigned, a.assigned) || !maps.Equal(isLive, a.isLive) {
		a.wake.Notify()
	}
}

// assign replaces the addresses that this node has for an owner. They come from the owner's effective spec and not from
// its status, where anyone who may write the status could put any address.
func (a *Announcer) assign(owner api.Ref, spec api.ExternalSpec, status api.ExternalStatus) {
	maps.DeleteFunc(a.assigned, func(_ netip.Addr, other api.Ref) bool { return other == owner })
	delete(a.isPassive, owner)

	if status.Node == a.cfg.Node {
		a.isPassive[owner] = status.Passive

		for _, address := range spec.ExternalAddresses() {
			a.assigned[address] = owner
		}
	}
}

// NewHolderReader returns the function for Config.ReadHolder.
func NewHolderReader(c *client.Client) func(context.Context, api.Ref) (string, error) {
	return func(ctx context.Context, owner api.Ref) (string, error) {
		if owner == api.NetworkRef {
			n, err := client.Of(c, api.Networks).Get(ctx, "", owner.Name)
			return getConfirmedHolder(api.Deref(n).Status.External), err
		}

		s, err := client.Of(c, api.Services).Get(ctx, owner.Namespace, owner.Name)

		return getConfirmedHolder(api.Deref(s).Status.External), err
	}
}

// getConfirmedHolder returns the node that may take the addresses from another machine, or "". No node may do that in a
// passive cluster: one that was restored and not activated yet, so that the original may still run.
func getConfirmedHolder(status api.ExternalStatus) string {
	if status.Passive {
		return ""
	}

	return status.Node
}
