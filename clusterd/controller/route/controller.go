// Package route issues and renews the certificates of routes, and reports their problems.
//
// The domain of a customer (domain.go) and the wildcard that previews share (wildcard.go) are each planned as a route
// with one host, so all have the same orders, backoff and renewal.
//
// Invariants:
//   - A route keeps its certificate until the next one is stored.
//   - An ACME order and its key are stored before the authority can issue the certificate. The next
//     leader continues that order, so no certificate is issued twice.
//   - A host that the authority refuses does not let the certificate of the other hosts expire.
//   - The backoff after failed orders is stored, so restarts do not shorten it.
//   - Previews and domains leave a part of the authority's rate limits to the other routes, see limit.go.
package route

import (
	"context"
	"fmt"
	"reflect"
	"slices"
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
	// WriteDomain is Write for a domain.
	WriteDomain(ctx context.Context, domain *api.Domain, id string, record *routecert.Record) error
	// UpdateRecord changes a record that belongs to no object in one transaction. It may call change several times.
	UpdateRecord(ctx context.Context, namespace, id string, change func(*routecert.Record) error) error
	RemoveUnused(ctx context.Context) error
}

const (
	// cleanupInterval is how soon the keys of deleted routes are removed.
	cleanupInterval = time.Minute
	// expiryInterval is how often the records are removed whose acmeRetention has ended.
	expiryInterval = time.Hour
	// acmeRetention is how long an ACME certificate outlives its route. Let's Encrypt issues five
	// certificates per week for the same hosts.
	acmeRetention = 7 * 24 * time.Hour
	// acmePeer is the name under which Request.Await limits concurrent calls. It stands for all that an ACME order
	// waits for: the authority, name servers and edges.
	acmePeer = "acme"
	// visitorPeer is acmePeer for the orders that a visitor waits for. They do not queue behind the renewals of other
	// domains, or behind retries, each of which can wait many seconds for a dead address.
	visitorPeer = "acme for visitors"
)

var routesByService = reconcile.NewIndex(api.Routes, func(r *api.Route) []string { return r.Effective.ServiceNames() })

type controller struct {
	vault    Vault
	accounts *accounts
	dns      *dns01.Solver
	log      hclog.Logger

	orders    ratelimit.Limiter[string] // by tenant
	questions ratelimit.Limiter[string] // by the UID of a domain
	pauses    pauses

	wildcards *reconcile.Trigger // enqueues a wildcard of previews
	previews  *reconcile.Trigger // enqueues the routes that share one
}

// NewLoops returns the controllers of routes. Routes with ACME have their own loop, so that a route that gives up ACME
// does not wait for its last order.
func NewLoops(vault Vault, log hclog.Logger) []reconcile.Loop {
	c := &controller{
		vault:     vault,
		accounts:  &accounts{vault: vault, log: log.Named("acme")},
		dns:       dns01.NewSolver(vault, log.Named("dns01")),
		log:       log.Named("route"),
		wildcards: reconcile.NewTrigger(),
		previews:  reconcile.NewTrigger(),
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

	watchWithPreviews := append(slices.Clone(watch), c.previews.Source())

	return []reconcile.Loop{
		{Name: "route", Watch: watch, Workers: 4, Reconcile: c.reconcileIf(needsNoACME)},
		{Name: "acme", Watch: watchWithPreviews, Workers: 4, Reconcile: c.reconcileIf(needsACME)},
		c.newWildcardLoop(),
		c.newDomainLoop(),
		c.newTrustLoop(),
		newFailureLoop(),
		newCleanupLoop(vault),
		newDNSCleanupLoop(c.dns),
	}
}

// newCleanupLoop returns the loop that removes unused keys. A run reads all records, of which domains have thousands,
// so it is rare unless a route may have given up a key.
func newCleanupLoop(vault Vault) reconcile.Loop {
	var ranAt time.Time

	all := api.Routes.Ref("", "")
	selectID := func(r *api.Route) any { return api.Deref(r.Status.Certificate).ID }

	start := wait.NewSignal()
	start.Notify()

	return reconcile.Loop{
		Name: "certificate-cleanup",
		Watch: []reconcile.Source{
			reconcile.Signal(start, all),
			reconcile.OnChange(api.Routes, selectID, func(*reconcile.Snapshot, *api.Route) []api.Ref {
				return []api.Ref{all}
			}),
		},
		Reconcile: func(ctx context.Context, _ *reconcile.Request) (time.Duration, error) {
			if left := cleanupInterval - time.Since(ranAt); left > 0 {
				return left, nil
			}

			if err := vault.RemoveUnused(ctx); err != nil {
				return 0, err
			}

			ranAt = time.Now()

			return expiryInterval, nil
		},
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

		s, err := c.observe(ctx, newState(r.Snapshot, forRoute, api.Clone(route)))
		if err != nil || !isOwn(s) {
			return 0, err
		}

		if wildcard, ok := findWildcard(r.Snapshot, route); ok && !s.hasOwnCertificate(api.Now()) {
			shared, err := c.observeWildcard(ctx, r.Snapshot, wildcard)
			if err != nil {
				return 0, err
			}

			s.Wildcard = &shared
			c.wildcards.Enqueue(wildcard)
		}

		return c.newUpdate(r, s).follow(ctx, computePlan(s, api.Now()))
	}
}

// newState returns the part of a route's state that is in a snapshot. The caller must own route, which is changed.
func newState(snap *reconcile.Snapshot, of purpose, route *api.Route) state {
	settings := readSettings(snap)
	namespace := api.Deref(reconcile.Get(snap, api.Namespaces, "", route.Meta.Namespace))

	return state{
		Route:      route,
		Purpose:    of,
		PreviewOf:  namespace.Spec.PreviewOf,
		ACME:       settings,
		DNSSecrets: listDNSSecretVersions(snap, settings),
		IsPassive:  snap.IsPassive(),
	}
}

func readSettings(snap *reconcile.Snapshot) *api.ACME {
	return api.Deref(reconcile.Get(snap, api.Networks, "", api.NetworkName)).Effective.ACME
}

// observe returns a state with its private part.
func (c *controller) observe(ctx context.Context, s state) (_ state, err error) {
	namespace := s.Route.Meta.Namespace

	if name := api.Deref(s.Route.Effective.TLS).Secret; name != "" {
		s.Secret, err = c.vault.ReadSecret(ctx, namespace, name)
		if err != nil {
			return s, fmt.Errorf("read secret %s: %w", name, err)
		}
	}

	s.Record, err = c.vault.ReadRecord(ctx, namespace, s.computeID())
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

func (c *controller) newUpdate(r *reconcile.Request, s state) *update {
	return &update{controller: c, request: r, state: s, storedStatus: s.Route.Status, storedRecord: s.Record}
}

// follow takes the step of a plan. Each write enqueues the route again.
//
// The status changes in memory three times, and the later change wins: the plan sets Certificate and Issuance, the step
// may replace them, and save derives Reason and Message from the result.
func (u *update) follow(ctx context.Context, p plan) (requeueAfter time.Duration, err error) {
	// Intent has the times at which a user last asked for a retry or a new key. The Observed fields acknowledge them.
	status := &u.Route.Status
	status.ObservedGeneration = u.Route.Meta.Generation
	status.ObservedRetry = status.Intent.Retry
	status.Certificate = p.certificate
	status.Issuance = p.issuance

	switch p.step {
	case stepOrder:
		peer := acmePeer
		if u.isJustClaimed() {
			peer = visitorPeer
		}

		// An order saves its own result, and chooses when to retry.
		return reconcile.WithoutWorker(peer, u.orderIfCurrent)(ctx, u.request)
	case stepCheck:
		err = u.request.Await(ctx, acmePeer, func(ctx context.Context) error {
			u.checkRenewal(ctx)
			return nil
		})
	case stepSign:
		err = u.sign(ctx, u.install)
	case stepSignTemporary:
		err = u.sign(ctx, u.installTemporary)
	case stepCopy:
		err = u.copySecret()
	case stepShare:
		err = u.install(u.Wildcard.Record.Pair, u.listHosts())
	}

	if err != nil {
		return 0, err
	}

	return computeDelay(p.wakeAt), u.save(ctx)
}

// computeDelay returns the time after which a loop plans again. It is 0, which means never, only for the zero time.
func computeDelay(wakeAt time.Time) time.Duration {
	if wakeAt.IsZero() {
		return 0
	}

	return max(time.Millisecond, wakeAt.Sub(api.Now()))
}

// orderIfCurrent orders a certificate, unless the route or the settings have changed while it waited behind other
// orders. That change starts the next plan.
func (u *update) orderIfCurrent(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	if err := r.Refresh(ctx); err != nil {
		return 0, err
	}

	isChanged := u.Purpose != forPreviews && r.Snapshot.RequireUnchanged(r.Ref).Revision != u.Route.Meta.Revision
	if isChanged || !reflect.DeepEqual(readSettings(r.Snapshot), u.ACME) {
		return 0, nil
	}

	if u.Purpose == forDomain {
		return u.orderForDomain(ctx)
	}

	return u.order(ctx)
}

// sign passes a new certificate from the cluster's own authority to install.
func (u *update) sign(ctx context.Context, install func(pair api.KeyPair, hosts []string) error) error {
	authority, err := u.vault.ReadAuthority(ctx)
	if err != nil {
		return fmt.Errorf("read the certificate authority of routes: %w", err)
	}

	pair, err := routecert.Sign(authority, u.listHosts(), api.Now())
	if err != nil {
		return fmt.Errorf("sign a certificate: %w", err)
	}

	return install(pair, u.listHosts())
}

// copySecret makes the certificate in tls.secret that of the route.
func (u *update) copySecret() error {
	pair, _, err := routecert.ReadSecret(u.Secret, u.listHosts(), api.Now())
	if err != nil {
		return err
	}

	return u.install(pair, u.listHosts())
}

// installTemporary lets the edges serve pair until the first order succeeds. The issuance goes on.
func (u *update) installTemporary(pair api.KeyPair, hosts []string) error {
	c, err := routecert.Check(pair, hosts, api.Now())
	if err != nil {
		return err
	}

	c.ID = u.computeID()
	c.Issuer = api.IssuerCluster
	c.Temporary = true
	c.RenewAt = time.Time{} // it is always due, also for a leader of an older version

	u.Record.Pair = pair
	u.Record.Certificate = c
	u.Route.Status.Certificate = c

	return nil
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

	// A user repairs a chain without changing its first certificate, and so its fingerprint.
	if c.Issuer == api.IssuerSecret {
		c.ChainHash = hash(pair.Chain)
	}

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

	switch u.Purpose {
	case forRoute:
		status.Reason, status.Message = u.findProblem()
	case forDomain:
		u.Record.ObservedReissue = status.ObservedReissue
	case forPreviews:
		u.Record.ObservedReissue = status.ObservedReissue
		u.Record.Issuance = status.Issuance
	}

	// The edges need the responses to HTTP-01 challenges only while an order is in progress.
	if api.Deref(status.Issuance).Reason != api.ReasonIssuing {
		status.Challenges = nil
	}

	// Writing a record that the route starts to use prevents its concurrent removal.
	startsUse := api.Deref(status.Certificate).ID == id && api.Deref(u.storedStatus.Certificate).ID != id

	var record *routecert.Record // nil: write only the status
	if startsUse || !reflect.DeepEqual(u.Record, u.storedRecord) {
		record = &u.Record
		if u.isRecordCostly() {
			record.KeepUntil = api.Now().Add(acmeRetention)
		}
	} else if reflect.DeepEqual(*status, u.storedStatus) {
		return nil
	}

	var err error

	switch u.Purpose {
	case forRoute:
		err = u.writeRoute(ctx, id, record)
	case forDomain:
		err = u.writeDomain(ctx, id, record)
	case forPreviews:
		err = u.writeWildcard(ctx, id)
	}

	if err != nil {
		return fmt.Errorf("store the status and the certificate: %w", err)
	}

	u.storedStatus = *status
	u.storedRecord = u.Record

	return nil
}

// isRecordCostly reports whether the record has anything that counts towards a limit of ACME orders, and so must
// outlive its route. A temporary certificate or the copy of a wildcard does not: nothing bounds how many of them a team
// causes by changing a host, so they could fill the store.
func (s state) isRecordCostly() bool {
	r := s.Record
	hasOrdered := r.Certificate.IsIssued() || r.Order.URL != "" || !r.LimitedUntil.IsZero() || len(r.Charged) > 0

	return hasOrdered && s.selectIssuer() == api.IssuerACME && s.Wildcard == nil
}

// writeRoute stores the status of a route, and the record unless it is nil.
func (u *update) writeRoute(ctx context.Context, id string, record *routecert.Record) error {
	err := u.vault.Write(ctx, u.Route, id, record)
	u.request.RecordWrite(u.Route.Meta.Revision, err) // by itself, the loop sees only writes through its client

	if err == nil {
		batch.RecordEvents(ctx, u.request, u.Route.Ref(), listEvents(u.storedStatus, u.Route.Status))
	}

	return err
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
	if c := current.Certificate; c.IsIssued() && c.Fingerprint != api.Deref(previous.Certificate).Fingerprint {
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
