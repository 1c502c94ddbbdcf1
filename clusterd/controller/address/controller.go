// Package address assigns the external addresses of services and routes to nodes.
//
// An assignment does not expire: a node keeps its addresses while the servers are down, and only the servers can move
// them.
//
// Invariants: the plan is pure. The holder of an address has a link in its network. An address
// only moves to a fitter node, so a node that returns does not get it back.
package address

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// externalServices have external addresses in their spec or status.
var externalServices = reconcile.NewSubset(api.Services, hasRequest)

// NewLoop returns the controller of external addresses. One plan covers all of them, to spread
// them over the nodes.
func NewLoop() reconcile.Loop {
	planIf := func(isAffected bool) []api.Ref { return reconcile.If(isAffected, api.NetworkRef) }

	return reconcile.Loop{
		Name: "address",
		Watch: []reconcile.Source{
			reconcile.On(api.Networks, func(*reconcile.Snapshot, *api.Network) []api.Ref { return planIf(true) }),
			reconcile.On(api.Namespaces, func(_ *reconcile.Snapshot, ns *api.Namespace) []api.Ref {
				// A restored cluster is passive until it is activated, and a namespace's status says so (decision 24).
				// This function is also called with the previous version of the namespace, so it sees the activation.
				return planIf(!ns.Status.PassiveSince.IsZero())
			}),
			workload.OnNodes(func(_ *reconcile.Snapshot, n *api.Node) []api.Ref {
				// A node can hold addresses only in the networks of its Ethernet links, which Networks lists.
				return planIf(len(n.Status.Networks) > 0)
			}),
			reconcile.On(api.Services, func(_ *reconcile.Snapshot, s *api.Service) []api.Ref {
				return planIf(hasRequest(s))
			}),
			reconcile.On(api.EndpointSlices, func(snap *reconcile.Snapshot, e *api.Endpoints) []api.Ref {
				// Endpoints matter only with keep_client_address, whose address prefers the nodes that have the
				// service's pods.
				s := reconcile.Get(snap, api.Services, e.Meta.Namespace, e.Spec.Service)
				return planIf(s != nil && hasRequest(s) && api.Deref(s.Effective.KeepClientAddress))
			}),
		},
		Reconcile: reconcileAddresses,
	}
}

// hasRequest reports whether a service asks for an external address, or still has one in its status.
func hasRequest(s *api.Service) bool {
	return s.Effective.IsExternal() || s.Status.External != api.ExternalStatus{}
}

func reconcileAddresses(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	requests := listRequests(r.Snapshot)
	if len(requests) == 0 {
		return 0, nil
	}

	p := computePlan(requests, reconcile.List(r.Snapshot, api.Nodes, ""), api.Now())
	if len(p.changes) > 0 {
		r.LogPlan(p)
	}

	return p.requeueAfter, apply(ctx, r, p)
}

// apply writes all changes of a plan, even if some of them fail.
func apply(ctx context.Context, r *reconcile.Request, p plan) error {
	var moved []change
	var failures []error
	for _, ch := range p.changes {
		err := writeStatus(ctx, r, ch)
		switch {
		case batch.IsGone(err):
		case err != nil:
			failures = append(failures, fmt.Errorf("write the external address of %s: %w", ch.owner, err))
		case ch.isMove():
			moved = append(moved, ch)
		}
	}

	for _, ch := range moved { // events must not delay the other moves
		event := api.Event{
			Reason:  api.ReasonMoved,
			Message: fmt.Sprintf("%s moved from node %s to %s", ch.to.FormatAddresses(), ch.from.Node, ch.to.Node),
		}
		batch.RecordEvents(ctx, r, ch.owner, []api.Event{event})
	}

	return errors.Join(failures...)
}

func listRequests(snap *reconcile.Snapshot) (all []request) {
	if n := reconcile.Get(snap, api.Networks, "", api.NetworkName); n != nil {
		spec := api.Deref(n.Effective.Edge).ExternalSpec
		if spec.IsExternal() || n.Status.External != (api.ExternalStatus{}) {
			all = append(all, request{
				owner:   api.NetworkRef,
				spec:    spec,
				status:  n.Status.External,
				network: &n.Effective,
			})
		}
	}

	for _, s := range externalServices.List(snap, "") {
		r := request{owner: batch.RefOf(api.Services, s), spec: s.Effective.ExternalSpec, status: s.Status.External}
		if api.Deref(s.Effective.KeepClientAddress) {
			r.podNodes = listPodNodes(snap, s)
		}

		all = append(all, r)
	}

	for i := range all {
		all[i].isPassive = snap.IsPassive()
	}

	return all
}

// listPodNodes returns the nodes with endpoints of a service. A node with only draining ones has the value false.
func listPodNodes(snap *reconcile.Snapshot, s *api.Service) map[string]bool {
	nodes := map[string]bool{}
	for _, slice := range reconcile.By(snap, api.EndpointSlices, "service", s.Meta.Namespace, s.Meta.Name) {
		for _, e := range slice.Spec.Addresses {
			nodes[e.Node] = nodes[e.Node] || !e.Draining
		}
	}

	return nodes
}

func writeStatus(ctx context.Context, r *reconcile.Request, ch change) error {
	meta := api.Meta{Namespace: ch.owner.Namespace, Name: ch.owner.Name}
	if ch.owner == api.NetworkRef {
		network := &api.Network{Meta: meta, Status: api.NetworkStatus{External: ch.to}}
		_, err := client.Of(r.Client, api.Networks).PutPart(ctx, network, api.ExternalPart)

		return err
	}

	service := &api.Service{Meta: meta, Status: api.ServiceStatus{External: ch.to}}
	_, err := client.Of(r.Client, api.Services).PutPart(ctx, service, api.ExternalPart)

	return err
}
