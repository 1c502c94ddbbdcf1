package route

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The previews of a template share one certificate for a wildcard in its allow.hosts, if acme.dns can validate that.
// So any number of pull requests costs one certificate. Its record belongs to the template, and each preview's route
// gets a copy. Only edges can read either, and they serve the copy only for the host of that route.
//
// A wildcard has no object. Its reference has no kind, the template as its namespace, and the wildcard as its name.

var routesByWildcard = reconcile.NewIndex(api.Routes, func(r *api.Route) []string {
	if len(r.Effective.Hosts) != 1 {
		return nil
	}

	return []string{toWildcard(r.Effective.Hosts[0])}
})

// findWildcard returns the wildcard whose certificate a route shares. The route's only host must be the name of its
// preview in place of the star, which no other preview can have.
func findWildcard(snap *reconcile.Snapshot, route *api.Route) (_ api.Ref, ok bool) {
	namespace := route.Meta.Namespace
	hosts := route.Effective.Hosts
	template := api.Deref(reconcile.Get(snap, api.Namespaces, "", namespace)).Spec.PreviewOf
	settings := readSettings(snap)

	if template == "" || len(hosts) != 1 || settings == nil || !needsACME(state{Route: route, ACME: settings}) {
		return api.Ref{}, false
	}

	wildcard := toWildcard(hosts[0])
	allowed := api.Deref(api.Deref(reconcile.Get(snap, api.Namespaces, "", template)).Effective.Allow).Hosts
	ok = hosts[0] == namespace+wildcard[1:] && slices.Contains(allowed, wildcard) && settings.FindDomain(wildcard) != ""

	return api.Ref{Namespace: template, Name: wildcard}, ok
}

// hasOwnCertificate reports whether a preview has ordered a certificate that is not due yet. It keeps that one, so that
// a new entry in acme.dns, which may be wrong, breaks no preview that works. A copy of the wildcard has no CheckAt.
func (s state) hasOwnCertificate(now time.Time) bool {
	return !s.Record.CheckAt.IsZero() && now.Before(s.getRenewalTime(s.Record.Certificate, now))
}

// listSharing returns the routes that share a wildcard.
func listSharing(snap *reconcile.Snapshot, wildcard api.Ref) (routes []*api.Route) {
	for _, route := range routesByWildcard.List(snap, "", wildcard.Name) {
		if found, ok := findWildcard(snap, route); ok && found == wildcard {
			routes = append(routes, route)
		}
	}

	return routes
}

// newWildcardLoop returns the loop that orders and renews the wildcards of previews. Each plan of such a route enqueues
// its wildcard, so the loop needs to watch nothing else.
func (c *controller) newWildcardLoop() reconcile.Loop {
	return reconcile.Loop{
		Name:    "acme-previews",
		Watch:   []reconcile.Source{c.wildcards.Source()},
		Workers: 4,
		Reconcile: func(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
			// The loop that has enqueued the wildcard may have seen a later snapshot.
			if err := r.Refresh(ctx); err != nil || len(listSharing(r.Snapshot, r.Ref)) == 0 {
				return 0, err
			}

			s, err := c.observeWildcard(ctx, r.Snapshot, r.Ref)
			if err != nil {
				return 0, err
			}

			return c.newUpdate(r, s).follow(ctx, computePlan(s, api.Now()))
		},
	}
}

// observeWildcard returns the state of a wildcard, with the last requests of the routes that share it.
func (c *controller) observeWildcard(ctx context.Context, snap *reconcile.Snapshot, wildcard api.Ref) (state, error) {
	s, err := c.observe(ctx, newState(snap, forPreviews, &api.Route{
		Meta:      api.Meta{Namespace: wildcard.Namespace, Name: wildcard.Name},
		Effective: api.RouteSpec{Hosts: []string{wildcard.Name}},
	}))
	if err != nil {
		return s, err
	}

	var last api.RouteIntent
	for _, route := range listSharing(snap, wildcard) {
		last.Retry = pickLater(last.Retry, route.Status.Intent.Retry)
		last.Reissue = pickLater(last.Reissue, route.Status.Intent.Reissue)
	}

	s.Route.Status.Certificate = s.Record.Certificate
	s.Route.Status.Issuance = s.Record.Issuance
	s.adoptIntent(last)

	return s, nil
}

// writeWildcard stores the record of a wildcard, and enqueues the routes that share it.
func (u *update) writeWildcard(ctx context.Context, id string) error {
	// No route names this record, so only its time keeps it. It stays for the next preview even if there is none now.
	u.Record.KeepUntil = pickLater(api.Now().Add(acmeRetention), api.Deref(u.Record.Certificate).NotAfter)

	writeErr := u.vault.UpdateRecord(ctx, u.Route.Meta.Namespace, id, func(stored *routecert.Record) error {
		*stored = u.Record
		return nil
	})

	// A route that was created during the order has read the record before this write, and is not in the old snapshot.
	// The routes are also enqueued after an error, because the write may have happened.
	err := u.request.Refresh(ctx)
	if err == nil {
		u.previews.Enqueue(listRefs(listSharing(u.request.Snapshot, u.request.Ref))...)
	}

	return errors.Join(writeErr, err)
}
