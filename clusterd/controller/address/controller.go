// Package address assigns the external addresses of services and routes to nodes.
//
// Invariants: the plan is pure. The holder of an address has a link in its network. An address
// only moves to a fitter node, so a node that returns does not get it back.
package address

import (
	"cmp"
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

	wroteService, wroteNetwork int64 // revisions of the last writes
}

// NewLoop returns the controller of external addresses. One plan covers all of them, to spread
// them over the nodes.
func NewLoop(c *client.Client, caches *reconcile.Caches, log hclog.Logger) reconcile.Loop {
	l := &controller{client: c, caches: caches, log: log.Named("address")}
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
		Reconcile: l.reconcile,
	}
}

func hasRequest(s *api.Service) bool {
	return s.Effective.IsExternal() || s.Status.External != api.ExternalStatus{}
}

func (c *controller) reconcile(ctx context.Context, _ api.Ref) (time.Duration, error) {
	err := cmp.Or(c.caches.Services.WaitForRevision(ctx, c.wroteService),
		c.caches.Networks.WaitForRevision(ctx, c.wroteNetwork))
	requests := c.listRequests()
	if err != nil || len(requests) == 0 {
		return 0, err
	}

	p := computePlan(requests, c.caches.Nodes.List(), api.Now())
	if len(p.changes) > 0 && c.log.IsDebug() {
		c.log.Debug("plan", "plan", p.String())
	}

	var moved []change
	for _, ch := range p.changes {
		switch failure := c.writeStatus(ctx, ch); {
		case batch.IsGone(failure):
		case failure != nil:
			err = errors.Join(err, failure)
		case ch.from.Node != "" && ch.to.Node != "" && ch.from.Node != ch.to.Node:
			moved = append(moved, ch)
		}
	}

	for _, ch := range moved { // events must not delay the other moves
		message := fmt.Sprintf("%s moved from node %s to %s", ch.to.FormatAddresses(), ch.from.Node, ch.to.Node)
		batch.RecordEvents(ctx, c.client, c.log, ch.owner, []api.Event{{Reason: "address_moved", Message: message}})
	}

	return p.requeueAfter, err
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
			r.podNodes = map[string]bool{}
			for _, slice := range c.caches.Endpoints.By("service", s.Meta.Namespace, s.Meta.Name) {
				for _, e := range slice.Spec.Addresses {
					r.podNodes[e.Node] = r.podNodes[e.Node] || !e.Draining
				}
			}
		}

		all = append(all, r)
	}

	return all
}

func (c *controller) writeStatus(ctx context.Context, ch change) error {
	meta := api.Meta{Namespace: ch.owner.Namespace, Name: ch.owner.Name}
	if ch.owner == api.NetworkRef {
		return putPart(
			ctx,
			client.Of(c.client, api.Networks),
			&api.Network{Meta: meta, Status: api.NetworkStatus{External: ch.to}},
			&c.wroteNetwork,
		)
	}

	return putPart(
		ctx,
		client.Of(c.client, api.Services),
		&api.Service{Meta: meta, Status: api.ServiceStatus{External: ch.to}},
		&c.wroteService,
	)
}

// putPart writes the external status of o, and raises revision to that of the write.
func putPart[O api.Any](ctx context.Context, objects *client.Kind[O], o O, revision *int64) error {
	written, err := objects.PutPart(ctx, o, api.ExternalPart)
	if err == nil {
		*revision = max(*revision, written.GetMeta().Revision)
	}

	return err
}
