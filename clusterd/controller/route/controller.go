// Package route issues and renews the certificates of routes, and reports their problems.
//
// Invariants:
//   - A route keeps its certificate until the next one is stored.
//   - An ACME order and its key are stored before the authority can issue the certificate. The next
//     leader continues that order, so no certificate is issued twice.
//   - A host that fails its validation does not let the certificate of the other hosts expire.
//   - The backoff after failed orders is stored, so restarts do not shorten it.
package route

import (
	"context"
	"fmt"
	"reflect"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/route/dns01"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/ratelimit"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// Vault stores private keys. It is not part of the API, so that no token can be allowed to use it.
// A record is the private state of one certificate: its key pair and its open ACME order.
type Vault interface {
	dns01.Store

	ReadAuthority(ctx context.Context) (api.KeyPair, error)
	ReadAccountKey(ctx context.Context, id string) (string, error)
	ReadTrustStatus(ctx context.Context, route *api.Route) (api.TrustStatus, error)
	ReadRecord(ctx context.Context, namespace, id string) (routecert.Record, error)
	// Write stores the status of a route with a record, if the route still has its revision. It
	// sets the new revision in route.
	Write(ctx context.Context, route *api.Route, id string, record *routecert.Record) error
	RemoveUnused(ctx context.Context) error
}

const (
	// cleanupInterval is how often the keys of deleted routes are removed.
	cleanupInterval = time.Minute
	// acmeRetention is how long an ACME certificate outlives its route. Let's Encrypt issues five
	// certificates per week for the same hosts.
	acmeRetention = 7 * 24 * time.Hour
	// acmePeer is the name under which Request.Await limits concurrent calls. It stands for all that an ACME order
	// waits for: the authority, name servers and edges.
	acmePeer = "acme"
)

var routesByService = reconcile.NewIndex(api.Routes, func(r *api.Route) []string { return r.Effective.ServiceNames() })

type controller struct {
	vault    Vault
	accounts *accounts
	dns      *dns01.Solver
	orders   ratelimit.Limiter[string] // by namespace
	log      hclog.Logger
}

// NewLoops returns the controllers of routes. Routes with ACME have their own loop, so that a route that gives up ACME
// does not wait for its last order.
func NewLoops(vault Vault, log hclog.Logger) []reconcile.Loop {
	c := &controller{
		vault:    vault,
		accounts: &accounts{vault: vault},
		dns:      dns01.NewSolver(vault, log.Named("dns01")),
		log:      log.Named("route"),
	}

	watch := []reconcile.Source{
		reconcile.Each(api.Routes),
		reconcile.OnActivation(api.Routes),
		reconcile.OnChange(api.Networks, selectOfNetwork, func(snap *reconcile.Snapshot, _ *api.Network) []api.Ref {
			return listRefs(reconcile.List(snap, api.Routes, ""))
		}),
		reconcile.OnChange(api.Services, selectOfService, func(snap *reconcile.Snapshot, s *api.Service) []api.Ref {
			return listRefs(routesByService.List(snap, s.Meta.Namespace, s.Meta.Name))
		}),
		reconcile.On(api.Secrets, func(snap *reconcile.Snapshot, s *api.Secret) []api.Ref {
			// Routes of any namespace may need the credentials of a DNS zone for their DNS-01 challenges.
			if isDNSSecret(reconcile.Get(snap, api.Networks, "", api.NetworkName), s) {
				return listRefs(reconcile.List(snap, api.Routes, ""))
			}

			return listRefs(workload.RoutesByContent.List(snap, s.Meta.Namespace, "secret/"+s.Meta.Name))
		}),
	}

	// The cleanup watches no objects. This starts its first run, and each run schedules the next.
	start := wait.NewSignal()
	start.Notify()

	return []reconcile.Loop{
		{Name: "route", Watch: watch, Workers: 4, Reconcile: c.reconcileIf(needsNoACME)},
		{Name: "acme", Watch: watch, Workers: 4, Reconcile: c.reconcileIf(needsACME)},
		c.newTrustLoop(),
		newFailureLoop(),
		{
			Name:  "certificate-cleanup",
			Watch: []reconcile.Source{reconcile.Signal(start, api.Routes.Ref("", ""))},
			Reconcile: func(ctx context.Context, _ *reconcile.Request) (time.Duration, error) {
				return cleanupInterval, vault.RemoveUnused(ctx)
			},
		},
		newDNSCleanupLoop(c.dns),
	}
}

func selectOfNetwork(n *api.Network) any { return n.Effective }

// selectOfService leaves out how many endpoints a service has, which each step of a rollout changes.
func selectOfService(s *api.Service) any {
	status := s.Status
	status.Endpoints = min(status.Endpoints, 1)

	return []any{s.Meta.Generation, s.Effective, status}
}

func needsACME(s state) bool   { return s.selectIssuer() == api.IssuerACME }
func needsNoACME(s state) bool { return !needsACME(s) }

func listRefs(routes []*api.Route) []api.Ref { return reconcile.ListRefs(api.Routes, routes...) }

// reconcileIf returns the function of a loop that handles only the routes for which isOwn returns true.
func (c *controller) reconcileIf(isOwn func(state) bool) reconcile.Func {
	return func(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
		route := reconcile.Get(r.Snapshot, api.Routes, r.Ref.Namespace, r.Ref.Name)
		if route == nil {
			return 0, nil
		}

		s, err := c.observe(ctx, r.Snapshot, route)
		if err != nil || !isOwn(s) {
			return 0, err
		}

		return c.reconcile(ctx, r, s)
	}
}

// reconcile takes the next step for a route. Each write enqueues the route again.
//
// The status changes in memory three times, and the later change wins: the plan sets Certificate and Issuance, the step
// may replace them, and save derives Reason and Message from the result. s and u share the same route.
func (c *controller) reconcile(
	ctx context.Context, r *reconcile.Request, s state,
) (requeueAfter time.Duration, err error) {
	now := api.Now()
	p := computePlan(s, now)
	u := &update{controller: c, request: r, state: s, storedStatus: s.Route.Status, storedRecord: s.Record}

	// Intent has the times at which a user last asked for a retry or a new key. The Observed fields acknowledge them.
	status := &s.Route.Status
	status.ObservedGeneration = s.Route.Meta.Generation
	status.ObservedRetry = status.Intent.Retry
	status.Certificate = p.certificate
	status.Issuance = p.issuance

	switch p.step {
	case stepOrder:
		// An order saves its own result, and chooses when to retry.
		return reconcile.WithoutWorker(acmePeer, u.orderIfCurrent)(ctx, r)
	case stepCheck:
		err = r.Await(ctx, acmePeer, func(ctx context.Context) error {
			u.checkRenewal(ctx)
			return nil
		})
	case stepSign:
		err = u.sign(ctx)
	case stepCopy:
		err = u.install(routecert.FromSecret(s.Secret), s.listHosts())
	}

	if err != nil {
		return 0, err
	}

	return max(0, p.wakeAt.Sub(now)), u.save(ctx)
}

// observe returns the state of a route, with a copy of it that the caller may change.
func (c *controller) observe(ctx context.Context, snap *reconcile.Snapshot, route *api.Route) (s state, err error) {
	s.Route = api.Clone(route)
	s.ACME = api.Deref(reconcile.Get(snap, api.Networks, "", api.NetworkName)).Effective.ACME
	s.IsPassive = snap.IsPassive()
	s.DNSSecrets = listDNSSecretVersions(snap, s.ACME)

	if name := api.Deref(s.Route.Effective.TLS).Secret; name != "" {
		s.Secret, err = c.vault.ReadSecret(ctx, route.Meta.Namespace, name)
		if err != nil {
			return s, fmt.Errorf("read secret %s: %w", name, err)
		}
	}

	s.Record, err = c.vault.ReadRecord(ctx, route.Meta.Namespace, s.computeID())
	if err != nil {
		return s, fmt.Errorf("read the stored certificate: %w", err)
	}

	return s, nil
}

// update changes the status and the record of one route in memory, until save writes them.
type update struct {
	*controller
	state

	request      *reconcile.Request
	storedStatus api.RouteStatus  // status as last read or written; save skips equal writes
	storedRecord routecert.Record // record as last read or written
}

// orderIfCurrent orders a certificate, unless the route or the settings have changed while it waited behind other
// orders. That change starts the next plan.
func (u *update) orderIfCurrent(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	if err := r.Refresh(ctx); err != nil {
		return 0, err
	}

	settings := api.Deref(reconcile.Get(r.Snapshot, api.Networks, "", api.NetworkName)).Effective.ACME
	if r.Snapshot.RequireUnchanged(r.Ref).Revision != u.Route.Meta.Revision || !reflect.DeepEqual(settings, u.ACME) {
		return 0, nil
	}

	return u.order(ctx)
}

// sign installs a certificate from the cluster's own authority.
func (u *update) sign(ctx context.Context) error {
	authority, err := u.vault.ReadAuthority(ctx)
	if err != nil {
		return fmt.Errorf("read the certificate authority of routes: %w", err)
	}

	pair, err := routecert.Sign(authority, u.listHosts(), api.Now())
	if err != nil {
		return fmt.Errorf("sign a certificate: %w", err)
	}

	return u.install(pair, u.listHosts())
}

// install makes pair the certificate of the route. It must be valid for hosts.
func (u *update) install(pair api.KeyPair, hosts []string) error {
	now := api.Now()

	c, err := routecert.Check(pair, hosts, now)
	if err != nil {
		return err
	}

	c.ID = u.computeID()
	c.Issuer = u.selectIssuer()
	c.Missing = listOthers(u.listHosts(), hosts)

	// Only the user can renew a certificate from a secret, so it gets no time of renewal.
	halfway := now.Add(c.NotAfter.Sub(now) / 2)
	if c.Issuer == api.IssuerSecret {
		c.RenewAt = time.Time{}
	} else if c.RenewAt.Before(halfway) {
		c.RenewAt = halfway // a backdated certificate would be renewed in a loop
	}

	u.Record = routecert.Record{Pair: pair, Certificate: c}
	u.Route.Status.Certificate = c
	u.Route.Status.Issuance = nil
	u.Route.Status.ObservedReissue = u.Route.Status.Intent.Reissue

	return nil
}

// save writes the status and the record, if they have changed.
func (u *update) save(ctx context.Context) error {
	status := &u.Route.Status
	id := u.computeID()

	status.Reason, status.Message = u.findProblem()

	// The edges need the responses to HTTP-01 challenges only while an order is in progress.
	if api.Deref(status.Issuance).Reason != api.ReasonIssuing {
		status.Challenges = nil
	}

	// Writing a record that the route starts to use prevents its concurrent removal.
	startsUse := api.Deref(status.Certificate).ID == id && api.Deref(u.storedStatus.Certificate).ID != id

	var record *routecert.Record // nil: write only the status
	if startsUse || !reflect.DeepEqual(u.Record, u.storedRecord) {
		record = &u.Record
		if u.selectIssuer() == api.IssuerACME {
			record.KeepUntil = api.Now().Add(acmeRetention)
		}
	} else if reflect.DeepEqual(*status, u.storedStatus) {
		return nil
	}

	err := u.vault.Write(ctx, u.Route, id, record)
	u.request.RecordWrite(u.Route.Meta.Revision, err) // by itself, the loop sees only writes through its client

	if err != nil {
		return fmt.Errorf("store the status and the certificate: %w", err)
	}

	batch.RecordEvents(ctx, u.request, u.Route.Ref(), listEvents(u.storedStatus, *status))
	u.storedStatus = *status
	u.storedRecord = u.Record

	return nil
}

// findProblem returns the first problem of the certificate or the services.
func (u *update) findProblem() (api.Reason, string) {
	if i := u.Route.Status.Issuance; i != nil {
		return i.Reason, i.Message
	}

	if trust := u.Route.Status.Trust; trust.Reason != "" {
		return trust.Reason, trust.Message
	}

	services := map[string]*api.Service{}
	for _, name := range u.Route.Effective.ServiceNames() {
		services[name] = reconcile.Get(u.request.Snapshot, api.Services, u.Route.Meta.Namespace, name)
	}

	if problems := explain.FindServiceProblems(u.Route, services); len(problems) > 0 {
		return problems[0].Reason, problems[0].Message
	}

	if message := explain.DescribeSleep(u.Route, services); message != "" {
		return api.ReasonSleeping, message
	}

	return "", ""
}

// listEvents returns the events of a change of the status.
func listEvents(previous, current api.RouteStatus) (events []api.Event) {
	if c := current.Certificate; c != nil && c.Fingerprint != api.Deref(previous.Certificate).Fingerprint {
		events = append(events, api.Event{
			Reason: api.ReasonCertificateInstalled,
			Message: fmt.Sprintf("certificate %.12s (%s) is valid until %s",
				c.Fingerprint, c.Issuer, c.NotAfter.Format(time.RFC3339)),
		})
	}

	if i := current.Issuance; i != nil && i.Reason != api.Deref(previous.Issuance).Reason {
		events = append(events, api.Event{Reason: i.Reason, Message: i.Message, Warning: i.Reason != api.ReasonIssuing})
	}

	return events
}
