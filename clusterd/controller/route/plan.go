package route

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// This file decides, without side effects, what a route's certificate needs next. The route's status describes the
// certificate that is served now. A record is the private, stored state of the one that the route needs, with its key.
// An order is a request for a certificate at an ACME authority. The ACME settings are in the cluster's api.Network.

// purpose says who gets a certificate, and so where its status is stored.
type purpose int

const (
	forRoute    purpose = iota
	forDomain           // a host that the app of a route has claimed
	forPreviews         // a wildcard that the previews of a template share
)

// state is the observed state of one route.
type state struct {
	// Route is a stored object only forRoute. Otherwise it is made up, with the one host and its status.
	Route     *api.Route
	Purpose   purpose
	PreviewOf string // template of the route's namespace, or ""

	ACME   *api.ACME         // nil if the network has no account
	Record routecert.Record  // of the certificate that the route needs
	Secret map[string]string // values of tls.secret; nil if it does not exist

	DNSSecrets []string // versions of the secrets in acme.dns, sorted
	IsPassive  bool     // this cluster is a restored copy, whose original may still use the ACME account and DNS

	Domain      api.DomainSpec // set forDomain
	Wildcard    *state         // of the certificate that the route shares with other previews, or nil
	Retry       time.Time      // last retry of the real routes behind a made-up one
	PausedUntil time.Time      // end of a rate limit that the order of another domain has met
}

// getTenant returns the namespace to which orders are charged. A pipeline can create any number of previews, so they
// count as their template.
func (s state) getTenant() string { return cmp.Or(s.PreviewOf, s.Route.Meta.Namespace) }

// adoptIntent applies the requests of a real route's users to a made-up one. Call it once s has its record.
func (s *state) adoptIntent(intent api.RouteIntent) {
	s.Retry = intent.Retry

	// The later time counts, because the route that made the last request may have been deleted since.
	status := &s.Route.Status
	status.Intent.Reissue = pickLater(intent.Reissue, s.Record.ObservedReissue)
	status.ObservedReissue = s.Record.ObservedReissue

	if s.Record.Certificate == nil { // there is no key to replace
		status.ObservedReissue = status.Intent.Reissue
	}
}

func pickLater(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}

	return b
}

// selectIssuer returns the source of the route's certificate, or "" if it needs none.
func (s state) selectIssuer() string {
	spec := s.Route.Effective
	switch tls := api.Deref(spec.TLS); {
	case !spec.HasCertificate():
		return ""
	case tls.Secret != "":
		return api.IssuerSecret
	case tls.Issuer != "":
		return tls.Issuer
	// Admission refuses hosts that ACME cannot validate, but the route may be older than the ACME settings. It then
	// falls back to the cluster's authority.
	case s.ACME != nil && s.ACME.CheckHosts(spec.Hosts) == nil:
		return api.IssuerACME
	}

	return api.IssuerCluster
}

func (s state) listHosts() []string { return slices.Sorted(slices.Values(s.Route.Effective.Hosts)) }

// getRenewalTime returns when to replace a certificate of the route. It is the zero time if there is none,
// if a wrong clock has dated it in the future, or if a user has asked for a new key.
func (s state) getRenewalTime(c *api.Certificate, now time.Time) time.Time {
	status := s.Route.Status

	if routecert.IsPostdated(c, now) {
		return time.Time{}
	}

	// The time of a user's request serves as its ID. ObservedReissue is that of the last request that was handled.
	if asked := status.Intent.Reissue; !asked.IsZero() && !asked.Equal(status.ObservedReissue) {
		return time.Time{}
	}

	return api.Deref(c).RenewAt
}

// computeID returns the name of the certificate that the route needs. It does not depend on the
// route's name, so a route that is replaced or renamed finds the certificate of its predecessor.
func (s state) computeID() string {
	source := s.selectIssuer()
	if source == api.IssuerACME {
		source = api.Deref(s.ACME).Directory
	}

	// A route of the template may have the same wildcard, and the two must not write one record.
	if s.Purpose == forPreviews {
		source += " for previews"
	}

	return hash(append(s.listHosts(), source)...)
}

func hash(parts ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(parts, "\x00")))
	return hex.EncodeToString(sum[:16])
}

func hashAccount(a *api.ACME) string {
	return hash(a.Directory, a.Email, a.CACertificate, a.ExternalAccount.String())
}

// hashSettings returns a hash of everything with which the platform team can mend a failed order.
func (s state) hashSettings() string {
	parts := []string{hashAccount(s.ACME), fmt.Sprint(s.ACME.DNS, s.ACME.Resolvers, s.DNSSecrets)}

	// A retry is in the hash, and not acknowledged as by a real route, so that it writes only the domains that fail.
	if !s.Retry.IsZero() {
		parts = append(parts, s.Retry.UTC().Format(time.RFC3339Nano))
	}

	return hash(parts...)
}

// step is work that needs keys, random numbers or the network.
type step string

const (
	stepSign  step = "sign"  // issue a certificate with the cluster's authority
	stepCopy  step = "copy"  // store the certificate of the secret
	stepOrder step = "order" // start or continue an ACME order
	stepCheck step = "check" // ask the ACME authority when to renew
	stepShare step = "share" // store the wildcard certificate of the previews

	stepSignTemporary step = "sign temporary" // issue a certificate for the time until the first order succeeds
)

// plan has the certificate that a route serves, and the next step towards the one that it needs.
type plan struct {
	certificate *api.Certificate
	issuance    *api.Issuance // progress or failure of the next certificate, for the status; nil if there is none
	step        step          // empty if there is nothing to do
	wakeAt      time.Time     // when to plan again; zero for never
}

// computePlan returns the plan for a route. The route keeps the certificate in its status until the record has an
// unexpired one, with two exceptions:
//   - The record's copy of a secret may be outdated, so planSecret serves it only if it equals the secret.
//   - A certificate of a removed ACME account wins over the record, see hasOutlivedAccount.
func computePlan(s state, now time.Time) plan {
	p := plan{certificate: s.Route.Status.Certificate}
	issuer := s.selectIssuer()

	switch {
	case issuer == "":
		return plan{}
	case issuer == api.IssuerSecret:
		return planSecret(p, s, now)
	case issuer != api.IssuerACME && hasOutlivedAccount(s, now):
		return plan{certificate: p.certificate, wakeAt: p.certificate.RenewAt}
	}

	// The record may be from a replaced route with the same hosts. Reusing it spares the rate limit (decision 53).
	// A temporary one is left from earlier hosts of the route, and must not replace a trusted certificate.
	stored := s.Record.Certificate
	isWorse := !stored.IsIssued() && p.certificate.IsIssued()

	if stored != nil && now.Before(stored.NotAfter) && !isWorse {
		p.certificate = stored
	}

	switch {
	case s.Wildcard != nil:
		return planShared(p, s, now)
	case issuer == api.IssuerACME:
		return planTemporary(planACME(p, s, now), s, now)
	case now.Before(s.getRenewalTime(stored, now)):
		p.wakeAt = stored.RenewAt
	default:
		p.step = stepSign
	}

	return p
}

// hasOutlivedAccount reports whether a route without an issuer has a good certificate from an ACME
// account that was removed. The route keeps that certificate until its renewal, because browsers would not trust one
// of the cluster's authority. So replacing the api.Network breaks no browser.
func hasOutlivedAccount(s state, now time.Time) bool {
	c := api.Deref(s.Route.Status.Certificate)
	hadDefaultIssuer := api.Deref(s.Route.Effective.TLS).Issuer == "" && c.Issuer == api.IssuerACME

	// Missing has the hosts that the certificate omits because their validation failed. They are no change of the
	// route.
	isForTheseHosts := slices.Equal(c.Hosts, listOthers(s.listHosts(), c.Missing))

	return hadDefaultIssuer && now.Before(s.getRenewalTime(&c, now)) && isForTheseHosts
}

func planSecret(p plan, s state, now time.Time) plan {
	name := s.Route.Effective.TLS.Secret
	pair, checked, err := routecert.ReadSecret(s.Secret, s.listHosts(), now)

	switch {
	case s.Secret == nil:
		p.issuance = &api.Issuance{
			Reason:  api.ReasonMissingSecret,
			Message: api.DescribeMissingSecret("tls.secret"),
		}
	case err != nil:
		p.issuance = &api.Issuance{
			Reason:  api.ReasonCertificateInvalid,
			Message: fmt.Sprintf("secret %s cannot be used: %s", name, err),
		}
		p.wakeAt = now.Add(time.Minute) // it may not be valid yet
	case pair != s.Record.Pair:
		p.step = stepCopy
	default:
		p.certificate = s.Record.Certificate
		p.wakeAt = checked.NotAfter
	}

	return p
}

// planTemporary precedes the plan for a first order by a certificate of the cluster's authority. A CDN may redirect the
// challenge to HTTPS, which needs some certificate. The ACME authority and most CDNs accept any there.
func planTemporary(p plan, s state, now time.Time) plan {
	served := api.Deref(p.certificate)
	isUsable := served.ID == s.computeID() && now.Before(served.NotAfter) && !routecert.IsPostdated(&served, now)
	isOrdering := p.step == stepOrder || api.Deref(p.issuance).Account != ""

	if isOrdering && s.Purpose != forPreviews && !p.certificate.IsIssued() && !isUsable {
		p.step = stepSignTemporary
	}

	return p
}

// planShared returns the plan for a preview, which orders nothing. It copies the certificate of its wildcard, and
// reports the progress of that one.
func planShared(p plan, s state, now time.Time) plan {
	shared := s.Wildcard.Record

	p.issuance = computePlan(*s.Wildcard, now).issuance
	if now.Before(api.Deref(shared.Certificate).NotAfter) && shared.Pair != s.Record.Pair {
		p.step = stepShare
	}

	// The preview may have stopped sharing by then, and must then renew its copy itself.
	if renewAt := api.Deref(p.certificate).RenewAt; now.Before(renewAt) {
		p.wakeAt = renewAt
	}

	return p
}

func planACME(p plan, s state, now time.Time) plan {
	if s.ACME == nil {
		p.issuance = &api.Issuance{Reason: api.ReasonNoACMEAccount, Message: "the network has no ACME account"}
		return p
	}

	if err := s.ACME.CheckHosts(s.listHosts()); err != nil {
		p.issuance = &api.Issuance{Reason: api.ReasonNoDNSZone, Message: err.Error()}
		return p
	}

	status := s.Route.Status

	renewAt := s.getRenewalTime(s.Record.Certificate, now)
	// A certificate that lacks hosts is always due, and only the backoff delays the next order. See partial.go.
	if len(api.Deref(s.Record.Certificate).Missing) > 0 {
		renewAt = time.Time{}
	}

	// last has the backoff of failed orders, and in Account the hash of their settings. Other settings end the backoff.
	// So does a new spec or a user's retry, either of which makes IsRouteObserved false.
	last := api.Deref(status.Issuance)
	settingsHash := s.hashSettings()
	if !api.IsRouteObserved(s.Route) || last.Account != settingsHash {
		last = api.Issuance{} // the user may have fixed the cause
	}

	isRetried := !status.ObservedRetry.Equal(status.Intent.Retry)

	switch {
	case s.IsPassive && now.Before(renewAt):
		p.wakeAt = renewAt
	case s.IsPassive:
		p.issuance = &api.Issuance{
			Reason:  api.ReasonClusterPassive,
			Message: api.DescribePassive("orders no certificates"),
		}
	case now.Before(renewAt) && clock.IsWaiting(s.Record.CheckAt, checkInterval, now) && !isRetried:
		// Neither the renewal nor stepCheck is due, and no user has asked to contact the authority now.
		p.wakeAt = slices.MinFunc([]time.Time{renewAt, s.Record.CheckAt}, time.Time.Compare)
	case now.Before(renewAt):
		p.step = stepCheck
	case clock.IsWaiting(last.RetryAt, acmeRetention, now):
		p.issuance = &last
		p.wakeAt = last.RetryAt
	// The authority has set this rate limit. Unlike the backoff, no change or retry of a user ends it.
	case clock.IsWaiting(s.Record.LimitedUntil, acmeRetention, now):
		p.wakeAt = s.Record.LimitedUntil
		p.issuance = &api.Issuance{
			Reason:  api.ReasonRateLimited,
			Message: rateLimited,
			RetryAt: p.wakeAt,
			Account: settingsHash,
		}
	// The status has no time, so that each further pause does not write all waiting domains again.
	case clock.IsWaiting(s.PausedUntil, acmeRetention, now):
		p.wakeAt = s.PausedUntil
		p.issuance = &api.Issuance{
			Reason:   api.ReasonRateLimited,
			Message:  ordersPaused,
			Failures: last.Failures,
			Account:  settingsHash,
		}
	default:
		p.step = stepOrder
		p.issuance = &api.Issuance{
			Reason:   api.ReasonIssuing,
			Message:  "ordering a certificate from " + s.ACME.Directory,
			Failures: last.Failures,
			Account:  settingsHash,
		}
	}

	return p
}

const (
	// maxBackoff keeps Let's Encrypt from pausing a dead host. It does that after 1,152 failures in a row, of which it
	// forgives one a day.
	maxBackoff = 24 * time.Hour
	// maxUrgentBackoff leaves several attempts shortly before a certificate expires.
	maxUrgentBackoff = 256 * time.Minute
)

// computeBackoff returns the delay after consecutive failed orders: 1, 4, 16, 64, 256 and 1,024 minutes, and then a
// day. Let's Encrypt allows five failed validations per host and hour.
func computeBackoff(failures int) time.Duration {
	return wait.ComputeDelay(time.Minute, maxBackoff, 2*(failures-1))
}

// computeRetryTime returns the end of the backoff. served may be nil.
func computeRetryTime(served *api.Certificate, failures int, now time.Time) time.Time {
	backoff := computeBackoff(failures)
	if isUrgent(served, now) && now.Before(served.NotAfter) {
		backoff = min(backoff, maxUrgentBackoff)
	}

	return limitToPartialTime(now.Add(backoff), served, now)
}
