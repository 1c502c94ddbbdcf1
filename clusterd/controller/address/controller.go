// Package address assigns the external addresses of services and routes to nodes.
//
// Invariants: the plan is pure. The holder of an address has a link in its network. An address
// only moves to a fitter node, so a node that returns does not get it back.
package address

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// requestIndex has the services that have external addresses in their spec or status.
const requestIndex = "external request"

type controller struct {
	client *client.Client
	caches *reconcile.Caches
	log    hclog.Logger

	// Revisions of the last writes.
	wroteService int64
	wroteNetwork int64
}

// NewLoop returns the controller of external addresses. One plan covers all of them, to spread
// them over the nodes.
func NewLoop(c *client.Client, caches *reconcile.Caches, log hclog.Logger) reconcile.Loop {
	ctrl := &controller{client: c, caches: caches, log: log.Named("address")}
	caches.Services.AddIndex(requestIndex, func(s *api.Service) []string { return []string{fmt.Sprint(hasRequest(s))} })

	planIf := func(isAffected bool) []api.Ref {
		if !isAffected {
			return nil
		}

		return []api.Ref{api.NetworkRef}
	}

	return reconcile.Loop{
		Name: "address",
		Watch: []reconcile.Source{
			caches.Networks.Refs(func(*api.Network) []api.Ref { return planIf(true) }),
			caches.Nodes.Refs(func(n *api.Node) []api.Ref { return planIf(len(n.Status.Networks) > 0) }),
			caches.Services.Refs(func(s *api.Service) []api.Ref { return planIf(hasRequest(s)) }),
			caches.Endpoints.Refs(func(e *api.Endpoints) []api.Ref {
				s := caches.Services.Get(e.Meta.Namespace, e.Spec.Service)
				return planIf(s != nil && hasRequest(s) && api.Deref(s.Effective.KeepClientAddress))
			}),
		},
		Reconcile: ctrl.reconcile,
	}
}

func hasRequest(s *api.Service) bool {
	return s.Effective.IsExternal() || s.Status.External != api.ExternalStatus{}
}

func (c *controller) reconcile(ctx context.Context, _ api.Ref) (time.Duration, error) {
	if err := c.caches.Services.WaitForRevision(ctx, c.wroteService); err != nil {
		return 0, err
	}

	if err := c.caches.Networks.WaitForRevision(ctx, c.wroteNetwork); err != nil {
		return 0, err
	}

	requests := c.listRequests()
	if len(requests) == 0 {
		return 0, nil
	}

	p := computePlan(requests, c.caches.Nodes.List(), api.Now())
	if len(p.changes) > 0 && c.log.IsDebug() {
		c.log.Debug("plan", "plan", p.String())
	}

	return p.requeueAfter, c.apply(ctx, p)
}

// apply writes all changes of a plan, even if some of them fail.
func (c *controller) apply(ctx context.Context, p plan) error {
	var moved []change
	var failures []error
	for _, ch := range p.changes {
		err := c.writeStatus(ctx, ch)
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
			Reason:  api.ReasonAddressMoved,
			Message: fmt.Sprintf("%s moved from node %s to %s", ch.to.FormatAddresses(), ch.from.Node, ch.to.Node),
		}
		batch.RecordEvents(ctx, c.client, c.log, ch.owner, []api.Event{event})
	}

	return errors.Join(failures...)
}

func (c *controller) listRequests() (all []request) {
	if n := c.caches.Networks.Get("", api.NetworkName); n != nil {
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

	for _, s := range c.caches.Services.By(requestIndex, "", "true") {
		r := request{owner: batch.RefOf(api.Services, s), spec: s.Effective.ExternalSpec, status: s.Status.External}
		if api.Deref(s.Effective.KeepClientAddress) {
			r.podNodes = c.listPodNodes(s)
		}

		all = append(all, r)
	}

	return all
}

// listPodNodes returns the nodes with endpoints of a service. A node with only draining ones has the value false.
func (c *controller) listPodNodes(s *api.Service) map[string]bool {
	nodes := map[string]bool{}
	for _, slice := range c.caches.Endpoints.By("service", s.Meta.Namespace, s.Meta.Name) {
		for _, e := range slice.Spec.Addresses {
			nodes[e.Node] = nodes[e.Node] || !e.Draining
		}
	}

	return nodes
}

func (c *controller) writeStatus(ctx context.Context, ch change) error {
	meta := api.Meta{Namespace: ch.owner.Namespace, Name: ch.owner.Name}
	if ch.owner == api.NetworkRef {
		network := &api.Network{Meta: meta, Status: api.NetworkStatus{External: ch.to}}
		return putPart(ctx, client.Of(c.client, api.Networks), network, &c.wroteNetwork)
	}

	service := &api.Service{Meta: meta, Status: api.ServiceStatus{External: ch.to}}

	return putPart(ctx, client.Of(c.client, api.Services), service, &c.wroteService)
}

// putPart writes the external status of o, and raises revision to that of the write.
func putPart[O api.Any](ctx context.Context, objects *client.Kind[O], o O, revision *int64) error {
	written, err := objects.PutPart(ctx, o, api.ExternalPart)
	if err != nil {
		return err
	}

	*revision = max(*revision, written.GetMeta().Revision)

	return nil
}
