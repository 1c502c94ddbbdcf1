package route

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/route/dns01"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/ratelimit"
)

// A domain is a host that the app of a route has claimed. It gets its certificate like a route, as long as the app
// claims it. Nothing about a domain is written to its route, and it has no events: its failures are a customer's.

const (
	// domainWorkers is the number of orders that the domains of a tenant have at the same time. Each polls four times a
	// second, and Let's Encrypt accepts 250 such requests per second from one address.
	domainWorkers = 32
	// claimValidity is how long the answer counts for which an edge has created a domain. It is shorter than the first
	// backoff, so only the first order goes without a question.
	claimValidity = 30 * time.Second

	// lookupInterval is how often the addresses of a host are looked up while its orders fail.
	lookupInterval = 5 * time.Minute
	// minAttemptGap keeps the attempts after changes of DNS below five failed validations per hour.
	minAttemptGap = 15 * time.Minute
	// maxEarlyAttempts bounds the orders for a host whose addresses change all the time, such as one at a CDN.
	maxEarlyAttempts = 5
)

// The app is asked for each domain once a day. If the quota is full, a new claim can replace an unclaimed domain, so
// that must be known long before the renewal.
const (
	questionInterval = 24 * time.Hour
	// questionSpread is the part of the day with all questions. In the rest, they do not wake a sleeping app.
	questionSpread = time.Hour
	// questionWindow is how late a question may be. After that it is skipped, so a new leader does not ask them all.
	questionWindow = 10 * time.Minute
)

// computeQuestionAge returns how long ago the last daily question about a domain became due.
func computeQuestionAge(createdAt, now time.Time) time.Duration {
	offset := createdAt.Sub(createdAt.Truncate(questionSpread))
	shifted := now.Add(-offset)

	return shifted.Sub(shifted.Truncate(questionInterval))
}

// newDomainLoop returns the loop of domains. It watches only what changes their certificates, so a release of the app
// or a change of the route's rules costs it nothing.
func (c *controller) newDomainLoop() reconcile.Loop {
	selectOfRoute := func(r *api.Route) any {
		return []any{r.Effective.OnDemand, api.Deref(r.Effective.TLS).Issuer, r.Status.Intent}
	}
	selectSettings := func(n *api.Network) any { return n.Effective.ACME }

	return reconcile.Loop{
		Name:    "domain",
		Workers: domainWorkers,
		Watch: []reconcile.Source{
			reconcile.Each(api.Domains),
			reconcile.OnActivation(api.Domains),
			reconcile.OnChange(api.Routes, selectOfRoute, func(snap *reconcile.Snapshot, r *api.Route) []api.Ref {
				domains := reconcile.By(snap, api.Domains, "route", r.Meta.Namespace, r.Meta.Name)
				return reconcile.ListRefs(api.Domains, domains...)
			}),
			reconcile.OnChange(api.Networks, selectSettings, func(snap *reconcile.Snapshot, _ *api.Network) []api.Ref {
				return reconcile.ListRefs(api.Domains, reconcile.List(snap, api.Domains, "")...)
			}),
		},
		Reconcile: c.reconcileDomain,
	}
}

func (c *controller) reconcileDomain(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	domain := reconcile.Get(r.Snapshot, api.Domains, r.Ref.Namespace, r.Ref.Name)
	route := reconcile.Get(r.Snapshot, api.Routes, r.Ref.Namespace, api.Deref(domain).Spec.Route)

	if domain == nil || api.Deref(route).Effective.OnDemand == "" { // it only reserves its host
		return 0, nil
	}

	s, err := c.observeDomain(ctx, r.Snapshot, domain, route)
	if err != nil {
		return 0, err
	}

	u := c.newUpdate(r, s)

	nextLookup, err := u.endBackoffIfMoved(ctx)
	if err != nil {
		return 0, err
	}

	p := computePlan(u.state, api.Now())

	questionAge := computeQuestionAge(domain.Meta.CreatedAt, api.Now())
	oncePerWindow := ratelimit.Rate{Burst: 1, Interval: questionWindow}
	isDaily := questionAge < questionWindow && c.questions.Take(domain.Meta.UID, oncePerWindow, 1)
	isLastChance := u.isUnclaimed() && !u.hasValidCertificate()
	isDue := isDaily || isLastChance || p.step == stepSign

	// An order asks for itself, because it may wait long for its turn.
	isAskedLater := p.step == stepOrder && !u.isUnclaimed()

	if isDue && !isAskedLater && !u.isJustClaimed() {
		err := r.Await(ctx, "edges", func(ctx context.Context) error {
			u.askApp(ctx)
			return nil
		})
		if err != nil {
			return 0, err
		}
	}

	var next time.Duration
	if u.isUnclaimed() {
		next, err = u.letExpire(ctx)
	} else {
		next, err = u.follow(ctx, p)
	}

	return pickSoonest(next, nextLookup, questionInterval-questionAge), err
}

// pickSoonest returns the shortest of the delays that are not 0. There must be one.
func pickSoonest(delays ...time.Duration) time.Duration {
	return slices.Min(slices.DeleteFunc(delays, func(d time.Duration) bool { return d == 0 }))
}

// observeDomain returns the state of a domain as that of a route with its host. The reason of that route says whether
// the domain is unclaimed.
func (c *controller) observeDomain(
	ctx context.Context, snap *reconcile.Snapshot, domain *api.Domain, route *api.Route,
) (state, error) {
	asRoute := &api.Route{
		Meta: domain.Meta,
		Effective: api.RouteSpec{
			Hosts: []string{domain.Spec.Host},
			TLS:   &api.RouteTLS{Issuer: api.Deref(route.Effective.TLS).Issuer},
		},
		Status: api.RouteStatus{
			ObservedGeneration: domain.Meta.Generation,
			Certificate:        domain.Status.Certificate,
			Issuance:           domain.Status.Issuance,
			Challenges:         domain.Status.Challenges,
		},
	}
	if domain.Status.Unclaimed {
		asRoute.Status.Reason = api.ReasonUnclaimed
	}

	s, err := c.observe(ctx, newState(snap, forDomain, asRoute))
	if err != nil {
		return s, err
	}

	s.Domain = domain.Spec
	s.DNSSecrets = nil // a domain has no DNS-01 challenges, so new credentials must not end its backoff
	s.PausedUntil = c.pauses.findEnd(s)
	s.adoptIntent(route.Status.Intent)

	return s, nil
}

// writeDomain stores the status of a domain, and the record unless it is nil.
func (u *update) writeDomain(ctx context.Context, id string, record *routecert.Record) error {
	status := u.Route.Status
	domain := &api.Domain{
		Meta: u.Route.Meta,
		Spec: u.Domain,
		Status: api.DomainStatus{
			Certificate: status.Certificate,
			Issuance:    status.Issuance,
			Challenges:  status.Challenges,
			Unclaimed:   u.isUnclaimed(),
		},
	}

	err := u.vault.WriteDomain(ctx, domain, id, record)
	u.request.RecordWrite(domain.Meta.Revision, err)
	u.Route.Meta.Revision = domain.Meta.Revision

	return err
}

func (s state) isUnclaimed() bool { return s.Route.Status.Reason == api.ReasonUnclaimed }

// isJustClaimed reports whether s is a domain that an edge has just created, so that its first visitor is waiting.
func (s state) isJustClaimed() bool {
	return s.Purpose == forDomain && clock.Since(s.Route.Meta.CreatedAt, api.Now()) < claimValidity
}

func (s state) hasValidCertificate() bool {
	served := s.Route.Status.Certificate
	return served.IsIssued() && api.Now().Before(served.NotAfter)
}

// askApp asks whether the app still claims a domain. Without an answer, the last one holds.
func (u *update) askApp(ctx context.Context) {
	answer, err := u.request.Client.AskDomain(ctx, u.Route.Meta.Namespace, u.Domain.Route, u.Domain.Host)

	switch {
	case err != nil:
		u.log.Debug("no answer about a domain", "ref", u.request.Ref, "error", err)
	case answer.Claimed:
		u.Route.Status.Reason = ""
	default:
		u.Route.Status.Reason = api.ReasonUnclaimed
	}
}

// letExpire removes an unclaimed domain once it has no valid certificate. Until then the edges serve it, so that a bad
// release that answers 404 does not take all customers down.
func (u *update) letExpire(ctx context.Context) (requeueAfter time.Duration, err error) {
	if u.hasValidCertificate() {
		u.Route.Status.Issuance = nil
		return computeDelay(u.Route.Status.Certificate.NotAfter), u.save(ctx)
	}

	if delay := u.request.Doubt().Delay(acmeRetention); delay > 0 && u.Route.Status.Certificate.IsIssued() {
		u.Route.Status.Issuance = nil
		return delay, u.save(ctx)
	}

	if err := batch.Apply(ctx, u.request, []batch.Write{batch.Delete(u.request.Ref, u.Route.Meta.UID)}); err != nil {
		return 0, fmt.Errorf("remove the unclaimed domain: %w", err)
	}

	return 0, nil
}

// orderForDomain orders the certificate of a domain, if the authority and the app still agree.
func (u *update) orderForDomain(ctx context.Context) (requeueAfter time.Duration, err error) {
	// Another order has met a rate limit while this one waited. The next plan reports the pause.
	if clock.IsWaiting(u.pauses.findEnd(u.state), acmeRetention, api.Now()) {
		return time.Millisecond, nil
	}

	if u.isJustClaimed() {
		return u.order(ctx)
	}

	u.askApp(ctx)

	if u.isUnclaimed() {
		return u.letExpire(ctx)
	}

	// The lookup precedes the order. After it, it could see a correction that the authority has missed.
	if u.Route.Status.Issuance.Failures > 0 {
		u.Record.Attempt.At = api.Now()
		u.Record.Attempt.Addresses = u.hashAddresses(ctx)
	}

	return u.order(ctx)
}

// endBackoffIfMoved ends the backoff of a domain whose addresses have changed since its last order, because the
// customer may have corrected them. It returns when to look again, or 0. The leader may see other records than the
// authority, so it does not judge them.
func (u *update) endBackoffIfMoved(ctx context.Context) (nextLookup time.Duration, err error) {
	now := api.Now()
	issuance := api.Deref(u.Route.Status.Issuance)
	last := u.Record.Attempt

	ofDNS := []api.Reason{
		api.ReasonHostUnresolved, api.ReasonHostUnreachable, api.ReasonHostElsewhere, api.ReasonChallengeRedirected,
	}
	isWaiting := slices.Contains(ofDNS, issuance.Reason) && now.Before(issuance.RetryAt)

	if !isWaiting || u.ACME == nil || last.At.IsZero() || last.Early >= maxEarlyAttempts {
		return 0, nil
	}

	if left := minAttemptGap - clock.Since(last.At, now); left > 0 {
		return left, nil
	}

	var addresses string

	err = u.request.Await(ctx, "dns", func(ctx context.Context) error {
		addresses = u.hashAddresses(ctx)
		return nil
	})

	if addresses != "" && addresses != last.Addresses {
		issuance.RetryAt = now
		u.Route.Status.Issuance = &issuance
		u.Record.Attempt.Early++
	}

	return lookupInterval, err
}

// hashAddresses returns a hash of the addresses of a domain, or "" if they are unknown.
func (u *update) hashAddresses(ctx context.Context) string {
	addresses, err := dns01.LookUpAddresses(ctx, u.ACME.Resolvers, u.Domain.Host)
	if err != nil {
		return ""
	}

	return hash(addresses...)
}
